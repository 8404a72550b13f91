//! Several calls of a single-record handler in one transaction.

use std::{marker::PhantomData, sync::Arc, time::Duration};

use keylane::{
    HandlerCall, HandlerError, Outbox, RawEvent, RecordTypes, Registration, ScheduleOptions, Signal, State,
    admin::Status,
    handler::{BoxFuture, Context, Declare, Rate, TransactionalCall},
    inner::Tables,
    memory::{Memory, MemoryConnection, MemoryPool},
    outbox_handler,
};

use crate::{
    ledger::{Ledger, Placed, dealt, placed},
    recorder::{Log, eventually},
    stage::{Stage, until_count, until_empty},
    target::Connection,
    user::User,
};

tokio::task_local!(static TENANT: String);

/// The effect and the attempt of each call.
type Calls = Arc<Log<(String, u32)>>;

const FAILING: &str = "key-4/3";

async fn with_tenant<T: User>(call: HandlerCall<'_, T::Db>) -> Result<(), HandlerError> {
    TENANT.scope(call.header("tenant").unwrap_or("none").to_owned(), call.run()).await
}

/// Names its effect after the tenant that the hook has set.
struct Book<T>(PhantomData<fn() -> T>);

impl<T: User> TransactionalCall<T::Db> for Book<T> {
    fn call<'a>(
        &'a self,
        context: Context<'a>,
        tx: &'a mut Connection<T>,
    ) -> BoxFuture<'a, Result<(), HandlerError>> {
        Box::pin(async move {
            let (State(tables), State(calls)) = (context.state::<Tables>()?, context.state::<Calls>()?);
            let (event, attempt) = (context.event::<Placed>()?, context.delivery().attempt);
            let effect = format!("{}/{}", TENANT.get(), event.number);
            calls.push((effect.clone(), attempt));
            T::write_effect(tx, &tables, &effect).await;
            if effect == FAILING && attempt == 1 { Err(HandlerError::new("busy")) } else { Ok(()) }
        })
    }
}

pub(crate) async fn calls_share_a_transaction_but_not_their_hook_or_their_failure<T: User>(stage: &Stage<T>) {
    T::make_effects(&stage.pool, &stage.tables).await;
    let (calls, events) = (Calls::default(), dealt(6, 6));
    let books =
        Registration::transactional_call("books", RecordTypes::event::<Placed>(), Book::<T>(PhantomData));
    let builder = stage.builder().await.state(stage.tables.clone()).state(Arc::clone(&calls));
    let outbox =
        builder.handler(books.shared_transaction(50)).around(with_tenant::<T>).build().await.unwrap();
    let mut work = T::begin(&stage.pool).await;
    for event in &events {
        outbox
            .schedule_with(&mut work, event, ScheduleOptions::new().header("tenant", &event.key))
            .await
            .unwrap();
    }
    T::commit(work).await;
    let running = outbox.start().await.unwrap();
    until_empty(&outbox).await;
    running.shutdown().await;

    assert_once_and_in_order(stage, &events, &calls).await;
    let calls = calls.all();
    let rolled_back = calls.iter().filter(|(effect, _)| *effect == calls[0].0).count();
    assert!(calls[0].0 != FAILING && rolled_back > 1, "the first call shared no transaction: {calls:?}");
}

/// The keys pass from one member of the group to the other and back, and the failure is the second member's.
pub(crate) async fn a_group_that_shares_transactions_keeps_its_order_across_a_pause<T: User>(
    stage: &Stage<T>,
) {
    T::make_effects(&stage.pool, &stage.tables).await;
    let (calls, events, ledger) = (Calls::default(), dealt(6, 6), Ledger::default());
    let members = ["orders", "refunds"].map(|id| {
        let member = Registration::transactional_call(id, RecordTypes::types([id]), Book::<T>(PhantomData));
        member.shared_transaction(50).group("books")
    });
    let builder = stage.builder().await.state(stage.tables.clone()).state(Arc::clone(&calls));
    let builder = builder.handlers(members).handler(ledger.keeper("independent"));
    let outbox = builder.around(with_tenant::<T>).build().await.unwrap();
    outbox.publish_handlers().await.unwrap();
    assert!(outbox.admin().pause_handler("refunds").await.unwrap());
    let mut work = T::begin(&stage.pool).await;
    for event in &events {
        let member = if (3..=4).contains(&event.number) { "refunds" } else { "orders" };
        let raw = RawEvent::new(member, event.key.as_str(), serde_json::to_vec(event).unwrap());
        outbox
            .schedule_raw(&mut work, raw, ScheduleOptions::new().header("tenant", &event.key))
            .await
            .unwrap();
    }
    T::commit(work).await;
    let running = outbox.start().await.unwrap();
    stage.schedule(&outbox, &dealt(6, 1)).await;
    ledger.until_done(6).await;
    assert_eq!(calls.all(), []);
    assert!(outbox.admin().resume_handler("refunds").await.unwrap());
    until_empty(&outbox).await;
    running.shutdown().await;
    assert_once_and_in_order(stage, &events, &calls).await;
}

