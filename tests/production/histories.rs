//! The history of a key, on every store.

use std::time::Duration;

use keylane::{
    Completed, Delivery, Failure, HandlerError, Mode, Record, ScheduleOptions,
    admin::{HistoryRecord, KeyHistory, Reason, RecordOutcome, Status},
    handler::GenericFallbackHandler,
};

use crate::{
    ledger::{Ledger, Placed, placed, run_of},
    recorder::eventually,
    stage::{Stage, until_count, until_empty, until_reported},
    user::User,
};

const HOUR: Duration = Duration::from_secs(3_600);

/// Each event as a list of its handlers, outcomes and failed attempts.
fn outline(history: &KeyHistory) -> Vec<String> {
    let events = history.events.iter().map(|event| {
        let records =
            event.records.iter().map(|of| format!("{} {} {}", of.handler, of.outcome.as_str(), of.attempts));
        Vec::from_iter(records).join(", ")
    });
    events.collect()
}

pub(crate) async fn a_history_shows_each_outcome<T: User>(stage: &mut Stage<T>) {
    stage.config.retry = stage.config.retry.clone().max_delay(HOUR);
    // Like a command that is run without the workers' settings.
    let admin = stage.outbox([]).await.admin();
    let unknown = admin.history("none", None, 9).await.unwrap();
    assert!(unknown.events.is_empty() && unknown.retention.starts_with("No live worker"), "{unknown:?}");
    for (completed, key) in
        [(Completed::Delete, "deleted"), (Completed::Keep, "kept"), (Completed::Archive, "archived")]
    {
        stage.config.retention.completed = completed;
        let ledger = Ledger::default();
        let billing = ledger.handler("billing", |event, delivery| match (event.number, delivery.attempt) {
            (1, 1 | 2) => Err(HandlerError::new("returned 503")),
            _ => Ok(()),
        });
        let mail = ledger.handler("mail", |_, _| Err(HandlerError::permanent("no such address")));
        let sms = ledger.handler("sms", |_, _| Err(HandlerError::permanent("no number"))).dead_letter_table();
        let webhook = ledger.handler("webhook", |_, _| Err(HandlerError::new("busy").retry_after(HOUR)));
        let (outbox, running) =
            stage.run([billing, mail, sms, webhook].map(|handler| handler.independent())).await;
        stage.schedule(&outbox, &[placed(key, 1), placed(&key.to_uppercase(), 2), placed(key, 2)]).await;
        let [first, second] = match completed {
            Completed::Delete => ["", ""],
            _ => ["billing delivered 2, ", "billing delivered 0, "],
        };
        let wanted = [
            format!("{second}mail held 0, sms dead_letter 1, webhook held 0"),
            format!("{first}mail failed 1, sms dead_letter 1, webhook retrying 1"),
        ];
        until_reported(&admin).await;
        let history = eventually(&format!("{wanted:?}"), async || {
            Some(admin.history(key, None, 9).await.unwrap()).filter(|history| outline(history) == wanted)
        })
        .await;
        let fate = if completed == Completed::Delete { "deleted at once" } else { "kept for 7 days" };
        assert!(history.retention.starts_with(&format!("Delivered records are {fate}")), "{history:?}");
        assert_eq!((history.next, &history.limitation), (None, &None));
        let [billing @ .., mail, sms, webhook] = &history.events[1].records[..] else {
            panic!("{history:?}")
        };
        let errors = [mail, sms, webhook].map(|record| record.last_error.clone().unwrap());
        assert_eq!(errors, ["no such address", "no number", "busy"]);
        assert!(
            mail.finished.is_none() && sms.finished.is_some() && webhook.due_in > Some(HOUR / 2),
            "{history:?}"
        );
        for billing in billing {
            assert!(billing.finished.is_some_and(|finished| finished < billing.age), "{billing:?}");
            assert_eq!(billing.last_error.as_deref(), Some("returned 503"));
        }
        until_count(&outbox, Status::Pending, 0).await;
        running.shutdown().await;

        admin.erase_key(key, false).await.unwrap();
        assert!(admin.history(key, None, 9).await.unwrap().events.is_empty());
        assert_eq!(admin.history(&key.to_uppercase(), None, 9).await.unwrap().events.len(), 1);
    }
}

