//! The label `outbox` of the metrics. Outboxes without a name that run in one process get different ones, or their gauges
//! would overwrite each other.

use std::{
    collections::BTreeSet,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// Like the recorder of the metrics, these belong to the process.
static IN_USE: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
static IS_SHARED: AtomicBool = AtomicBool::new(false);

/// For a process whose outboxes are all the same one, and that starts new workers before it stops the old ones.
#[doc(hidden)]
pub fn share_default_label() {
    IS_SHARED.store(true, Relaxed);
}

/// A label that no other workers get until this is dropped.
pub(crate) struct ReservedLabel(String);

impl ReservedLabel {
    /// The default label, with a number if it is in use.
    pub(crate) fn new(default: &str) -> Option<Self> {
        if !cfg!(feature = "metrics") || IS_SHARED.load(Relaxed) {
            return None;
        }
        let mut in_use = IN_USE.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut label, mut number) = (default.to_owned(), 1);
        while in_use.contains(&label) {
            number += 1;
            label = format!("{default}-{number}");
        }
        in_use.insert(label.clone());
        Some(Self(label))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl Drop for ReservedLabel {
    fn drop(&mut self) {
        IN_USE.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.0);
    }
}
