//! A call's wait for its turns.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use tokio::{sync::Semaphore, time::timeout};
use xxhash_rust::xxh3::xxh3_128;

use super::{
    ledger::{Answer, Refusal},
    shared::{Shared, place},
};
use crate::{
    delivery::{jitter::jitter_sample, reservations::NO_ANSWER},
    handler::{BoxFuture, Entry, HandlerError, Misuse, SharedTestMode, TestMode, Throttle},
    model::record::{AccountId, Delivery, Place, RecordId},
    rules::{
        outage::verdict::Postponed,
        rate::{Rate, account::Asking, lines::Member, shared::slack},
    },
};

/// The longest wait for a turn within a call. Waiting there costs no write.
const LONGEST_SLEEP: Duration = Duration::from_secs(1);
/// How long a record waits after its reservation has failed, unless it is woken.
const ERROR_PAUSE: Duration = Duration::from_secs(5);

pub(super) struct OfHandler {
    pub(super) shared: Arc<Shared>,
    pub(super) entry: Arc<Entry>,
    pub(super) sleepers: Semaphore,
    pub(super) test_mode: SharedTestMode,
}

/// Ends the call in the ledger, also if it is dropped.
struct Call<'a> {
    shared: &'a Shared,
    record: RecordId,
    /// Its place at each account that it has asked so far.
    places: Vec<Place>,
    has_all_turns: bool,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.shared.with(|ledger, now| ledger.end_call(self.record, &self.places, self.has_all_turns, now));
    }
}

impl Throttle for OfHandler {
    fn turns<'a>(
        &'a self,
        limits: &'a [(&'a str, Rate)],
        delivery: &'a Delivery,
    ) -> BoxFuture<'a, Result<(), HandlerError>> {
        Box::pin(async move {
            if self.entry.form.is_transactional() {
                // On SQLite, the reservation would wait for that very transaction.
                return Err(HandlerError::new(
                    "sends_at: a transactional handler cannot wait for a rate; call the provider from a plain handler",
                ));
            }
            if self.test_mode.get() != TestMode::Off {
                return Ok(());
            }
            let mut call =
                Call { shared: &self.shared, record: delivery.id, places: Vec::new(), has_all_turns: false };
            // A slow database must not use up the handler's timeout, which would count as an attempt.
            let turns = timeout(self.entry.timeout / 2, self.take_turns(limits, delivery, &mut call)).await;
            let refusal = turns.unwrap_or_else(|_| Some(Refusal::Unreserved(NO_ANSWER.to_owned())));
            call.has_all_turns = refusal.is_none();
            refusal
                .zip(call.places.last())
                .map_or(Ok(()), |(why, place)| Err(self.error(why, *place, delivery)))
        })
    }

    fn misused(&self, misuse: Misuse) {
        self.test_mode.report(|| format!("handler {} has misused {misuse}", self.entry.id));
    }
}

impl OfHandler {
    async fn take_turns(
        &self,
        limits: &[(&str, Rate)],
        delivery: &Delivery,
        call: &mut Call<'_>,
    ) -> Option<Refusal> {
        let Shared { origin, sleepers, .. } = &*self.shared;
        let mut limits =
            Vec::from_iter(limits.iter().map(|(name, limit)| (xxh3_128(name.as_bytes()), *limit)));
        // The turns that stay valid longest are taken first, and all calls take them in the same order.
        limits.sort_by_key(|(name, limit)| (Reverse((limit.period(), limit.interval())), *name));
        let (number, has_stood) = self.shared.with(|ledger, _| ledger.number_of(delivery.id));
        let permits = (!has_stood).then(|| self.sleepers.try_acquire().ok().zip(sleepers.try_acquire().ok()));
        let may_sleep = permits.as_ref().is_none_or(Option::is_some);
        let until = may_sleep.then(|| origin.elapsed() + LONGEST_SLEEP.min(self.entry.timeout / 4));
        for (at, &(name, limit)) in limits.iter().enumerate() {
            let line = (self.entry.number, delivery.tenant.as_deref());
            let token = delivery.generation.0 as u8;
            let place = Place { token, ..place(AccountId::of(name), line, number, delivery.partition) };
            call.places.push(place);
            let turn = loop {
                match self.ask(name, (delivery.id, place), limit, until).await {
                    // A suspended call, or one on a blocked thread, has missed it.
                    Ok(turn) if turn.has_expired(origin.elapsed().saturating_sub(slack(limit))) => {}
                    Ok(turn) => break turn,
                    Err(refusal) => return Some(refusal),
                }
            };
            if at + 1 < limits.len() {
                self.shared.with(|ledger, _| ledger.lend(place.account, delivery.id, turn));
            }
        }
        None
    }

    async fn ask(
        &self,
        name: u128,
        (record, place): (RecordId, Place),
        limit: Rate,
        until: Option<Duration>,
    ) -> Answer {
        let answer = self.shared.with(|ledger, now| {
            let (member, patience) =
                (Member::new(record, &place), until.map(|until| until.saturating_sub(now)));
            ledger.ask(name, place, Asking { member, limit, patience, check_at: ledger.check_at(now) }, now)
        });
        answer.await.unwrap_or_else(|_| Err(Refusal::Unreserved(NO_ANSWER.to_owned())))
    }

    fn error(&self, refusal: Refusal, place: Place, delivery: &Delivery) -> HandlerError {
        match refusal {
            Refusal::Throttled(estimate) => {
                // Nothing else brings a record back after a restart in claimed mode.
                let longest = Duration::from_hours(if self.shared.fence.is_none() { 1 } else { 24 });
                // Otherwise all the later ones would return together.
                let spread = longest.mul_f64(1.0 - jitter_sample(delivery.id, 0) / 4.0);
                HandlerError::new("the account's rate has no free turn")
                    .postponed_for(Postponed::Rate(place), estimate.min(spread))
            }
            Refusal::Unreserved(cause) => HandlerError::new(format!("sends_at: {cause}"))
                .postponed_for(Postponed::Reservation(place), ERROR_PAUSE),
        }
    }
}
