//! In-memory state that the cluster and delivery layers share.

pub(crate) mod caller;
pub(crate) mod context;
pub(crate) mod ejection;
pub(crate) mod failing;
pub(crate) mod notifications;
pub(crate) mod owner_wake;
pub(crate) mod ownership;
pub(crate) mod pauses;
pub(crate) mod requests;
pub(crate) mod row_locks;
pub(crate) mod targets;
pub(crate) mod troubles;
pub(crate) mod vitals;
pub(crate) mod waiters;
pub(crate) mod written;
