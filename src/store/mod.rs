//! The store: all that Keylane needs of a database, as traits over plain values, one file per trait.
//!
//! * [`RecordStore`]: the delivery subsystem reads records and writes outcomes.
//! * [`LookaheadStore`]: delivery finds records behind a backlog.
//! * [`FailingStore`]: delivery reads for how long records have been failing.
//! * [`ClusterStore`]: the cluster subsystem reads and writes members and claims.
//! * [`SessionLockStore`]: the cluster subsystem detects crashed instances early.
//! * [`ClaimStore`]: claimed mode takes records and writes their outcomes.
//! * [`AdminStore`]: what people read and do, and the list of handlers.
//! * [`DeadLetterStore`]: records that have failed for good are moved away, if their route says so.
//! * [`HeldStore`]: people repair records that are held.
//! * [`AuditStore`]: checks that are repeated while the workers run.
//! * [`MonitorStore`]: bounded reads for monitoring, pauses and replays.
//! * [`SearchStore`]: bounded searches for events, records and keys.
//! * [`KeyHistoryStore`]: people read what has happened to a key.
//! * [`KeyStore`]: a service waits for the records of a key.
//! * [`SchemaStore`]: the tables are created, upgraded and checked.
//! * [`TestingStore`]: users' tests read records and skip back-off.
//!
//! A [`Store`] has all of them. The clock of the database is the only wall clock, so no time of
//! the process crosses this seam. Every write of an outcome carries a [`FenceRow`], which the database
//! checks *by writing the row* in the same transaction; see `docs/cluster.md`, "The fence".

mod admin;
mod allowance;
#[cfg_attr(
    not(any(feature = "postgres", feature = "mysql", feature = "sqlite")),
    expect(dead_code, reason = "only SQL tables have columns")
)]
mod archive;
mod audit;
mod backend;
mod cancelling;
mod claims;
mod cluster;
mod dead_letters;
mod error;
mod failing;
mod fence;
mod held;
mod home;
mod key_history;
mod keys;
pub(crate) mod location;
pub(crate) mod location_check;
mod lookahead;
pub(crate) mod memory;
mod monitor;
mod notifier;
mod operator;
mod overview;
mod rates;
mod records;
mod row_locks;
mod schema;
mod search;
mod session_lock;
mod settings;
#[cfg(any(feature = "postgres", feature = "mysql", feature = "sqlite"))]
pub(crate) mod sql;
mod stage;
mod tables;
mod testing;
mod timing;
mod transactional;

pub use admin::{AdminStore, Repair};
pub use archive::ArchiveColumns;
pub use audit::{AuditStore, Finding, UnroutableLanes, Warning, WarningKind};
pub use backend::Store;
pub use claims::{ClaimEnd, ClaimOutcome, ClaimStore, Claimed, Claiming, Mode, Source};
pub use cluster::{ClusterStore, NewInstance};
pub use dead_letters::{DeadLetter, DeadLetterCause, DeadLetterStore};
pub use error::{ErrorClass, OpenError, SchemaError, StoreError};
pub use failing::FailingStore;
pub use fence::{CLOSED, FenceRow, Resolution, SETTLER_SLOT, SPARE_ROWS};
pub use held::HeldStore;
pub use key_history::{HistoryRecord, KeyHistoryStore, KeySearch, RecordOutcome};
pub use keys::{KeyState, KeyStates, KeyStore};
pub use lookahead::{Listed, Listing, LookaheadStore};
pub use monitor::{FailureSummary, History, HistoryRow, MonitorStore, RecordState, Reported};
pub use notifier::{Listener, Notifier};
pub use operator::{BacklogPage, Erased, OperatorStore, Requests};
pub use overview::{Counts, FailedRecord, Filter, Instance, PartitionOwner, StoppedLane};
pub use rates::{RateStore, WantedTurns};
pub use records::{Handlers, IdScan, Pick, RecordStore, SettleError, Settled, Suspicion, WithoutHandler};
pub use row_locks::WriteSet;
pub use schema::{Companion, Rights, SchemaStore};
pub use search::{EventRow, EventTable, Holdup, SearchStore, Sought};
pub use session_lock::{SessionLock, SessionLockStore};
pub use settings::{Completed, DatabaseConfig, StoreSettings};
pub use tables::{BadName, Tables};
pub use testing::TestingStore;
pub use timing::{Advance, OptionalTable, Schedules, TimingStore};
pub use transactional::{Transacted, TransactionalRun, Work};

pub(crate) use admin::PURGED_AT_ONCE;
pub(crate) use allowance::Allowance;
pub(crate) use error::Ignored;
pub(crate) use home::{HomeServer, OTHER_SERVER};
pub(crate) use lookahead::LISTING_REACH;
pub(crate) use operator::BacklogRecord;
pub(crate) use records::{RETURNED_AT_ONCE, RETURNED_BY_A_STEP, RETURNED_FIRST, STOPS_PER_READ, sampled_ids};
pub(crate) use row_locks::lock_timeout;
pub(crate) use schema::{SCHEMA_VERSION, SCHEMA_VERSIONS, Script};
pub(crate) use search::{RANKED, SEARCHED_FOR_EVENT};
pub(crate) use stage::error_in;
pub(crate) use transactional::{ENDED, NESTED};