pub(crate) async fn a_history_is_paged_by_whole_events<T: User>(stage: &mut Stage<T>) {
    stage.config.retention.completed = Completed::Archive;
    let (ledger, key) = (Ledger::default(), "it's {key} $1 ? ä");
    let (outbox, running) = stage.run(["a", "b", "c"].map(|id| ledger.keeper(id).independent())).await;
    stage.schedule(&outbox, &run_of(key, 350)).await;
    until_empty(&outbox).await;
    running.shutdown().await;
    stage.schedule(&outbox, &[placed(key, 351)]).await;
    let later = ScheduleOptions::new().after(HOUR);
    outbox.transaction(async |tx| outbox.schedule_with(tx, &placed(key, 352), later).await).await.unwrap();

    let admin = outbox.admin();
    let newest = outline(&admin.history(key, None, 3).await.unwrap());
    assert_eq!(
        newest,
        ["scheduled", "pending", "delivered"].map(|it| format!("a {it} 0, b {it} 0, c {it} 0"))
    );
    for (limit, sizes) in [(176, &[176, 176][..]), (usize::MAX, &[333, 19])] {
        let (mut before, mut ids) = (None, Vec::new());
        for size in sizes {
            let page = admin.history(key, before, limit).await.unwrap();
            assert!(page.events.len() == *size && page.events.iter().all(|event| event.records.len() == 3));
            ids.extend(
                page.events.iter().flat_map(|event| event.records.iter().rev().map(|record| record.id)),
            );
            before = page.next;
        }
        assert!(before.is_none() && ids.is_sorted_by(|newer, older| newer > older), "{before:?}");
    }
    for (other, before) in [("", None), ("a\0", None), (key, Some(i64::MIN))] {
        assert!(admin.history(other, before, 9).await.unwrap().events.is_empty());
    }
}

struct Accepts;

impl GenericFallbackHandler for Accepts {
    async fn handle(&self, _: &Record, _: &Failure) -> Result<(), HandlerError> {
        Ok(())
    }
}

pub(crate) async fn a_history_has_the_error_that_ended_a_record<T: User>(stage: &mut Stage<T>) {
    let retentions = [Completed::Keep, Completed::Archive];
    let cases =
        [Mode::Partitioned, Mode::Claimed].into_iter().flat_map(|mode| retentions.map(|it| (mode, it)));
    for (mode, completed) in cases {
        (stage.config.mode, stage.config.retention.completed) = (mode, completed);
        let (ledger, key) = (Ledger::default(), format!("{mode:?} {completed:?}"));
        let refusal = |number| format!("it's {{ids}} $1 ? \\ {number}");
        let refuse = move |event: &Placed, delivery: &Delivery| match delivery.attempt {
            1 => Err(HandlerError::new("busy")),
            _ => Err(HandlerError::permanent(refusal(event.number))),
        };
        let mail = ledger.handler("mail", refuse).with_fallback(Accepts);
        let sms = ledger.handler("sms", refuse).dead_letter_table();
        let (outbox, running) = stage.run([mail, sms].map(|handler| handler.independent())).await;
        stage.schedule(&outbox, &run_of(&key, 2)).await;
        let admin = outbox.admin();
        let ended = eventually("both outcomes", async || {
            let events = admin.history(&key, None, 9).await.unwrap().events;
            let records = Vec::from_iter(events.into_iter().flat_map(|event| event.records));
            let has_ended = |record: &HistoryRecord| !matches!(record.outcome, RecordOutcome::Undelivered(_));
            (records.len() == 4 && records.iter().all(has_ended)).then_some(records)
        })
        .await;
        running.shutdown().await;
        assert_eq!(admin.explain_record(ended[1].id).await.unwrap().unwrap().reason, Reason::DeadLetter);
        assert!(admin.discard_dead_letter(ended[1].id).await.unwrap());

        let events = admin.history(&key, None, 9).await.unwrap().events;
        let errors = events.iter().flat_map(|event| &event.records).map(|record| record.last_error.clone());
        assert_eq!(Vec::from_iter(errors), [2, 2, 1, 1].map(|number| Some(refusal(number))), "{key}");
        let explained = admin.explain_record(ended[0].id).await.unwrap().expect("it is kept or archived");
        assert_eq!((explained.reason.as_str(), &*explained.key), ("fallback", &*key));
    }
}
