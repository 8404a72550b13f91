//! The hook around calls, inherited headers, and the outbox as a handler's state.

use std::sync::Arc;

use keylane::{
    Delivery, Failure, HandlerCall, HandlerError, Outbox, Record, RecordTypes, Registration, ScheduleOptions,
    State,
    admin::Status,
    database::Database,
    handler::{BatchResults, BoxFuture, Context, GenericBatchHandler, TransactionalCall},
    handlers,
    inner::Tables,
    memory::{Memory, MemoryPool},
    outbox_fallback_handler, outbox_handler, testing,
};

use crate::{
    ledger::{Cancelled, Placed, placed},
    recorder::Log,
    stage::{Stage, until_empty},
    user::User,
};

tokio::task_local!(static TENANT: String);

type Seen = Arc<Log<String>>;

fn of_tenant(tenant: &str) -> ScheduleOptions {
    ScheduleOptions::new().header("tenant", tenant).header("other", "not inherited")
}

async fn on_connection<T: User>(mut call: HandlerCall<'_, T::Db>) -> Result<(), HandlerError> {
    let (State(tables), tenant) = (call.state::<Tables>()?, call.header("tenant").unwrap_or("none"));
    if let Some(conn) = call.connection() {
        T::write_effect(conn, &tables, tenant).await;
    }
    TENANT.scope(tenant.to_owned(), call.run()).await
}

/// Schedules a follow-up event, and fails its first attempt.
struct FollowUp;

impl<DB: Database> TransactionalCall<DB> for FollowUp {
    fn call<'a>(
        &'a self,
        context: Context<'a>,
        tx: &'a mut DB::Connection,
    ) -> BoxFuture<'a, Result<(), HandlerError>> {
        Box::pin(async move {
            let State(outbox) = context.state::<Outbox<DB>>()?;
            outbox.schedule(tx, &Cancelled { key: TENANT.get() }).await?;
            if context.delivery().attempt == 1 { Err(HandlerError::new("busy")) } else { Ok(()) }
        })
    }
}

#[outbox_handler(id = "second")]
async fn second(event: Cancelled, delivery: &Delivery, State(seen): State<Seen>) -> Result<(), HandlerError> {
    seen.push(format!("{} {:?}", event.key, delivery.headers));
    Ok(())
}

