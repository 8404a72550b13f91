//! Handler groups and aliases: one order per key across handlers.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use keylane::{
    Config, Delivery, GenericHandler, HandlerError, Mode, Outbox, RawEvent, Record, RecordTypes,
    Registration, RetryPolicy, ScheduleOptions,
    admin::{Filter, Status},
    database::Database,
    handler::{BatchResults, BoxFuture, Context, GenericBatchHandler, TransactionalCall},
    handlers,
    memory::MemoryPool,
    outbox_handler,
};

use crate::{
    ledger::{Cancelled, Ledger, Placed, Step, dealt, placed, run_of},
    stage::{Stage, until_count, until_empty},
    user::User,
};

type Decide = dyn Fn(&Placed, &Delivery) -> Result<(), HandlerError> + Send + Sync;

/// A handler in every form. The ledger sees all members as one handler, so it checks their common order.
#[derive(Clone)]
struct Member(Ledger, Arc<Decide>);

impl GenericHandler for Member {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        let (event, mut delivery) =
            (serde_json::from_slice(&record.payload).unwrap(), record.delivery.clone());
        delivery.handler = "group".into();
        self.0.push(Step::Began, &event, &delivery);
        tokio::task::yield_now().await;
        let result = (self.1)(&event, &delivery);
        self.0.push(if result.is_ok() { Step::Done } else { Step::Failed }, &event, &delivery);
        result
    }
}

impl GenericBatchHandler for Member {
    async fn handle(&self, records: &[&Record]) -> BatchResults {
        let mut results: BatchResults = Vec::new();
        for record in records {
            if results.last().is_none_or(Result::is_ok) {
                results.push(GenericHandler::handle(self, record).await);
            }
        }
        results
    }
}

impl<DB: Database> TransactionalCall<DB> for Member {
    fn call<'a>(
        &'a self,
        context: Context<'a>,
        _: &'a mut DB::Connection,
    ) -> BoxFuture<'a, Result<(), HandlerError>> {
        Box::pin(GenericHandler::handle(self, context.record()))
    }
}

/// The id and record type of the member for an event's number, modulo three.
const MEMBERS: [&str; 3] = ["shipped", "placed", "paid"];

impl Member {
    /// A member for which these numbers fail permanently until the flag is set.
    fn failing(numbers: &'static [u32]) -> (Self, Arc<AtomicBool>) {
        let repaired = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&repaired);
        let decide =
            move |event: &Placed, _: &Delivery| match numbers.contains(&event.number) && !flag.load(SeqCst) {
                true => Err(HandlerError::permanent("broken")),
                false => Ok(()),
            };
        (Self(Ledger::default(), Arc::new(decide)), repaired)
    }

    fn independent(&self) -> [Registration; 3] {
        self.undecided().map(Registration::independent)
    }

    fn undecided(&self) -> [Registration; 3] {
        MEMBERS.map(|id| Registration::generic(id, RecordTypes::types([id]), self.clone()))
    }

    fn grouped(&self) -> [Registration; 3] {
        self.independent().map(|member| member.group("orders"))
    }
}

/// Schedules from a process without handlers.
async fn schedule<T: User>(stage: &Stage<T>, events: &[Placed]) {
    let producer = stage.outbox([]).await;
    let mut work = T::begin(&stage.pool).await;
    for event in events {
        let raw = RawEvent::new(
            MEMBERS[event.number as usize % 3],
            event.key.as_str(),
            serde_json::to_vec(event).unwrap(),
        );
        producer.schedule_raw(&mut work, raw, ScheduleOptions::default()).await.unwrap();
    }
    T::commit(work).await;
}

pub(crate) async fn members_of_every_form_keep_one_order_through_retries<T: User>(stage: &Stage<T>) {
    let member = Member(
        Ledger::default(),
        Arc::new(|event, delivery| {
            let fails = delivery.attempt == 1 && event.key.ends_with(&event.number.to_string());
            if fails { Err(HandlerError::new("once")) } else { Ok(()) }
        }),
    );
    let members = [
        Registration::generic("placed", RecordTypes::types(["placed"]), member.clone()).concurrency(2),
        Registration::generic_batch("paid", RecordTypes::types(["paid"]), 8, member.clone()),
        Registration::transactional_call::<T::Db>("shipped", RecordTypes::types(["shipped"]), member.clone()),
    ];
    let outbox = stage.builder().await.handlers(members).group_handlers("orders").build().await.unwrap();
    let running = outbox.start().await.unwrap();
    schedule(stage, &dealt(30, 6)).await;
    until_empty(&outbox).await;
    assert_eq!((member.0.assert_in_order(), member.0.steps(Step::Failed).len()), (180, 18));
    running.shutdown().await;
}

