//! In-memory state that the cluster and delivery layers share.

pub(crate) mod caller;
pub(crate) mod context;
pub(crate) mod ejection;
pub(crate) mod outage;
pub(crate) mod ownership;
pub(crate) mod pauses;
pub(crate) mod row_locks;
pub(crate) mod status;
pub(crate) mod waiters;
pub(crate) mod wake;