pub(crate) async fn a_hook_shares_the_transaction_and_the_tenant_is_passed_on<T: User>(stage: &Stage<T>) {
    T::make_effects(&stage.pool, &stage.tables).await;
    let seen = Seen::default();
    let first = Registration::transactional_call::<T::Db>("first", RecordTypes::event::<Placed>(), FollowUp);
    let builder = stage.builder().await.state(stage.tables.clone()).state(Arc::clone(&seen));
    let builder = builder.handler(first).handlers(handlers![second]).around(on_connection::<T>);
    // The workers alone keep the outbox alive.
    let running = builder.inherit_headers(["tenant"]).build().await.unwrap().start().await.unwrap();
    let producer = stage.outbox([]).await;
    let event = placed("a", 1);
    producer
        .transaction(async |tx| producer.schedule_with(tx, &event, of_tenant("acme")).await)
        .await
        .unwrap();
    seen.until("the follow-up", |all| all.first().cloned()).await;
    until_empty(&producer).await;
    running.shutdown().await;
    assert_eq!(seen.all(), [r#"acme {"tenant": "acme"}"#]);
    assert_eq!(
        T::effects(&stage.pool, &stage.tables).await,
        ["acme"],
        "the failed attempt's write is rolled back"
    );
}

async fn note_calls(call: HandlerCall<'_, Memory>) -> Result<(), HandlerError> {
    let State(seen) = call.state::<Seen>()?;
    let kind = if call.failure().is_some() { "fallback" } else { "handler" };
    seen.push(format!("{kind} of {} for {:?}", call.deliveries().len(), call.header("tenant")));
    call.run().await.map_err(|error| error.context("hook"))
}

struct SecondFails;

impl GenericBatchHandler for SecondFails {
    async fn handle(&self, records: &[&Record]) -> BatchResults {
        let result = |record: &&Record| match &*record.delivery.key {
            "b" => Err(HandlerError::permanent("declined")),
            _ => Ok(()),
        };
        records.iter().map(result).collect()
    }
}

#[outbox_fallback_handler(default)]
async fn give_up(record: &Record, failure: &Failure, State(seen): State<Seen>) -> Result<(), HandlerError> {
    seen.push(format!("{}: {}", record.delivery.key, failure.text()));
    Ok(())
}

async fn schedule_for(outbox: &Outbox<Memory>, tenants: [(&str, &str); 3]) {
    outbox.migrate().await.unwrap();
    for (key, tenant) in tenants {
        let event = placed(key, 1);
        outbox
            .transaction(async |tx| outbox.schedule_with(tx, &event, of_tenant(tenant)).await)
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn a_hook_wraps_batches_and_fallbacks_and_each_record_keeps_its_result() {
    let (seen, batch) =
        (Seen::default(), Registration::generic_batch("all", RecordTypes::all(), 10, SecondFails));
    let builder = Outbox::builder(MemoryPool::new()).state(Arc::clone(&seen)).around(note_calls);
    let outbox = builder.handler(batch).handlers(handlers![give_up]).build().await.unwrap();
    schedule_for(&outbox, [("a", "acme"), ("b", "zeta"), ("c", "acme")]).await;
    assert!(testing::run_until_idle(&outbox).await.unwrap().records.is_empty());
    assert_eq!(
        seen.all(),
        ["handler of 3 for None", r#"fallback of 1 for Some("zeta")"#, "b: hook: declined"]
    );
}

#[outbox_handler(id = "first")]
async fn moves(event: Placed, State(outbox): State<Outbox<Memory>>) -> Result<(), HandlerError> {
    let options = if event.key == "moved" {
        ScheduleOptions::new().header("tenant", "new")
    } else {
        ScheduleOptions::new()
    };
    outbox
        .transaction(async |tx| outbox.schedule_with(tx, &Cancelled { key: event.key }, options).await)
        .await?;
    Ok(())
}

#[tokio::test]
async fn a_hook_can_reject_a_call_and_options_replace_inherited_headers() {
    async fn known_only(call: HandlerCall<'_, Memory>) -> Result<(), HandlerError> {
        if call.header("tenant") == Some("gone") {
            Err(HandlerError::permanent("no such tenant"))
        } else {
            call.run().await
        }
    }
    let seen = Seen::default();
    let builder = Outbox::builder(MemoryPool::new()).state(Arc::clone(&seen)).around(known_only);
    let outbox =
        builder.inherit_headers(["tenant"]).handlers(handlers![moves, second]).build().await.unwrap();
    schedule_for(&outbox, [("kept", "acme"), ("moved", "acme"), ("rejected", "gone")]).await;
    assert_eq!(testing::run_until_idle(&outbox).await.unwrap().of(Status::Failed), 1);
    let mut seen = seen.all();
    seen.sort();
    assert_eq!(seen, [r#"kept {"tenant": "acme"}"#, r#"moved {"tenant": "new"}"#]);
}

#[tokio::test]
async fn the_outbox_as_state_is_no_cycle() {
    let seen = Seen::default();
    let builder = Outbox::builder(MemoryPool::new()).state(Arc::clone(&seen));
    let outbox = builder.handlers(handlers![moves, second]).build().await.unwrap();
    schedule_for(&outbox, [("a", "acme"), ("b", "acme"), ("c", "acme")]).await;
    testing::run_until_idle(&outbox).await.unwrap();
    assert_eq!(seen.all().len(), 3);
    drop(outbox);
    crate::recorder::eventually("the drop of the states", async || {
        (Arc::strong_count(&seen) == 1).then_some(())
    })
    .await;
}
