//! What keeps an event from its handler is named, and raises an alarm: with default settings, on the paused clock.

use keylane::{
    Config, Mode, Outbox, Registration,
    admin::Reason,
    handler::Rate,
    memory::{Fault, Memory},
};
use tokio::time::sleep;

use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, dealt, placed, typed},
};

fn one_a_second() -> Registration {
    typed("text", async |_, delivery| delivery.sends_at("acme", Rate::per_second(1)).await)
}

async fn stalls(outbox: &Outbox<Memory>) -> Vec<&'static str> {
    outbox.admin().overview().await.unwrap().stalls.iter().map(|stall| stall.cause.as_str()).collect()
}

#[tokio::test(start_paused = true)]
async fn an_account_above_its_limit_raises_an_alarm_until_it_has_caught_up() {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        let stage = Paused { config: Config::default().mode(mode), ..Paused::new() };
        let outbox = stage.outbox([one_a_second()]).await;
        let _running = outbox.start().await.unwrap();
        stage.schedule(&outbox, &dealt(400, 1)).await;
        for (seconds, expected) in [(280, &[][..]), (50, &["throttled"]), (300, &[])] {
            sleep(s(seconds)).await;
            assert_eq!(stalls(&outbox).await, expected, "{mode:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_reservation_that_fails_is_explained_with_its_error() {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        let stage = Paused { config: Config::default().mode(mode), ..Paused::new() };
        let outbox = stage.outbox([one_a_second()]).await;
        let _running = outbox.start().await.unwrap();
        stage.pool.fail_next("reserve rate", 1_000, Fault::NotApplied);
        stage.schedule(&outbox, &[placed("user", 1)]).await;
        sleep(s(332)).await;
        let found = outbox.admin().explain_key("user").await.unwrap().remove(0);
        assert!(found.message.contains("database has not reserved"), "{found:?}");
        assert!(found.error.is_some_and(|error| error.contains("reserve rate")));
        assert_eq!(
            (found.remedy.as_deref(), stalls(&outbox).await),
            (Some("keylane doctor"), vec!["retrying"])
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_behind_one_of_another_member_names_that() {
    let (stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
    let member = |id| ledger.keeper(id).group("mails").shared_rate("mail", Rate::new(1, s(60)));
    let (outbox, _running) = stage.run([member("campaign"), member("reset")]).await;
    stage.schedule(&outbox, &[placed("user", 1), placed("user", 2)]).await;
    sleep(s(10)).await;
    // The campaign's first mail has taken the turn.
    let explained = async |id| outbox.admin().explain_record(id).await.unwrap().unwrap();
    let (first, second) = (explained(2).await, explained(3).await);
    assert_eq!((first.blocked_by, second.blocked_by, second.reason), (None, Some(2), Reason::Queued));
    assert!(second.message.starts_with("It waits behind record 2, for handler reset"), "{}", second.message);
    assert!(second.message.contains("the shared rate mail"), "{}", second.message);
}

#[tokio::test(start_paused = true)]
async fn a_record_that_has_failed_once_and_is_then_deferred_raises_an_alarm_in_claimed_mode() {
    let stage = Paused { config: Config::default().mode(Mode::Claimed), ..Paused::new() };
    let handler = Ledger::default().handler("text", |_, delivery| match delivery.attempt {
        1 => Err(keylane::HandlerError::new("refused")),
        _ => Err(keylane::HandlerError::new("busy").deferred(s(50))),
    });
    let outbox = stage.outbox([handler]).await;
    let _running = outbox.start().await.unwrap();
    stage.schedule(&outbox, &[placed("user", 1)]).await;
    sleep(s(630)).await;
    assert_eq!(stalls(&outbox).await, ["retrying"]);
}
