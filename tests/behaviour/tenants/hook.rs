//! The hook that restores the tenant, as the page prints it.

include!("printed/hook.txt");

use std::sync::{Arc, Mutex};

use keylane::{ScheduleOptions, admin::Status, testing::run_until_idle};

use crate::{
    ledger::{Ledger, placed},
    stage::Stage,
    target::PostgresTarget,
};

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn only_named_handlers_run_without_a_tenant() {
    let stage = Stage::<PostgresTarget>::open().await.unwrap();
    let calls = Arc::new(Mutex::new(Vec::new()));
    let handler = |id: &'static str| {
        let calls = Arc::clone(&calls);
        Ledger::default().handler(id, move |event, _| {
            let tenant = TENANT.try_with(String::clone).unwrap_or_default();
            calls.lock().unwrap().push(format!("{id} {} as {tenant:?}", event.key));
            Ok(())
        })
    };
    let outbox = builder(stage.pool.clone()).config(stage.config.clone());
    let outbox = outbox
        .handler(handler("mailer"))
        .handler(handler("usage-report").independent())
        .build()
        .await
        .unwrap();
    let work = outbox.transaction(async |tx| {
        outbox.schedule_with(tx, &placed("a", 1), ScheduleOptions::new().header("tenant", "acme")).await?;
        outbox.schedule(tx, &placed("b", 1)).await
    });
    work.await.unwrap();
    run_until_idle(&outbox).await.unwrap();
    let mut calls = calls.lock().unwrap().clone();
    calls.sort();
    assert_eq!(calls, [r#"mailer a as "acme""#, r#"usage-report a as """#, r#"usage-report b as """#]);
    assert_eq!(outbox.admin().counts().await.unwrap().of(Status::Failed), 1);
    assert!(include_str!("../../../docs/tenants.md").contains(include_str!("printed/hook.txt")));
    stage.erase().await;
}
