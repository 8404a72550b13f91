//! What the calls, the driver and the dispatcher have in common.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::{sync::Semaphore, time::Instant};
use xxhash_rust::xxh3::xxh3_64;

use super::ledger::Ledger;
use crate::{
    model::record::{AccountId, Place},
    partition::Partition,
    store::FenceRow,
    support::wake::Wake,
};

pub(super) struct Shared {
    /// `None` in claimed mode, where a claim wakes the records.
    pub(super) fence: Option<FenceRow>,
    /// The zero of the accounts' times.
    pub(super) origin: Instant,
    pub(super) sleepers: Semaphore,
    pub(super) ledger: Mutex<Ledger>,
    /// Notified when the driver has work, or an earlier timer.
    pub(super) work: Wake,
    /// Notified when woken records are due, or are to be claimed.
    pub(super) due: Wake,
}

impl Shared {
    pub(super) fn with<T>(&self, change: impl FnOnce(&mut Ledger, Duration) -> T) -> T {
        let mut ledger = self.ledger.lock().unwrap_or_else(PoisonError::into_inner);
        let changed = change(&mut ledger, self.origin.elapsed());
        if ledger.needs_driver() {
            self.work.notify();
        }
        changed
    }
}

pub(super) fn place(
    account: AccountId,
    (handler, tenant): (usize, Option<&str>),
    number: i64,
    partition: Partition,
) -> Place {
    let tenant = tenant.map_or(0, |name| xxh3_64(name.as_bytes()) as u32);
    Place {
        account,
        number,
        tenant,
        handler: u16::try_from(handler).unwrap_or(u16::MAX),
        partition,
        token: 0,
    }
}
