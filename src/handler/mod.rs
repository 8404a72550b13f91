//! Handlers: the code of the user, in each form that Keylane can call.
//!
//! | form | trait | given | returns |
//! | --- | --- | --- | --- |
//! | typed | [`Handler`] | one event | `Result<(), E>` |
//! | generic | [`GenericHandler`] | one record, payload as bytes | `Result<(), E>` |
//! | batch | [`BatchHandler`] | a run of one key, or a mix across keys | one result per record |
//! | transactional | [`TransactionalHandler`] | one event and the transaction of its completion | `Result<(), E>` |
//! | transactional batch | [`TransactionalBatchHandler`] | several events and the transaction of their completions | `Result<(), E>` |
//! | fallback | [`FallbackHandler`], [`GenericFallbackHandler`] | the event and its [`Failure`] | `Result<(), E>` |
//!
//! `#[outbox_handler]` and `#[outbox_fallback_handler]` generate the same [`Registration`] from an `async
//! fn`. The traits whose names end in `Call` are the object-safe forms, which few applications need.

mod account;
mod around;
mod batch;
mod call_result;
mod calls;
mod context;
#[doc(hidden)]
pub mod convert;
mod dead_letters;
mod decode;
mod default_group;
mod destination;
mod error;
mod forms;
mod groups;
mod guard;
mod inherit;
mod names;
mod record_types;
mod registration;
mod registry;
mod registry_error;
mod shared_rate;
mod shared_transaction;
mod test_mode;

pub(crate) use account::{Asked, Misuse, Throttle};
pub(crate) use around::Around;
pub use around::{HandlerCall, Hook};
#[doc(hidden)]
pub use batch::{DecodedBatch, Undecodable};
pub use calls::{BatchCall, BoxFuture, Call, FallbackCall, TransactionalBatchCall, TransactionalCall};
pub use context::{Context, State, States};
pub use dead_letters::DeadLetterTable;
pub use default_group::DEFAULT_GROUP;
pub(crate) use destination::{Admit, behind};
pub use error::{ClassifiedError, Failure, FailureKind, HandlerError};
pub use forms::{
    BatchHandler, BatchResults, FallbackHandler, GenericBatchHandler, GenericFallbackHandler, GenericHandler,
    Handler, TransactionalBatchHandler, TransactionalHandler,
};
pub(crate) use groups::{Aliases, Grouping, Groups};
pub(crate) use guard::{Guarded, guarded};
pub(crate) use inherit::inherited_headers;
pub(crate) use names::is_valid_name;
pub(crate) use record_types::{ANY_TEXT, is_of_pattern};
pub use record_types::{RecordTypes, Route};
pub use registration::{Declare, Registration};
pub(crate) use registry::{Defaults, EVERY_TYPE, Entry, Form, Registry};
pub use registry_error::RegistryError;
pub(crate) use test_mode::{PARKED_FOR, SharedTestMode, TestMode};

pub use serde_json::Value as JsonValue;

#[doc(inline)]
pub use crate::{
    model::{
        codec::DecodeError,
        record::{BoxedError, Headers},
    },
    rules::{
        rate::Rate,
        retry::{Fault, OnUndecodable},
    },
};
