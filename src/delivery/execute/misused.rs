//! The records whose calls have misused `sends_at`, in claimed mode. There a record that waits for another build is claimed
//! again and again, and each call would repeat its first request.

use std::{
    collections::HashMap,
    sync::{Mutex, OnceLock, PoisonError},
};

use xxhash_rust::xxh3::xxh3_64;

use crate::{
    handler::Misuse,
    model::record::{Record, RecordId},
};

const MOST_RECORDS: usize = 1_000_000;

/// By id and the hash of the payload, so that a corrected record is called again.
#[derive(Default)]
pub(super) struct Misused(OnceLock<Mutex<HashMap<(RecordId, u64), Misuse>>>);

impl Misused {
    pub(super) fn add(&self, record: &Record, misuse: Misuse) {
        let mut known = self.0.get_or_init(Mutex::default).lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() < MOST_RECORDS {
            known.insert(identity(record), misuse);
        }
    }

    pub(super) fn of(&self, record: &Record) -> Option<Misuse> {
        self.0.get()?.lock().unwrap_or_else(PoisonError::into_inner).get(&identity(record)).copied()
    }
}

fn identity(record: &Record) -> (RecordId, u64) {
    (record.delivery.id, xxh3_64(&record.payload))
}