/// Each key has a reminder in the middle that is not due, and one at the end that falls due during the deploy.
pub(crate) async fn a_rolling_deploy_turns_sharing_on_beside_delayed_records<T: User>(stage: &Stage<T>) {
    const KEYS: u32 = 20;
    T::make_effects(&stage.pool, &stage.tables).await;
    let (calls, events) = (Calls::default(), dealt(KEYS, 7));
    let books =
        || Registration::transactional_call("books", RecordTypes::event::<Placed>(), Book::<T>(PhantomData));
    let replica = async |books| {
        let builder = stage.builder().await.state(stage.tables.clone()).state(Arc::clone(&calls));
        builder.handler(books).around(with_tenant::<T>).build().await.unwrap()
    };
    let (old, new) = (replica(books()).await, replica(books().shared_transaction(50)).await);
    let schedule = async |numbers: &[u32]| {
        let mut work = T::begin(&stage.pool).await;
        for (number, key) in numbers.iter().flat_map(|number| (1..=KEYS).map(move |key| (*number, key))) {
            let event = placed(&format!("key-{key}"), number);
            let options = ScheduleOptions::new().header("tenant", &event.key);
            let options = match number {
                0 => options.after(Duration::from_secs(3600)),
                7 => options.after(Duration::from_millis(200)),
                _ => options,
            };
            old.schedule_with(&mut work, &event, options).await.unwrap();
        }
        T::commit(work).await;
    };

    schedule(&[1, 2, 0, 3]).await;
    let leaving = old.start().await.unwrap();
    calls.until("a call", |calls| calls.first().map(drop)).await;
    let joining = new.start().await.unwrap();
    schedule(&[4, 5, 6, 7]).await;
    leaving.shutdown().await;
    let all_done =
        async || (T::effects(&stage.pool, &stage.tables).await.len() >= events.len()).then_some(());
    eventually("all effects", all_done).await;
    until_count(&new, Status::Delayed, KEYS.into()).await;
    joining.shutdown().await;
    assert_once_and_in_order(stage, &events, &calls).await;
}

/// Also asserts that the failure was charged to its own record alone.
async fn assert_once_and_in_order<T: User>(stage: &Stage<T>, events: &[Placed], calls: &Calls) {
    let mut once = Vec::from_iter(events.iter().map(|event| format!("{}/{}", event.key, event.number)));
    once.sort();
    assert_eq!(T::effects(&stage.pool, &stage.tables).await, once);
    let calls = calls.all();
    assert_eq!(Vec::from_iter(calls.iter().filter(|(_, attempt)| *attempt > 1)), [&(FAILING.to_owned(), 2)]);
    let retries =
        stage.signals.all().into_iter().filter(|signal| matches!(signal, Signal::RetryScheduled { .. }));
    assert_eq!(retries.count(), 1);
    let last = |effect: &str| calls.iter().rposition(|(called, _)| called == effect);
    assert!(
        once.windows(2).all(|pair| pair[1].ends_with("/1") || last(&pair[0]) < last(&pair[1])),
        "{calls:?}"
    );
}

#[outbox_handler(id = "shared", transactional, shared_transaction = 100)]
async fn shared(_: Placed, _: &mut MemoryConnection) -> Result<(), HandlerError> {
    Ok(())
}

#[outbox_handler(id = "batch", transactional, batch = 10)]
async fn batch(_: Vec<Placed>, _: &mut MemoryConnection) -> Result<(), HandlerError> {
    Ok(())
}

#[outbox_handler(id = "plain")]
async fn plain(_: Placed) -> Result<(), HandlerError> {
    Ok(())
}

#[tokio::test]
async fn a_handler_that_cannot_share_transactions_is_rejected() {
    let build = |handler| Outbox::<Memory>::builder(MemoryPool::new()).handler(handler).build();
    build(shared::declare()).await.unwrap();
    for (handler, expected) in [
        (shared::declare().shared_transaction(0), "is 0, but must be from 1 to 1000"),
        (shared::declare().shared_transaction(1001), "is 1001, but must be from 1 to 1000"),
        (shared::declare().rate(Rate::per_second(5)), "is 100, but the handler has a rate"),
        (batch::declare().shared_transaction(5), "a batch already shares its transaction"),
        (plain::declare().shared_transaction(5), "the handler is not transactional"),
    ] {
        let error = build(handler).await.err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
