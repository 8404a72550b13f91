//! Marks that keep a consumer from handling a dead letter again.
//!
//! A mark is a FAILED row of its own. So the table keeps its format, a purge deletes old marks, and the row of the event
//! stays open to a replay.

use keylane_sql::Value;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    error::InboxError,
    inbox::{Inbox, InboxDatabase},
    statements::MARK_PREFIX,
};

/// The id of the mark for a delivery with this name.
pub(crate) fn mark_of(delivery: &str) -> String {
    format!("{MARK_PREFIX}{:032x}", xxh3_128(delivery.as_bytes()))
}

impl<DB: InboxDatabase> Inbox<DB> {
    /// Lets `keylane-consumer` handle the group's dead letters when they are delivered again, and returns their number.
    ///
    /// Call it before a replay that looks like a redelivery, such as a reset of offsets. A copy of a dead letter with its
    /// headers and a replay from the outbox are handled without it.
    ///
    /// # Errors
    /// The database's.
    pub async fn forget_dead_letters(&self, group: &str) -> Result<u64, InboxError> {
        self.execute(
            "forget dead letters",
            &self.shared.sql.delete_marks,
            vec![Value::Exact(group.to_owned())],
        )
        .await
    }
}
