//! The task that keeps the accounts' timers, reserves their turns and wakes their records.

use std::{collections::BTreeSet, sync::Arc};

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{sleep, sleep_until};

use super::shared::Shared;
use crate::{
    delivery::{
        ERROR_PAUSE,
        background::{Task, result_of},
        reservations::Reservations,
    },
    model::record::RecordId,
    rules::rate::account::MOST_WOKEN,
    store::{Store, StoreError},
    telemetry::Observers,
};

pub(super) async fn run(
    shared: Arc<Shared>,
    store: Arc<dyn Store>,
    reservations: Reservations,
    observers: Observers,
) {
    let (mut requests, mut waking) = (FuturesUnordered::new(), None);
    loop {
        let timer = shared.with(|ledger, now| {
            let timer = ledger.fire(now);
            for (account, wanted) in ledger.requests.drain(..) {
                let answer = reservations.reserve(wanted);
                requests.push(async move { (account, answer.await) });
            }
            if shared.fence.is_none() && !ledger.to_wake.is_empty() {
                shared.due.notify();
            }
            let most = if shared.fence.is_some() { MOST_WOKEN.min(ledger.to_wake.len()) } else { 0 };
            if waking.is_none() && (most > 0 || !ledger.to_check.is_empty()) {
                let woken = ledger.take_woken(most).into_iter().map(|(record, _)| record).collect();
                let checked = std::iter::from_fn(|| ledger.to_check.pop_first()).take(MOST_WOKEN).collect();
                let (shared, store) = (Arc::clone(&shared), Arc::clone(&store));
                waking = Some(Task::start(wake(shared, store, observers.clone(), (woken, checked))));
            }
            timer
        });
        tokio::select! {
            Some((account, answer)) = requests.next() => shared.with(|ledger, now| ledger.reserved(account, answer, now)),
            _ = result_of(&mut waking) => waking = None,
            () = shared.work.notified() => {}
            () = sleep_until(shared.origin + timer.unwrap_or_default()), if timer.is_some() => {}
        }
    }
}

/// Wakes some records, and forgets those of them, and of the checked ones, that are gone.
async fn wake(
    shared: Arc<Shared>,
    store: Arc<dyn Store>,
    observers: Observers,
    (woken, mut checked): (Vec<RecordId>, Vec<RecordId>),
) {
    let gone = async {
        if let Some(fence) = shared.fence.filter(|_| !woken.is_empty()) {
            if store.wake(fence, &woken).await? < woken.len() {
                checked.extend(&woken);
            }
            shared.due.notify();
        }
        if !checked.is_empty() {
            let waiting = BTreeSet::from_iter(store.still_waiting(&checked).await?);
            checked.retain(|record| !waiting.contains(record));
        }
        Ok::<_, StoreError>(checked)
    };
    match gone.await {
        Ok(gone) => shared.with(|ledger, now| ledger.forget(&gone, now)),
        Err(error) => {
            observers.emit(error.signal());
            sleep(ERROR_PAUSE).await;
            shared.with(|ledger, _| ledger.wake_again(woken));
        }
    }
}
