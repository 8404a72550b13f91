//! A backlog delays only the records that share its keys or its handler, and a pause only what it names.

use std::{sync::Arc, time::Duration};

use keylane::{
    Config, GenericHandler, HandlerError, Mode, Outbox, RawEvent, Record, RecordTypes, Registration,
    ScheduleOptions, Signal,
    admin::{Reason, Status},
    partition::Partition,
};
use tokio::sync::watch;

use crate::{
    ledger::{Ledger, Placed, Step, dealt, placed, run_of},
    recorder::eventually,
    stage::{Stage, until_empty},
    user::User,
};

type Waits = dyn Fn(&Record) -> bool + Send + Sync;

/// A handler whose slow calls wait until the case opens the gate. The first attempt of a key that starts with `flaky`
/// fails. The ledger sees all such handlers as one, so it checks their common order.
#[derive(Clone)]
struct Gated {
    ledger: Ledger,
    gate: Arc<watch::Sender<bool>>,
    is_slow: Arc<Waits>,
}

impl GenericHandler for Gated {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        let event: Placed = serde_json::from_slice(&record.payload).unwrap();
        let mut delivery = record.delivery.clone();
        delivery.handler = "all".into();
        self.ledger.push(Step::Began, &event, &delivery);
        if (self.is_slow)(record) {
            self.gate.subscribe().wait_for(|open| *open).await?;
        }
        if event.key.starts_with("flaky") && delivery.attempt == 1 {
            self.ledger.push(Step::Failed, &event, &delivery);
            return Err(HandlerError::new("once"));
        }
        self.ledger.push(Step::Done, &event, &delivery);
        Ok(())
    }
}

impl Gated {
    fn new(is_slow: impl Fn(&Record) -> bool + Send + Sync + 'static) -> Self {
        let gate = Arc::new(watch::Sender::new(false));
        Self { ledger: Ledger::default(), gate, is_slow: Arc::new(is_slow) }
    }

    /// A handler of the record type with its own id.
    fn handler(&self, id: &str) -> Registration {
        Registration::generic(id, RecordTypes::types([id]), self.clone())
    }

    fn open(&self) {
        self.gate.send_replace(true);
    }
}

/// Little memory, and calls that do not time out while they wait at the gate.
fn small<T: User>(stage: &Stage<T>) -> Config {
    let mut config = stage.config.clone();
    (config.delivery.batch_size, config.delivery.max_in_flight) = (50, 200);
    config.delivery.handler_timeout = Duration::from_secs(600);
    config.cluster.handover_timeout = Duration::from_secs(1_300);
    config
}

async fn schedule<T: User>(stage: &Stage<T>, outbox: &Outbox<T::Db>, handler: &str, events: &[Placed]) {
    schedule_with(stage, outbox, handler, events, ScheduleOptions::default()).await;
}

async fn schedule_with<T: User>(
    stage: &Stage<T>,
    outbox: &Outbox<T::Db>,
    handler: &str,
    events: &[Placed],
    options: ScheduleOptions,
) {
    let mut work = T::begin(&stage.pool).await;
    for event in events {
        let raw = RawEvent::new(handler, event.key.as_str(), serde_json::to_vec(event).unwrap());
        outbox.schedule_raw(&mut work, raw, options.clone()).await.unwrap();
    }
    T::commit(work).await;
    outbox.wake();
}

/// Another key in the partition of `key`.
fn neighbour(prefix: &str, key: &str) -> String {
    let mut names = (0..).map(|number| format!("{prefix}-{key}-{number}"));
    names.find(|name| Partition::of(name) == Partition::of(key)).unwrap()
}

/// Each partition of a hot key gets a plain key, one that is retried, and one with a delayed event.
async fn quiet_keys_pass<T: User>(stage: &Stage<T>, backlog: &[Placed], hot_keys: u32) {
    let gated = Gated::new(|record| record.delivery.key.starts_with("key"));
    let builder = stage.builder().await.config(small(stage));
    let outbox = builder.handler(gated.handler("order")).build().await.unwrap();
    schedule(stage, &outbox, "order", backlog).await;
    let running = outbox.start().await.unwrap();
    let beside = |prefix, number| {
        Vec::from_iter((1..=hot_keys).map(|hot| placed(&neighbour(prefix, &format!("key-{hot}")), number)))
    };
    for number in 1..=2 {
        let events = ["quiet", "flaky", "late"].map(|prefix| beside(prefix, number));
        schedule(stage, &outbox, "order", &events.concat()).await;
    }
    let soon = ScheduleOptions::default().after(Duration::from_millis(1));
    schedule_with(stage, &outbox, "order", &beside("late", 3), soon).await;
    let quiet = 7 * hot_keys as usize;
    gated.ledger.until_done(quiet).await;
    gated.open();
    until_empty(&outbox).await;
    running.shutdown().await;
    assert_eq!(gated.ledger.assert_in_order(), quiet + backlog.len());
}

pub(crate) async fn a_hot_key_does_not_delay_its_partition<T: User>(stage: &Stage<T>) {
    quiet_keys_pass(stage, &run_of("key-1", 500), 1).await;
}

/// Together they fill the memory, although no single queue is long.
pub(crate) async fn interleaved_hot_keys_do_not_delay_their_partitions<T: User>(stage: &Stage<T>) {
    quiet_keys_pass(stage, &dealt(20, 25), 20).await;
}

