//! A record that a worker has delayed keeps its place, with default settings.

use keylane::{Config, Failure, FallbackHandler, HandlerError, Registration, ScheduleOptions, handler::Rate};
use tokio::time::sleep;

use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Placed, Step, dealt, placed, run_of, typed},
    stage::Stage,
    target::SqlTarget,
    user::User,
};

struct Keeps(Ledger);

impl FallbackHandler for Keeps {
    type Event = Placed;

    async fn handle(&self, event: Placed, failure: &Failure) -> Result<(), HandlerError> {
        self.0.push(Step::Done, &event, &failure.delivery);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_delayed_event_whose_fallback_is_skipped_for_a_handover_is_not_overtaken() {
    let (stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
    let handlers = || {
        let calls = ledger.clone();
        let slow = typed("remind", move |event, delivery| {
            let calls = calls.clone();
            async move {
                if event.number == 1 {
                    sleep(s(27)).await;
                    return Err(HandlerError::permanent("refused"));
                }
                calls.push(Step::Done, &event, &delivery);
                Ok(())
            }
        });
        [slow, Registration::fallback("remind", Keeps(ledger.clone()))]
    };
    let (outbox, _first) = stage.run(handlers()).await;
    let (reminders, soon) = (dealt(20, 1), || ScheduleOptions::new().after(s(1)));
    outbox.transaction(async |tx| outbox.schedule_all_with(tx, &reminders, soon()).await).await.unwrap();
    sleep(s(4)).await;
    stage.schedule(&outbox, &Vec::from_iter(reminders.iter().map(|first| placed(&first.key, 2)))).await;
    // It goes on scheduling, so that a fetch of new records precedes the next read of due ones.
    let (joined, _second) = stage.run(handlers()).await;
    for number in 0..1_200 {
        stage.schedule(&joined, &[placed(&format!("other-{number}"), 2)]).await;
        sleep(s(1) / 10).await;
    }
    let is_overtaken = |first: &&Placed| ledger.done_of(&first.key) != [1, 2];
    assert_eq!(reminders.iter().filter(is_overtaken).count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_throttled_record_stops_its_key_even_if_failures_do_not() {
    let (stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
    let calls = ledger.clone();
    let handler = typed("text", move |event, delivery| {
        let calls = calls.clone();
        async move {
            if event.number % 3 != 0 {
                delivery.sends_at("acme", Rate::new(1, s(5))).await?;
            }
            calls.push(Step::Done, &event, &delivery);
            Ok(())
        }
    });
    let (outbox, _running) = stage.run([handler.stop_on_first_failure(false)]).await;
    stage.schedule(&outbox, &run_of("user", 9)).await;
    sleep(s(120)).await;
    assert_eq!(ledger.done_of("user"), Vec::from_iter(1..=9));
}

/// There are more reminders than one statement reads. The rows are as a build without the type has left them.
pub(crate) async fn the_records_of_a_type_that_returns_come_first_beside_many_reminders<
    T: User + SqlTarget,
>(
    stage: &Stage<T>,
) {
    let ledger = Ledger::default();
    let outbox = stage.outbox([ledger.keeper("ship")]).await;
    let later = async |events: &[Placed]| {
        let options = || ScheduleOptions::new().after(s(500));
        outbox.transaction(async |tx| outbox.schedule_all_with(tx, events, options()).await).await.unwrap();
    };
    let events = dealt(30, 3);
    later(&events[..60]).await;
    stage
        .execute(
            "UPDATE {outbox}record SET last_error = 'the instance that claimed it has no handler for it'",
        )
        .await;
    later(&Vec::from_iter((0..21_000).map(|key| placed(&format!("reminder-{key}"), 1)))).await;
    stage.schedule(&outbox, &events[60..]).await;
    let running = outbox.start().await.unwrap();
    ledger.until_done(30).await;
    assert!(ledger.all().iter().any(|call| call.event.number == 1));
    ledger.until_done(90).await;
    running.shutdown().await;
    assert_eq!(ledger.assert_in_order(), 90);
}