pub(crate) async fn a_retry_of_the_second_member_does_not_rerun_the_first<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let second = ledger.handler("b", |event, delivery| match (event.number, delivery.attempt) {
        (1, 1..=3) => Err(HandlerError::new("again")),
        _ => Ok(()),
    });
    let second = second.retry(RetryPolicy::fixed(Duration::from_millis(10)).max_retries(3));
    let (outbox, running) = stage.run([second.group("g"), ledger.keeper("a").group("g")]).await;
    stage.schedule(&outbox, &run_of("k", 2)).await;
    until_empty(&outbox).await;
    let calls = ledger
        .steps(Step::Began)
        .into_iter()
        .map(|call| format!("{}{}", call.delivery.handler, call.event.number));
    assert_eq!(Vec::from_iter(calls), ["a1", "b1", "b1", "b1", "b1", "a2", "b2"]);
    running.shutdown().await;
}

pub(crate) async fn a_blocked_group_is_one_lane_and_resumes_in_order_after_a_restart<T: User>(
    stage: &Stage<T>,
) {
    let (member, repaired) = Member::failing(&[2]);
    let (outbox, running) = stage.run(member.grouped()).await;
    schedule(stage, &run_of("k", 1_200)).await;
    until_count(&outbox, Status::Held, 1_198).await;
    running.shutdown().await;
    let lanes = outbox.admin().stopped_lanes(&Filter::default(), 0, 10).await.unwrap();
    assert_eq!(
        Vec::from_iter(lanes.iter().map(|stop| (stop.lane.handler.as_str(), stop.held))),
        [("paid", 1_198)]
    );
    let (outbox, running) = stage.run(member.grouped()).await;
    repaired.store(true, SeqCst);
    assert!(stage.outbox([]).await.admin().retry(lanes[0].record).await.unwrap());
    until_empty(&outbox).await;
    assert_eq!(member.0.assert_in_order(), 1_200);
    assert_eq!(outbox.admin().counts().await.unwrap().stopped_lanes, []);
    running.shutdown().await;
}

pub(crate) async fn a_group_is_adopted_while_two_members_are_blocked<T: User>(stage: &Stage<T>) {
    let (member, repaired) = Member::failing(&[1, 2]);
    let (outbox, running) = stage.run(member.independent()).await;
    schedule(stage, &run_of("k", 5)).await;
    until_count(&outbox, Status::Held, 2).await;
    member.0.until_done(1).await;
    running.shutdown().await;
    let (outbox, running) = stage.run(member.grouped()).await;
    schedule(stage, &[placed("k", 6)]).await;
    until_count(&outbox, Status::Held, 3).await;
    repaired.store(true, SeqCst);
    assert_eq!(outbox.admin().retry_all(&Filter::default(), 0).await.unwrap().next, None);
    until_empty(&outbox).await;
    let done = |numbers: &[u32]| {
        Vec::from_iter(member.0.done_of("k").into_iter().filter(|one| numbers.contains(one)))
    };
    assert_eq!((done(&[1, 4, 6]), done(&[2, 5])), (vec![1, 4, 6], vec![2, 5]));
    schedule(stage, &run_of("k", 40)[6..]).await;
    until_empty(&outbox).await;
    assert_eq!(member.0.done_of("k")[6..], Vec::from_iter(7..=40));
    running.shutdown().await;
}

pub(crate) async fn a_separately_blocked_member_delays_no_other_and_rejoins_after_an_erasure<T: User>(
    stage: &Stage<T>,
) {
    let (member, repaired) = Member::failing(&[1, 2]);
    let (outbox, running) = stage.run(member.independent()).await;
    let events = run_of("k", 330);
    schedule(stage, &events[..2]).await;
    until_count(&outbox, Status::Failed, 2).await;
    running.shutdown().await;
    let (outbox, running) = stage.run(member.grouped()).await;
    schedule(stage, &events[2..3]).await;
    until_count(&outbox, Status::Held, 1).await;
    repaired.store(true, SeqCst);
    assert_eq!(outbox.admin().retry_all(&Filter::all().handler("placed"), 0).await.unwrap().next, None);
    for some in events[3..300].chunks(30) {
        schedule(stage, some).await;
    }
    member.0.until_done(200).await;
    until_count(&outbox, Status::Held, 99).await;
    stage.outbox([]).await.admin().erase_key("k", false).await.unwrap();
    schedule(stage, &events[300..]).await;
    until_empty(&outbox).await;
    let expected = (1..=330).filter(|number| number % 3 != 2 || *number > 300);
    assert_eq!(member.0.done_of("k"), Vec::from_iter(expected));
    running.shutdown().await;
}

