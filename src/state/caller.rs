//! What the current task is delivering, for operations that would otherwise wait for their own caller.

use std::sync::Arc;

use smallvec::SmallVec;

use super::ownership::Ticket;
use crate::model::record::Record;

/// The last record of each lane of a run, which stays in the table until that lane's calls have ended. In claimed
/// mode it has all records, because each claim can end alone.
pub(crate) type Delivering = SmallVec<(Arc<Record>, Ticket), 1>;

tokio::task_local! {
    pub(crate) static DELIVERING: Delivering;
}
