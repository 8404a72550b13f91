//! Whether the archive has the column for a record's last error. Workers also run on the schemas before it.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

/// What the stores of one outbox know of its archive. They learn it from the check before work begins, which costs no statement.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct ArchiveColumns {
    has_error: Arc<AtomicBool>,
}

impl ArchiveColumns {
    pub(super) fn set_has_error(&self, has_error: bool) {
        self.has_error.store(has_error, Relaxed);
    }

    pub(super) fn has_error(&self) -> bool {
        self.has_error.load(Relaxed)
    }
}
