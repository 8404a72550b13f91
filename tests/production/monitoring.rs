//! Alarms, pauses, explanations, replays and traces, in both modes.

use std::time::Duration;

use keylane::{
    Completed, HandlerError, Mode, RawEvent, RetryPolicy, ScheduleOptions, Signal,
    admin::{Admin, Alarm, AlarmKind, Explanation, Failures, Filter, Overview, Reason},
};

use crate::{
    ledger::{Ledger, Step, dealt, placed, run_of, typed},
    recorder::eventually,
    stage::{Stage, until_empty},
    user::User,
};

pub(crate) const MODES: [Mode; 2] = [Mode::Partitioned, Mode::Claimed];
pub(crate) const HOUR: Duration = Duration::from_secs(3_600);

pub(crate) async fn until(admin: &Admin, what: &str, holds: impl Fn(&Overview) -> bool) -> Overview {
    eventually(what, async || Some(admin.overview().await.unwrap()).filter(&holds)).await
}

async fn explained(admin: &Admin, key: &str, reason: Reason) -> Explanation {
    let find =
        async || admin.explain_key(key).await.unwrap().into_iter().find(|found| found.reason == reason);
    eventually(reason.as_str(), find).await
}

pub(crate) async fn an_alarm_shows_everywhere_and_leaves_readiness_alone<T: User>(stage: &mut Stage<T>) {
    stage.config.monitoring.sample_interval = Duration::from_millis(50);
    for (round, mode) in (1..).zip(MODES) {
        stage.config.mode = mode;
        let handler = typed("books", async |event, _| {
            tokio::time::sleep(Duration::from_millis(5)).await;
            if event.number == 3 { Err(HandlerError::permanent("no")) } else { Ok(()) }
        });
        let (outbox, running) = stage.run([handler]).await;
        let admin = outbox.admin();
        stage.schedule(&outbox, &run_of("a", 3)).await;
        stage
            .signals
            .at_least(
                round,
                "an alarm",
                |signal| matches!(signal, Signal::AlarmRaised { alarm } if alarm.kind == AlarmKind::Failed),
            )
            .await;
        let calls = (2 * round as u64, round as u64);
        // An overview is several reads, and a busy machine can raise other alarms for a moment.
        let overview = until(&admin, "calls", |of| {
            (of.activity.delivered, of.activity.errors) == calls
                && (of.alarms.len(), of.workers.len()) == (1, 1)
        })
        .await;
        let ([alarm], [worker]) = (&overview.alarms[..], &overview.workers[..]) else {
            panic!("{overview:?}")
        };
        assert_eq!((alarm.kind, alarm.value, worker.instance.id), (AlarmKind::Failed, 1, running.instance()));
        assert_eq!(overview.blocked_keys.value, u64::from(mode == Mode::Partitioned));
        assert!(overview.handlers[0].activity.average >= Some(Duration::from_millis(5)));
        // A slow settle makes a worker unready while it lasts.
        eventually("readiness during the alarm", async || {
            let health = running.health();
            (health.live && health.ready && health.state.to_string().contains(&alarm.to_string()))
                .then_some(())
        })
        .await;

        let id = admin.failures(Failures::Records, &Filter::all(), 0, 9).await.unwrap()[0].id;
        assert_eq!(admin.record(id).await.unwrap().unwrap().record.last_error.as_deref(), Some("no"));
        assert_eq!(admin.discard_records(Failures::Records, &[id, id + 99]).await.unwrap(), 1);
        stage
            .signals
            .at_least(round, "its end", |signal| {
                matches!(signal, Signal::AlarmCleared { kind: AlarmKind::Failed })
            })
            .await;
        running.shutdown().await;
    }
}

pub(crate) async fn counts_are_capped_and_a_missing_worker_is_an_alarm<T: User>(stage: &mut Stage<T>) {
    stage.config.monitoring.max_ready_age = Duration::ZERO;
    let outbox = stage.outbox([Ledger::default().keeper("books")]).await;
    stage.schedule(&outbox, &[run_of("a", 10_050), run_of("b", 1)].concat()).await;
    let overview = until(&outbox.admin(), "an age", |of| of.alarms.len() == 3).await;
    let kinds = Vec::from_iter(overview.alarms.iter().map(|alarm| alarm.kind));
    assert_eq!(kinds, [AlarmKind::NoWorkers, AlarmKind::Pending, AlarmKind::OldestReady]);
    assert_eq!(overview.handlers[0].backlog.pending.to_string(), "10000+");
    assert_eq!(overview.partitions.iter().filter(|partition| partition.lag.is_some()).count(), 2);
}

