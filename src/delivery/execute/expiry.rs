//! Cancels the runs of claims that expire alone, because their locked rows could not be renewed. Once the lock ends,
//! another instance may claim and call them.

use std::{collections::BTreeSet, pin::Pin};

use futures::future::select;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use crate::{model::record::RecordId, state::caller::DELIVERING};

/// The claims that were last given up, and the end of their leases.
#[derive(Default)]
pub(super) struct Expiry(watch::Sender<Option<(BTreeSet<RecordId>, Instant)>>);

impl Expiry {
    pub(super) fn set(&self, records: BTreeSet<RecordId>, at: Instant) {
        self.0.send_replace(Some((records, at)));
    }

    /// Polls the current task's run until it ends, or one of its claims expires.
    pub(super) async fn attend(&self, mut run: Pin<&mut impl Future<Output = ()>>) {
        if futures::poll!(run.as_mut()).is_pending() {
            select(Box::pin(self.of_own_claim()), run).await;
        }
    }

    async fn of_own_claim(&self) {
        let mut changes = self.0.subscribe();
        loop {
            let own = changes.borrow_and_update().as_ref().and_then(|(ids, at)| is_own(ids).then_some(*at));
            match own {
                Some(at) => return sleep_until(at).await,
                // The sender outlives this borrow.
                None => drop(changes.changed().await),
            }
        }
    }
}

/// The ticket tells a claim that was given up from a later one of the same record.
fn is_own(ids: &BTreeSet<RecordId>) -> bool {
    let found = DELIVERING.try_with(|own| {
        own.iter().any(|(record, ticket)| ticket.is_discarded() && ids.contains(&record.delivery.id))
    });
    found.unwrap_or(false)
}