/// The renamed handler is blocked apart from its new group, and its new records are stored under the new id.
pub(crate) async fn a_member_that_is_renamed_while_its_group_is_adopted_keeps_its_order<T: User>(
    stage: &Stage<T>,
) {
    let (first, renamed) = (Ledger::default(), Ledger::default());
    let refusing = |id| Ledger::default().handler(id, |_, _| Err(HandlerError::permanent("refused")));
    let (outbox, running) = stage.run(["first", "old"].map(|id| refusing(id).independent())).await;
    stage.schedule(&outbox, &[placed("k", 1)]).await;
    until_count(&outbox, Status::Failed, 2).await;
    running.shutdown().await;
    let members = [first.keeper("first"), renamed.keeper("new").aliases(["old"])];
    let (outbox, running) = stage.run(members.map(|member| member.group("orders"))).await;
    assert!(outbox.admin().retire_handler("old").await.unwrap());
    stage.schedule(&stage.outbox([]).await, &run_of("k", 3)[1..]).await;
    // The worker must see both stops. A single one would block the whole group.
    until_count(&outbox, Status::Held, 4).await;
    assert_eq!(outbox.admin().retry_all(&Filter::all().handler("first"), 0).await.unwrap().next, None);
    first.until_done(3).await;
    assert!(renamed.all().is_empty(), "its first record is still blocked");
    assert_eq!(outbox.admin().retry_all(&Filter::all(), 0).await.unwrap().next, None);
    until_empty(&outbox).await;
    assert_eq!(renamed.done_of("k"), [1, 2, 3]);
    running.shutdown().await;
}

pub(crate) async fn a_worker_without_the_group_returns_all_its_held_records<T: User>(stage: &Stage<T>) {
    let (member, repaired) = Member::failing(&[1]);
    let (outbox, running) = stage.run(member.grouped()).await;
    schedule(stage, &[run_of("few", 9), run_of("many", 1_101)].concat()).await;
    until_count(&outbox, Status::Held, 1_108).await;
    running.shutdown().await;
    let (outbox, running) = stage.run(member.independent()).await;
    repaired.store(true, SeqCst);
    assert_eq!(outbox.admin().retry_all(&Filter::default(), 0).await.unwrap().next, None);
    until_empty(&outbox).await;
    assert_eq!(member.0.steps(Step::Done).len(), 1_110);
    for of in 0..3 {
        assert!(member.0.done_of("many").iter().filter(|number| *number % 3 == of).is_sorted());
    }
    running.shutdown().await;
}

pub(crate) async fn leaving_a_group_frees_the_keys_that_are_already_blocked<T: User>(stage: &Stage<T>) {
    let (member, repaired) = Member::failing(&[1]);
    let (outbox, running) = stage.run(member.undecided()).await;
    schedule(stage, &[run_of("few", 9), run_of("many", 1_800)].concat()).await;
    until_count(&outbox, Status::Held, 1_807).await;
    running.shutdown().await;
    let [shipped, placed, paid] = member.undecided();
    let (outbox, running) = stage.run([shipped, placed.independent(), paid]).await;
    schedule(stage, &run_of("many", 1_830)[1_800..]).await;
    member.0.until_done(6 + 1_220).await;
    for (key, count) in [("few", 9), ("many", 1_830)] {
        assert_eq!(member.0.done_of(key), Vec::from_iter((1..=count).filter(|number| number % 3 != 1)));
    }
    until_count(&outbox, Status::Held, 2 + 609).await;
    let few = outbox.admin().stopped_lanes(&Filter::all().key("few"), 0, 10).await.unwrap();
    assert_eq!(
        Vec::from_iter(few.iter().map(|stop| (stop.lane.handler.as_str(), stop.held))),
        [("placed", 2)]
    );
    repaired.store(true, SeqCst);
    assert_eq!(outbox.admin().retry_all(&Filter::default(), 0).await.unwrap().changed, 2);
    until_empty(&outbox).await;
    assert_eq!(member.0.done_of("many")[1_220..], Vec::from_iter((1..=1_830).step_by(3)));
    assert_eq!(outbox.admin().counts().await.unwrap().stopped_lanes, []);
    running.shutdown().await;
}

