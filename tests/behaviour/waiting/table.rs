//! Each way to wait, and all that operators and other records see of it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use keylane::{
    Delivery, HandlerError, Mode, Outbox, RecordId, RetryPolicy,
    admin::{Admin, Filter, Reason, Repairable, SettledError, Status},
    handler::Rate,
};

use crate::{
    guarantees::leases::s,
    ledger::{Ledger, Step, placed, typed},
    recorder::eventually,
    stage::{Stage, until_count, until_empty, until_reported},
    user::User,
};

const HOUR: Duration = s(3_600);
const MOMENT: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug)]
enum Way {
    Retry(&'static str),
    SlowRetry,
    Unavailable,
    UnavailableInSlowRetries,
    Deferred,
    Throttled,
    Undecodable,
}

impl Way {
    async fn fail(self, delivery: &Delivery, account: &str) -> Result<(), HandlerError> {
        Err(match (self, delivery.attempt) {
            (Self::Retry(text), _) => HandlerError::new(text).retry_after(HOUR),
            (Self::SlowRetry, ..4) | (Self::UnavailableInSlowRetries, ..5) => HandlerError::new("no"),
            (Self::SlowRetry, _) => HandlerError::new("no").retry_after(HOUR),
            (Self::Unavailable | Self::UnavailableInSlowRetries, _) => HandlerError::unavailable(HOUR),
            (Self::Deferred, _) => HandlerError::new("busy").deferred(s(60)),
            (Self::Throttled, _) => return delivery.sends_at(account, Rate::new(1, HOUR)).await,
            (Self::Undecodable, _) => keylane::inner::undecodable("too new".to_owned()),
        })
    }
}

/// What is seen, in both modes. In partitioned mode the key waits too, and a retry by id ends each of these waits.
#[derive(Debug, PartialEq)]
struct Seen {
    state: &'static str,
    repairable: Option<Repairable>,
    explained: Reason,
    alarms: Vec<&'static str>,
    /// Whether `settled` gives up at once, and whether `retry_all` reaches the record.
    is_blocked: bool,
    is_retried_in_bulk: bool,
}

fn table() -> Vec<(Way, Seen)> {
    let seen = |state, repairable, explained, alarms: &[&'static str]| Seen {
        state,
        repairable: Some(repairable),
        explained,
        alarms: alarms.to_vec(),
        is_blocked: false,
        is_retried_in_bulk: false,
    };
    let retrying = || seen("retrying", Repairable::Retrying, Reason::Retrying, &["undelivered"]);
    let alarms = || vec!["undelivered", "retries_exhausted"];
    let slow = || Seen { alarms: alarms(), is_blocked: true, is_retried_in_bulk: true, ..retrying() };
    let undecodable = seen("unroutable", Repairable::Unroutable, Reason::Undecodable, &["unroutable"]);
    vec![
        (Way::Retry("refused"), retrying()),
        (Way::Retry("retries exhausted: said the SDK"), retrying()),
        (Way::Retry("Retries exhausted: said the SDK"), retrying()),
        (Way::Retry("deferred until its destination has a free slot"), retrying()),
        (Way::SlowRetry, slow()),
        (Way::Unavailable, retrying()),
        (Way::UnavailableInSlowRetries, slow()),
        (Way::Deferred, seen("pending", Repairable::Deferred, Reason::Queued, &["oldest_ready"])),
        (Way::Throttled, seen("pending", Repairable::Deferred, Reason::Queued, &["undelivered"])),
        (Way::Undecodable, Seen { is_blocked: true, ..undecodable }),
    ]
}

pub(crate) async fn each_way_to_wait_is_shown_repaired_and_watched<T: User>(stage: &Stage<T>) {
    let mut wrong = Vec::new();
    for mode in [Mode::Partitioned, Mode::Claimed] {
        for (way, expected) in table() {
            let seen = play(stage, mode, way).await;
            wrong.extend((seen != expected).then(|| format!("{mode:?}, {way:?}: {seen:?}")));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Record 1 of the key waits, and record 2 follows it. The record of another key takes the account's turn before.
async fn play<T: User>(stage: &Stage<T>, mode: Mode, way: Way) -> Seen {
    let (ledger, is_repaired) = (Ledger::default(), Arc::new(AtomicBool::new(false)));
    let (calls, repaired) = (ledger.clone(), Arc::clone(&is_repaired));
    let handler = typed("ship", move |event, delivery| {
        let (calls, is_repaired) = (calls.clone(), repaired.load(SeqCst));
        async move {
            calls.push(Step::Began, &event, &delivery);
            if event.number == 1 && !is_repaired || matches!((way, event.number), (Way::Throttled, 0)) {
                way.fail(&delivery, mode.as_str()).await?;
            }
            calls.push(Step::Done, &event, &delivery);
            Ok(())
        }
    });
    let mut config = stage.config.clone().mode(mode);
    config.retry = RetryPolicy::fixed(MOMENT);
    let limits = &mut config.monitoring;
    (limits.max_ready_age, limits.max_undelivered_age, limits.max_unroutable_age) = (MOMENT, MOMENT, MOMENT);
    let outbox = stage.builder().await.config(config).handler(handler).build().await.unwrap();
    let (running, admin) = (outbox.start().await.unwrap(), outbox.admin());
    stage.schedule(&outbox, &[placed("other", 0)]).await;
    ledger.until_done(1).await;
    stage.schedule(&outbox, &[placed("order", 1), placed("order", 2)]).await;
    let first_call = async || ledger.all().into_iter().find(|call| call.event.number == 1);
    let id = eventually("a call", first_call).await.delivery.id;
    until_it_waits(&admin, id).await;
    match mode {
        Mode::Claimed => {
            let is_alone = async || admin.counts().await.unwrap().records == [(Status::Delayed, 1)];
            eventually("the next record's end", async || is_alone().await.then_some(())).await;
        }
        _ => until_count(&outbox, Status::Held, if matches!(way, Way::Undecodable) { 2 } else { 1 }).await,
    }
    until_reported(&admin).await;
    let mut seen = look::<T>(&outbox, id).await;
    is_repaired.store(true, SeqCst);
    seen.is_retried_in_bulk = admin.retry_all(&Filter::all(), 0).await.unwrap().changed == 1;
    assert!(seen.is_retried_in_bulk || admin.retry(id).await.unwrap(), "{mode:?}, {way:?}");
    until_empty(&outbox).await;
    assert_eq!(ledger.done_of("order"), if mode == Mode::Claimed { [2, 1] } else { [1, 2] }, "{way:?}");
    running.shutdown().await;
    seen
}

async fn until_it_waits(admin: &Admin, id: RecordId) {
    eventually("a long wait", async || {
        let found = admin.record(id).await.unwrap().unwrap();
        let is_long = found.due_in > Some(s(10)) || found.status == Status::Held;
        (is_long && found.repairable.is_some()).then_some(())
    })
    .await;
}

async fn look<T: User>(outbox: &Outbox<T::Db>, id: RecordId) -> Seen {
    let admin = outbox.admin();
    // On a busy machine, the reason may not be read in time.
    let settled = eventually("a reason", async || match outbox.settled("order", 150 * MOMENT).await {
        Err(SettledError::TimedOut { waiting, .. }) if waiting.is_empty() => None,
        settled => Some(settled),
    })
    .await;
    let (found, overview) = (admin.record(id).await.unwrap().unwrap(), admin.overview().await.unwrap());
    Seen {
        state: found.state(),
        repairable: found.repairable,
        explained: admin.explain_record(id).await.unwrap().unwrap().reason,
        alarms: overview.alarms.iter().map(|alarm| alarm.kind.as_str()).collect(),
        is_blocked: matches!(settled, Err(SettledError::Blocked(_))),
        is_retried_in_bulk: false,
    }
}