/// The paused backlog is larger than memory, and part of it is in memory when the pause begins.
pub(crate) async fn a_pause_holds_one_group_across_restarts<T: User>(stage: &mut Stage<T>) {
    (stage.config.delivery.batch_size, stage.config.delivery.max_in_flight) = (20, 80);
    for (round, mode) in MODES.into_iter().enumerate() {
        stage.config.mode = mode;
        let [mail, sms, books] = [(); 3].map(|()| Ledger::default());
        let (open, gate) = tokio::sync::watch::channel(false);
        let handlers = || {
            let (mail, gate) = (mail.clone(), gate.clone());
            let gated = typed("mail", move |event, delivery| {
                let mut gate = gate.clone();
                mail.push(Step::Done, &event, &delivery);
                async move { gate.wait_for(|open| *open).await.map(drop).map_err(HandlerError::new) }
            });
            match (mode, gated.concurrency(1)) {
                (Mode::Claimed, gated) => vec![gated, books.keeper("books")],
                (_, gated) => {
                    vec![gated.group("tell"), sms.keeper("sms").group("tell"), books.keeper("books")]
                }
            }
        };
        let (outbox, running) = stage.run(handlers()).await;
        let admin = outbox.admin();
        let events = dealt(10, 20);
        stage.schedule(&outbox, &events[..10]).await;
        books.until_done(10).await;
        mail.until_done(1).await;
        assert!(admin.pause_handler("mail").await.unwrap() && !admin.pause_handler("male").await.unwrap());
        let is_pause = |signal: &Signal| matches!(signal, Signal::PausesChanged { .. });
        stage.signals.at_least(3 * round + 1, "the pause", is_pause).await;
        stage.schedule(&outbox, &events[10..100]).await;
        books.until_done(100).await;
        open.send_replace(true);
        stage.schedule(&outbox, &events[100..150]).await;
        books.until_done(150).await;
        assert!(running.shutdown().await.graceful);

        let (outbox, running) = stage.run(handlers()).await;
        stage.schedule(&outbox, &events[150..]).await;
        books.until_done(200).await;
        assert_eq!((mail.all().len(), sms.all().len()), (1, 0), "{mode:?}");
        explained(&admin, "key-3", Reason::Paused).await;
        assert!(admin.resume_handler("mail").await.unwrap());
        until_empty(&outbox).await;
        assert_eq!(mail.all().len(), 200);
        if mode == Mode::Partitioned {
            assert_eq!(mail.done_of("key-3"), Vec::from_iter(1..=20));
            sms.assert_in_order();
        }
        admin.retire_handler("sms").await.unwrap();
        running.shutdown().await;
    }
}

pub(crate) async fn every_reason_is_explained_in_claimed_mode<T: User>(stage: &mut Stage<T>) {
    stage.config.mode = Mode::Claimed;
    every_reason_is_explained(stage).await;
}