pub(crate) async fn leaving_a_group_frees_the_keys_behind_a_postponed_record<T: User>(stage: &Stage<T>) {
    let postpone = |event: &Placed, _: &Delivery| match event.number {
        1 => Err(HandlerError::new("not yet").deferred(Duration::from_secs(60))),
        _ => Ok(()),
    };
    let member = Member(Ledger::default(), Arc::new(postpone));
    let (outbox, running) = stage.run(member.undecided()).await;
    schedule(stage, &run_of("k", 6)).await;
    until_count(&outbox, Status::Held, 5).await;
    running.shutdown().await;
    let (outbox, running) = stage.run(member.independent()).await;
    member.0.until_done(4).await;
    assert!(!member.0.done_of("k").contains(&4), "it still waits behind its own handler's record");
    let found = outbox.admin().explain_key("k").await.unwrap();
    assert!(found[0].message.contains("placed has deferred record"), "{found:?}");
    running.shutdown().await;
}

pub(crate) async fn a_member_of_the_next_version_is_not_overtaken<T: User>(stage: &Stage<T>) {
    let (member, _) = Member::failing(&[]);
    let next = stage.outbox(member.grouped()).await;
    next.publish_handlers().await.unwrap();
    let builder = stage.builder().await.handlers(member.undecided().into_iter().take(2));
    let running = builder.group_handlers("orders").build().await.unwrap().start().await.unwrap();
    schedule(stage, &run_of("k", 4)).await;
    until_count(&next, Status::Held, 3).await;
    running.shutdown().await;
    let running = next.start().await.unwrap();
    until_empty(&next).await;
    assert_eq!(member.0.assert_in_order(), 4);
    running.shutdown().await;
}

pub(crate) async fn a_renamed_handler_gets_each_event_once_and_in_order<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let renamed = || [ledger.keeper("new").aliases(["old"])];
    stage.outbox([ledger.keeper("old")]).await.publish_handlers().await.unwrap();
    let new = stage.outbox(renamed()).await;
    new.publish_handlers().await.unwrap();
    let events = run_of("k", 200);
    stage.schedule(&stage.outbox([ledger.keeper("old")]).await, &events[..50]).await;
    stage.schedule(&new, &events[50..100]).await;
    assert!(stage.outbox([]).await.admin().retire_handler("old").await.unwrap());
    stage.schedule(&stage.outbox([]).await, &events[100..]).await;
    let (outbox, running) = stage.run(renamed()).await;
    until_empty(&outbox).await;
    assert_eq!(ledger.done_of("k"), Vec::from_iter(1..=200));
    assert_eq!(
        Vec::from_iter(stage.store().routes().await.unwrap().into_iter().map(|route| route.handler)),
        ["new"]
    );
    running.shutdown().await;
}

#[outbox_handler(id = "cancelled")]
async fn on_cancelled(_: Cancelled) -> Result<(), HandlerError> {
    Ok(())
}

#[outbox_handler(id = "refund", group = "orders", aliases = ["cancelled"])]
async fn refund(_: Cancelled) -> Result<(), HandlerError> {
    Ok(())
}

#[tokio::test]
async fn claimed_mode_rejects_groups_and_an_alias_must_be_free() {
    let mut config = Config::default();
    config.mode = Mode::Claimed;
    let built = Outbox::builder(MemoryPool::new())
        .config(config)
        .handlers(handlers![refund, on_cancelled])
        .build()
        .await;
    let error = built.err().unwrap().to_string();
    assert!(error.contains("in group \"orders\", but mode is claimed"), "{error}");
    assert!(error.contains("\"cancelled\" is used twice"), "{error}");
}

