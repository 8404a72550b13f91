//! Calls of `sends_at` that would repeat a handler's effects without end.

use keylane::{
    Config, Delivery, HandlerError, Registration, RetryPolicy, Signal,
    admin::AlarmKind,
    handler::{BatchHandler, BatchResults, Failure, FallbackHandler, OnUndecodable, Rate},
    testing,
};
use tokio::time::sleep;

use super::shared_rates::{Fleet, MODES};
use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Placed, Step, dealt, typed},
};

/// Buys a label, and asks again before it books the parcel. Its error is a text of its own.
fn asks_twice(labels: &Ledger) -> Registration {
    let labels = labels.clone();
    typed("ship", move |event, delivery| {
        let labels = labels.clone();
        async move {
            delivery.sends_at("acme", Rate::per_second(20)).await?;
            labels.push(Step::Done, &event, &delivery);
            let turn = delivery.sends_at("acme", Rate::per_second(20)).await;
            turn.map_err(|error| HandlerError::new(error.to_string()))
        }
    })
}

struct Batches(Ledger);

impl BatchHandler for Batches {
    type Event = Placed;

    async fn handle(&self, events: Vec<Placed>, deliveries: &[&Delivery]) -> BatchResults {
        for (event, delivery) in events.iter().zip(deliveries) {
            self.0.push(Step::Done, event, delivery);
            if let Err(error) = delivery.sends_at("acme", Rate::per_second(2)).await {
                return vec![Err(error)];
            }
        }
        events.iter().map(|_| Ok(())).collect()
    }
}

/// Sends the event by another route, which has a limit of its own.
struct Detour(Ledger);

impl FallbackHandler for Detour {
    type Event = Placed;

    async fn handle(&self, event: Placed, failure: &Failure) -> Result<(), HandlerError> {
        failure.delivery.sends_at("detour", Rate::per_second(20)).await?;
        self.0.push(Step::Done, &event, &failure.delivery);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_misused_record_waits_for_another_build() {
    for (mode, is_batch) in MODES.into_iter().flat_map(|mode| [(mode, false), (mode, true)]) {
        let (labels, detours, case) = (Ledger::default(), Ledger::default(), format!("{mode:?}, {is_batch}"));
        let handlers = || {
            let ship = match is_batch {
                true => Registration::batch("ship", 10, Batches(labels.clone())),
                false => asks_twice(&labels),
            };
            let policy = RetryPolicy::default().undecodable(OnUndecodable::Fail);
            vec![ship.retry(policy), Registration::fallback("ship", Detour(detours.clone()))]
        };
        let mut fleet = Fleet::start(Config::default().mode(mode), 1, handlers).await;
        fleet.schedule(&dealt(3, 1)).await;
        sleep(s(400)).await;
        assert_eq!((labels.all().len(), detours.all().len()), (3, 0), "{case}");
        let is_named = |signal: &Signal| matches!(signal, Signal::Undecodable { error, .. } if error.contains("sends_at"));
        assert!(fleet.stage.signals.count(is_named) >= 3, "{case}");
        let alarms = fleet.replicas[0].0.admin().overview().await.unwrap().alarms;
        assert!(alarms.iter().any(|alarm| alarm.kind == AlarmKind::Unroutable), "{case}: {alarms:?}");
        fleet.replicas.remove(0).1.shutdown().await;
        let fixed = Ledger::default();
        fleet.add(vec![fixed.keeper("ship")]).await;
        sleep(s(120)).await;
        assert_eq!(fixed.assert_in_order(), 3, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_test_shows_a_misuse() {
    let labels = Ledger::default();
    let batches = || Registration::batch("ship", 10, Batches(labels.clone()));
    for (handler, remedy) in [(asks_twice(&labels), "sends_at_all"), (batches(), "batch")] {
        let stage = Paused::new();
        let outbox = stage.outbox([handler]).await;
        stage.schedule(&outbox, &dealt(1, 1)).await;
        let error = testing::run_until_idle(&outbox).await.unwrap_err().to_string();
        assert!(error.contains("handler ship") && error.contains(remedy), "{error}");
    }
    let delivery = testing::delivery();
    delivery.sends_at("acme", Rate::per_second(1)).await.unwrap();
    assert!(delivery.sends_at("other", Rate::per_second(1)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_fallback_is_a_call_of_its_own() {
    let (stage, detours) = (Paused::new(), Ledger::default());
    let refused = typed("ship", async |_, delivery: Delivery| {
        delivery.sends_at("acme", Rate::per_second(1_000)).await?;
        Err(HandlerError::permanent("refused"))
    });
    let (outbox, _running) =
        stage.run([refused, Registration::fallback("ship", Detour(detours.clone()))]).await;
    stage.schedule(&outbox, &dealt(100, 1)).await;
    detours.until_done(100).await;
}

#[tokio::test(start_paused = true)]
async fn a_handler_does_not_take_the_turns_of_its_fallback_without_end() {
    let (stage, sent) = (Paused::new(), Ledger::default());
    let ledger = sent.clone();
    let refused = typed("ship", move |event, delivery| {
        let ledger = ledger.clone();
        async move {
            delivery.sends_at("detour", Rate::per_minute(1)).await?;
            ledger.push(Step::Done, &event, &delivery);
            Err(HandlerError::permanent("refused"))
        }
    });
    let refused = refused.retry(RetryPolicy::default().max_unavailable(s(100)));
    let (outbox, _running) =
        stage.run([refused, Registration::fallback("ship", Detour(Ledger::default()))]).await;
    stage.schedule(&outbox, &dealt(1, 1)).await;
    sleep(s(400)).await;
    assert!((1..=4).contains(&sent.all().len()), "{}", sent.all().len());
}

#[tokio::test(start_paused = true)]
async fn a_list_needs_a_few_different_names() {
    let (limit, names) = (Rate::per_second(1), ["a", "b", "c", "d", "e", "f", "g", "h", "i"]);
    let limits = names.map(|name| (name, limit));
    testing::delivery().sends_at_all(&limits[..8]).await.unwrap();
    let repeated = [("a", limit), ("b", limit), ("a", Rate::per_minute(3))];
    for (limits, cause) in [(&limits[..], "9 limits"), (&[], "0 limits"), (&repeated, "repeated")] {
        let error = testing::delivery().sends_at_all(limits).await.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}