pub(crate) async fn a_slow_member_delays_only_the_keys_of_its_backlog<T: User>(stage: &Stage<T>) {
    let gated = Gated::new(|record| record.delivery.handler == "mail");
    let handlers = [gated.handler("mail").concurrency(1), gated.handler("order")];
    let builder = stage.builder().await.config(small(stage)).handlers(handlers);
    let outbox = builder.group_handlers("all").build().await.unwrap();
    schedule(stage, &outbox, "mail", &dealt(600, 1)).await;
    let running = outbox.start().await.unwrap();
    // These must wait for their mails, most of which are not in memory.
    let shared = Vec::from_iter((1..=600).step_by(10).map(|key| placed(&format!("key-{key}"), 2)));
    schedule(stage, &outbox, "order", &shared).await;
    for number in 1..=2 {
        let others =
            Vec::from_iter((1..=20).map(|key| placed(&neighbour("order", &format!("key-{key}")), number)));
        schedule(stage, &outbox, "order", &others).await;
        gated.ledger.until_done(20 * number as usize).await;
    }
    gated.open();
    until_empty(&outbox).await;
    running.shutdown().await;
    assert_eq!(gated.ledger.assert_in_order(), 700);
}

pub(crate) async fn the_pause_of_a_removed_handler_does_not_stop_the_group<T: User>(stage: &Stage<T>) {
    let gated = Gated::new(|_| false);
    let old = stage.outbox([gated.handler("audit"), gated.handler("order")]).await;
    old.publish_handlers().await.unwrap();
    assert!(old.admin().pause_handler("audit").await.unwrap());
    schedule(stage, &old, "audit", &[placed("audited", 1)]).await;
    assert!(old.admin().retire_handler("audit").await.unwrap());

    let builder = stage.builder().await.handler(gated.handler("order"));
    let outbox = builder.group_handlers("all").build().await.unwrap();
    let running = outbox.start().await.unwrap();
    schedule(stage, &outbox, "order", &dealt(20, 1)).await;
    gated.ledger.until_done(20).await;
    // The worker cannot know that the handler was independent, so its record blocks its own key, and says so.
    eventually("the record of the removed handler to be unroutable", async || {
        let found = outbox.admin().explain_key("audited").await.unwrap();
        found.iter().any(|one| one.reason == Reason::Unroutable).then_some(())
    })
    .await;
    running.shutdown().await;
}

pub(crate) async fn a_paused_group_is_not_overtaken_by_a_member_of_the_next_version<T: User>(
    stage: &Stage<T>,
) {
    let gated = Gated::new(|_| false);
    stage.outbox([gated.handler("next")]).await.publish_handlers().await.unwrap();
    // Unknown ids belong to the group only if every handler does.
    let handlers = [gated.handler("order")];
    let outbox = stage.builder().await.handlers(handlers).group_handlers("all").build().await.unwrap();
    outbox.publish_handlers().await.unwrap();
    assert!(outbox.admin().pause_handler("order").await.unwrap());
    for (handler, event) in [("order", placed("key", 1)), ("next", placed("key", 2))] {
        schedule(stage, &outbox, handler, &[event]).await;
    }
    let running = outbox.start().await.unwrap();
    // Nothing signals that a record was left unread. A shutdown writes the outcome of one that was read.
    tokio::time::sleep(Duration::from_millis(500)).await;
    running.shutdown().await;
    let pending = outbox.admin().counts().await.unwrap().of(Status::Pending);
    assert_eq!(pending, 2);
    let running = outbox.start().await.unwrap();
    assert!(outbox.admin().resume_handler("order").await.unwrap());
    gated.ledger.until(Step::Done, Some("key"), 1).await;
    running.shutdown().await;
}

pub(crate) async fn a_pause_takes_effect_between_the_calls_of_a_run<T: User>(stage: &Stage<T>) {
    for (round, mode) in [Mode::Partitioned, Mode::Claimed].into_iter().enumerate() {
        let (gated, mut config) = (Gated::new(|record| record.delivery.handler == "mail"), small(stage));
        config.mode = mode;
        let handlers = [gated.handler("mail").concurrency(1), gated.handler("order")];
        let outbox = stage.builder().await.config(config).handlers(handlers).build().await.unwrap();
        schedule(stage, &outbox, "mail", &run_of("key", 20)).await;
        let running = outbox.start().await.unwrap();
        gated.ledger.until(Step::Began, None, 1).await;
        assert!(outbox.admin().pause_handler("mail").await.unwrap());
        let is_pause = |signal: &Signal| matches!(signal, Signal::PausesChanged { .. });
        stage.signals.at_least(2 * round + 1, "the pause", is_pause).await;
        gated.open();
        gated.ledger.until_done(1).await;
        // Gives the run time to make its next call.
        schedule(stage, &outbox, "order", &[placed("other", 1)]).await;
        gated.ledger.until(Step::Done, Some("other"), 1).await;
        assert_eq!(gated.ledger.done_of("key").len(), 1, "{mode:?}");
        assert!(outbox.admin().resume_handler("mail").await.unwrap());
        until_empty(&outbox).await;
        running.shutdown().await;
        assert_eq!(gated.ledger.done_of("key").len(), 20);
    }
}
