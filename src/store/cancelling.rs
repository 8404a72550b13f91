//! Which due records wait for a transaction that is cancelling one.

use std::collections::HashMap;

use crate::model::{
    name::Name,
    record::{Record, RecordId},
};

/// The first record of each key that is being cancelled. The cancellation may be rolled back, so the newer delayed records
/// of that key wait with it.
#[derive(Default)]
pub(super) struct Cancelling(HashMap<Name, RecordId>);

impl Cancelling {
    /// Whether a due record may be delivered. It takes the records of a key in the order of their delivery.
    pub(super) fn admits(&mut self, record: &Record, is_being_cancelled: bool) -> bool {
        let (id, key) = (record.delivery.id, &record.delivery.key);
        if is_being_cancelled {
            self.0.entry(key.clone()).and_modify(|first| *first = id.min(*first)).or_insert(id);
        }
        record.failures() > 0 || self.0.get(key).is_none_or(|first| id < *first)
    }
}