pub(crate) async fn every_reason_is_explained<T: User>(stage: &mut Stage<T>) {
    stage.config.retry = RetryPolicy::fixed(HOUR);
    stage.config.retry.max_delay = HOUR;
    let handler = typed("books", async |event, _| match event.key.as_str() {
        "failed" => Err(HandlerError::permanent("no such account")),
        "retried" => Err(HandlerError::new("busy")),
        _ => std::future::pending().await,
    });
    let outbox = stage.outbox([handler]).await;
    let admin = outbox.admin();
    stage.schedule(&outbox, &[run_of("failed", 2), run_of("retried", 1), run_of("slow", 1)].concat()).await;
    let garbled = RawEvent::new("order.placed", "garbled", "null");
    outbox
        .transaction(async |tx| outbox.schedule_raw(tx, garbled, ScheduleOptions::new()).await)
        .await
        .unwrap();
    outbox.transaction(async |tx| outbox.schedule_after(tx, &placed("later", 1), HOUR).await).await.unwrap();
    stage.schedule(&stage.outbox([Ledger::default().keeper("gone")]).await, &run_of("lost", 1)).await;
    explained(&admin, "failed", Reason::NoOwner).await;
    assert!(admin.explain_key("other").await.unwrap().is_empty());

    let _running = outbox.start().await.unwrap();
    let failed = explained(&admin, "failed", Reason::Failed).await;
    assert_eq!(failed.error.as_deref(), Some("no such account"));
    assert!(explained(&admin, "retried", Reason::Retrying).await.due_in > Some(HOUR / 3));
    assert!(explained(&admin, "later", Reason::Delayed).await.due_in > Some(HOUR / 2));
    explained(&admin, "garbled", Reason::Undecodable).await;
    explained(&admin, "lost", Reason::Unroutable).await;
    let is_unroutable = |alarm: &Alarm| alarm.kind == AlarmKind::Unroutable;
    let Overview { backlog, alarms, .. } = admin.overview().await.unwrap();
    assert_eq!((backlog.retrying.value, backlog.scheduled.value), (1, 1));
    assert!(!alarms.iter().any(is_unroutable), "a rollout may still deliver them");
    stage.config.monitoring.max_unroutable_age = Duration::from_millis(1);
    until(&stage.outbox([]).await.admin(), "an alarm", |of| of.alarms.iter().any(is_unroutable)).await;
    if stage.config.mode == Mode::Claimed {
        explained(&admin, "slow", Reason::InFlight).await;
    } else {
        explained(&admin, "slow", Reason::Queued).await;
        let (blocked, next) = admin.waiting_lanes(&Filter::all(), Default::default(), 3).await.unwrap();
        let (others, end) = admin.waiting_lanes(&Filter::all(), next.unwrap(), 3).await.unwrap();
        let keys = Vec::from_iter(blocked.iter().chain(&others).map(|stop| stop.lane.key.as_str()));
        assert_eq!((&keys[..], end), (&["failed", "garbled", "lost", "retried"][..], None));
        let behind = admin.explain_record(failed.record.unwrap() + 1).await.unwrap().unwrap();
        assert_eq!(
            (behind.reason, behind.blocked_by, behind.remedy),
            (Reason::BehindFailed, failed.record, failed.remedy)
        );
    }
}

pub(crate) async fn a_replay_merges_kept_and_archived_records_in_order<T: User>(stage: &mut Stage<T>) {
    let (books, mail, events) = (Ledger::default(), Ledger::default(), dealt(3, 700));
    let handlers = || [books.keeper("books"), mail.keeper("mail")];
    for (completed, part) in [(Completed::Archive, 0..1_050), (Completed::Keep, 1_050..2_100)] {
        stage.config.retention.completed = completed;
        let (outbox, running) = stage.run(handlers()).await;
        stage.schedule(&outbox, &events[part]).await;
        until(&outbox.admin(), "delivery", |of| of.backlog.pending.value == 0).await;
        running.shutdown().await;
    }
    let (outbox, running) = stage.run(handlers()).await;
    let replay = async |filter: Filter, dry_run| {
        let (mut replay, mut count) =
            (outbox.admin().replay(&filter, HOUR).await.unwrap().dry_run(dry_run), 0);
        while let Some(records) = replay.step().await.unwrap() {
            count += records;
        }
        count
    };
    assert_eq!(replay(Filter::all().handler("mail"), true).await, 2_100);
    assert_eq!(replay(Filter::all().handler("books").key("key-2"), false).await, 700);
    books.until_done(2_800).await;
    assert_eq!(books.done_of("key-2"), Vec::from_iter((1..=700).chain(1..=700)));
    assert_eq!(mail.steps(Step::Done).len(), 2_100);
    running.shutdown().await;
}

pub(crate) async fn an_event_scheduled_by_a_handler_inherits_its_trace<T: User>(stage: &mut Stage<T>) {
    let ledger = Ledger::default();
    let next = keylane::Outbox::builder(keylane::memory::MemoryPool::new()).handler(ledger.keeper("next"));
    let next = next.build().await.unwrap();
    let _next = next.start().await.unwrap();
    let handler = typed("books", move |event, _| {
        let next = next.clone();
        async move {
            for options in [ScheduleOptions::new(), ScheduleOptions::new().trace_id("own")] {
                next.transaction(async |tx| next.schedule_with(tx, &event, options).await).await.unwrap();
            }
            Ok(())
        }
    });
    let (outbox, running) = stage.run([handler]).await;
    let options = ScheduleOptions::new().trace_id("4bf9").header("tenant", "a");
    outbox.transaction(async |tx| outbox.schedule_with(tx, &placed("a", 1), options).await).await.unwrap();
    stage.schedule(&outbox, &[placed("a", 2)]).await;
    ledger.until_done(4).await;
    let done = ledger.steps(Step::Done);
    let traces = Vec::from_iter(done.iter().map(|entry| entry.delivery.trace_id()));
    assert_eq!(traces, [Some("4bf9"), Some("own"), None, Some("own")]);
    assert_eq!(done[0].delivery.headers.len(), 1);
    running.shutdown().await;
}
