//! Id allocation on clusters of the MySQL family.

use keylane::{Outbox, Signal, inner::Tables};
use keylane_testkit::outbox::{
    ledger::{Ledger, placed},
    recorder::{Recorder, eventually},
    stage::quick_config,
};
use sqlx::{AssertSqlSafe, Executor, MySql, MySqlPool};

use crate::{unique_prefix, url_of};

fn pool(cluster: &str) -> MySqlPool {
    MySqlPool::connect_lazy(&url_of(cluster)).unwrap()
}

async fn outbox(cluster: &str, prefix: &str, signals: &Recorder) -> Outbox<MySql> {
    let builder = Outbox::builder(pool(cluster)).config(quick_config(&Tables::new(None, prefix).unwrap()));
    builder.handler(Ledger::default().keeper("books")).observer(signals.clone()).build().await.unwrap()
}

/// After `change`, running workers report a problem whose repair works, and new ones do not start.
pub(crate) async fn is_detected(cluster: &str, change: &'static str, remedy: &str) {
    let (prefix, signals, admin) = (unique_prefix(), Recorder::default(), pool(cluster));
    let new = async || outbox(cluster, &prefix, &signals).await;
    new().await.migrate().await.unwrap();
    let running = new().await.start().await.unwrap();
    admin.execute(change).await.unwrap();
    let problem = signals.first("the alert", |signal| match signal {
        Signal::Misconfigured { problem } if problem.contains(remedy) => Some(problem.clone()),
        _ => None,
    });
    let repair = problem.await.split('`').nth(1).unwrap().to_owned();
    let error = new().await.start().await.expect_err("a rejected start").to_string();
    running.shutdown().await;
    admin.execute(sqlx::raw_sql(AssertSqlSafe(repair))).await.unwrap();
    assert!(error.contains(remedy), "{error}");
    eventually("a passing check", async || new().await.check().await.ok()).await;
}

pub(crate) async fn ids_rise_across_connections(cluster: &str) {
    let (prefix, signals) = (unique_prefix(), Recorder::default());
    let new = async || outbox(cluster, &prefix, &signals).await;
    new().await.migrate().await.unwrap();
    let producers = [new().await, new().await, new().await];
    let mut keys = Vec::new();
    // A server may reserve ids for a large insert, and hand the remainder to the same session later.
    for (producer, size) in producers.iter().cycle().zip([1, 50, 1, 7].repeat(30)) {
        let events = Vec::from_iter((keys.len()..).take(size).map(|number| placed(&number.to_string(), 1)));
        producer.transaction(async |tx| producer.schedule_all(tx, &events).await).await.unwrap();
        keys.extend(events.into_iter().map(|event| event.key.into_bytes()));
    }
    let select = AssertSqlSafe(format!("SELECT record_key FROM {prefix}record ORDER BY id"));
    let stored: Vec<Vec<u8>> = sqlx::query_scalar(select).fetch_all(&pool(cluster)).await.unwrap();
    assert_eq!(stored, keys);
}
