//! The manual's hook for tenants, beside a sink whose batches mix them.

include!("../../../../tests/behaviour/tenants/printed/hook.txt");

use keylane::{Config, RawEvent, ScheduleError, admin::Status, testing::run_until_idle};
use keylane_message::Route;
use keylane_sink_tests::{Destination, TIMEOUT, handler, kafka::Topic, shared, variable};

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_batch_of_several_tenants_reaches_kafka() {
    let (_lock, to) = (shared(Topic::SERVER).await, Topic::create().await);
    let pool = sqlx::PgPool::connect(&variable("KEYLANE_TEST_POSTGRES_URL")).await.unwrap();
    let schema = format!("tenants_{}", uuid::Uuid::now_v7().simple());
    let execute = async |sql: String| sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&pool).await.unwrap();
    execute(format!("CREATE SCHEMA {schema}")).await;
    let mut config = Config::default();
    config.schema = Some(schema.clone());
    let sink = handler(Topic::sink(TIMEOUT), [Route::to(to.target())]);
    let outbox = builder(pool.clone()).config(config).handler(sink).build().await.unwrap();
    outbox.migrate().await.unwrap();
    for number in 0..20 {
        let event = RawEvent::new("order.placed", format!("order-{number}"), "0");
        let work = outbox.transaction(async |tx| {
            outbox.schedule_raw(tx, event, Default::default()).await?;
            Ok::<_, ScheduleError>(())
        });
        TENANT.scope(format!("tenant-{}", number % 2), work).await.unwrap();
    }
    run_until_idle(&outbox).await.unwrap();
    let failed = outbox.admin().counts().await.unwrap().of(Status::Failed);
    execute(format!("DROP SCHEMA {schema} CASCADE")).await;
    assert_eq!(failed, 0);
    let messages = to.read().await;
    assert_eq!(messages.len(), 20);
    assert_eq!(messages.iter().filter(|message| message.headers["tenant"] == "tenant-1").count(), 10);
}
