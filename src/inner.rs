//! The items that other crates of this workspace and the tests use in addition to the public API: the seam of
//! the store, the values of its rows and the rules that the consumer shares. No version number covers this module.

mod breaker;
mod calls;

pub use self::{
    breaker::{Admission, Attempts, Breaker},
    calls::{causes, guarded, is_refutable, undecodable, unhindered, with_text},
};
#[cfg(feature = "otel")]
pub use crate::telemetry::otel::within as within_trace;
pub use crate::{model::record::Undelivered, outbox::companion::with_companion, store::Companion};
pub use crate::{
    model::{
        codec::{DecodeError, EncodeError, decode, encode},
        instance::{Claim, ClusterView, DeclaredLock, Member, seed_identities},
        record::{
            Addressee, BoxedError, Cancel, Change, Deadline, DedupKey, Delay, Due, Named, NewRecord, Place,
            Settlement, Stop, Wait, Waiting,
        },
    },
    store::{memory::conditions, *},
    support::availability::when_available,
};
#[cfg(feature = "sqlite")]
pub use keylane_sql::class_of_code;
#[cfg(feature = "mysql")]
pub use keylane_sql::class_of_number;
#[cfg(feature = "postgres")]
pub use keylane_sql::class_of_state;
