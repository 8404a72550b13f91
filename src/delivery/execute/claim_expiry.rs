//! Cancels the calls of claims that expire alone, because their locked rows could not be renewed. Once the lock ends,
//! another instance may claim and call them.

use std::{collections::BTreeSet, pin::Pin, task::Poll};

use futures::future::{Either, select};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use crate::{
    model::record::{Record, RecordId},
    state::caller::DELIVERING,
};

/// The claims that were last given up, and the end of their leases.
#[derive(Default)]
pub(super) struct Expiry(watch::Sender<Option<(BTreeSet<RecordId>, Instant)>>);

impl Expiry {
    pub(super) fn set(&self, records: BTreeSet<RecordId>, at: Instant) {
        self.0.send_replace(Some((records, at)));
    }

    /// Returns the result of a call of these records, or `None` if one of their claims expires first.
    pub(super) async fn attend<T>(
        &self,
        records: &[&Record],
        mut call: Pin<&mut impl Future<Output = T>>,
    ) -> Option<T> {
        if let Poll::Ready(returned) = futures::poll!(call.as_mut()) {
            return Some(returned);
        }
        match select(Box::pin(self.of_own_claim(records)), call).await {
            Either::Left(_) => None,
            Either::Right((returned, _)) => Some(returned),
        }
    }

    async fn of_own_claim(&self, records: &[&Record]) {
        let mut changes = self.0.subscribe();
        loop {
            let own = changes
                .borrow_and_update()
                .as_ref()
                .and_then(|(ids, at)| is_own(ids, records).then_some(*at));
            match own {
                Some(at) => return sleep_until(at).await,
                // The sender outlives this borrow.
                None => drop(changes.changed().await),
            }
        }
    }
}

/// The ticket tells a claim that was given up from a later one of the same record.
fn is_own(ids: &BTreeSet<RecordId>, records: &[&Record]) -> bool {
    let is_called = |id| ids.contains(&id) && records.iter().any(|record| record.delivery.id == id);
    let found = DELIVERING.try_with(|own| {
        own.iter().any(|(record, ticket)| ticket.is_discarded() && is_called(record.delivery.id))
    });
    found.unwrap_or(false)
}