#[tokio::test]
async fn a_rollback_that_lists_an_alias_again_is_reported_with_its_remedy() {
    let (log, _guard) = keylane_testkit::log::Log::begin();
    let pool = MemoryPool::new();
    let publish = async |handlers| {
        let outbox = Outbox::builder(pool.clone()).handlers(handlers).build().await.unwrap();
        outbox.migrate().await.unwrap();
        outbox.publish_handlers().await.unwrap();
        (log.lines_with("`keylane handlers retire cancelled --dry-run`").len(), outbox)
    };
    assert_eq!(publish(handlers![refund]).await.0, 0);
    assert_eq!(publish(handlers![on_cancelled]).await.0, 0);
    let (warnings, outbox) = publish(handlers![refund]).await;
    assert_eq!(warnings, 1);
    let preview = outbox.admin().preview_retirement("cancelled", None).await.unwrap();
    assert_eq!((preview.renamed_to, preview.types_without_handler), (vec!["refund".into()], vec![]));
    assert!(outbox.admin().retire_handler("cancelled").await.unwrap());
    assert_eq!(publish(handlers![refund]).await.0, 1, "the remedy ends the warnings");
}

#[tokio::test(start_paused = true)]
async fn a_rename_is_not_completed_if_members_would_change_places() {
    for is_independent in [false, true] {
        let (ledger, pool) = (Ledger::default(), MemoryPool::new());
        let deploy = async |charge: Registration| {
            let invoice = ledger.keeper("invoice");
            let handlers = [charge, if is_independent { invoice.independent() } else { invoice }];
            let outbox = Outbox::builder(pool.clone()).handlers(handlers).build().await.unwrap();
            outbox.migrate().await.unwrap();
            let running = outbox.start().await.unwrap();
            tokio::time::sleep(Duration::from_secs(20)).await;
            (outbox.admin(), running)
        };
        deploy(ledger.keeper("charge")).await.1.shutdown().await;
        let (admin, running) = deploy(ledger.keeper("take-payment").aliases(["charge"])).await;
        if is_independent {
            assert!(admin.retire_handler("charge").await.unwrap());
            continue;
        }
        assert!(admin.preview_retirement("charge", None).await.is_err());
        let refusal = admin.retire_handler("charge").await.unwrap_err().to_string();
        assert!(refusal.contains("charge would change places with invoice"), "{refusal}");
        running.shutdown().await;
        assert!(admin.retire_handler("charge").await.is_err(), "no worker says that they are apart");
        let (admin, _running) = deploy(ledger.keeper("collect").aliases(["charge"])).await;
        assert_eq!(admin.preview_retirement("charge", None).await.unwrap().renamed_to, ["collect"]);
        assert!(admin.retire_handler("charge").await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn a_renamed_handler_can_be_retired_after_its_removal_or_a_rollback() {
    for last in [&["invoice"][..], &["charge", "invoice"]] {
        let (ledger, pool) = (Ledger::default(), MemoryPool::new());
        let build = async |handlers: Vec<Registration>| {
            let outbox = Outbox::builder(pool.clone()).handlers(handlers).build().await.unwrap();
            outbox.migrate().await.unwrap();
            outbox.publish_handlers().await.unwrap();
            outbox
        };
        build(vec![ledger.keeper("charge"), ledger.keeper("invoice")]).await;
        build(vec![ledger.keeper("take-payment").aliases(["charge"])]).await;
        let outbox = build(Vec::from_iter(last.iter().map(|id| ledger.keeper(id)))).await;
        let _running = outbox.start().await.unwrap();
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert!(outbox.admin().retire_handler("charge").await.unwrap(), "{last:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_alias_that_is_retired_during_a_start_leaves_exactly_the_new_id() {
    for slow in ["publish routes", "publish successor"] {
        let pool = MemoryPool::new();
        let old = Outbox::builder(pool.clone()).handlers(handlers![on_cancelled]).build().await.unwrap();
        old.migrate().await.unwrap();
        old.publish_handlers().await.unwrap();
        let new = Outbox::builder(pool.under(Arc::new(crate::performance::sharing::SlowCalls(slow))));
        let new = new.handlers(handlers![refund]).build().await.unwrap();
        let retire = async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            old.admin().retire_handler("cancelled").await
        };
        let (published, retired) = tokio::join!(new.publish_handlers(), retire);
        assert!(published.is_ok() && retired.unwrap());
        let store = crate::stage::store_of::<keylane::memory::Memory>(&pool, &Config::default());
        let listed = Vec::from_iter(store.routes().await.unwrap().into_iter().map(|route| route.handler));
        assert_eq!(listed, ["refund"], "{slow}");
    }
}
