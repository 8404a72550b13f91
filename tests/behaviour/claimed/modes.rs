//! What claimed mode refuses: running beside the other mode, and options that need an order.

use std::time::Duration;

use keylane::{BuildError, OnFailure, ScheduleOptions, SchemaError, StartError};

use crate::{
    claimed::unordered::{config, outbox_with, run},
    ledger::{Ledger, placed},
    stage::Stage,
    user::User,
};

pub(crate) async fn the_modes_do_not_meet<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let (partitioned, running) = stage.run([ledger.keeper("bookkeeper")]).await;
    let claimed = outbox_with(stage, config(stage), [ledger.keeper("bookkeeper")]).await;
    let is_refused = |error: Option<StartError>, found, wanted| match error {
        Some(StartError::Schema(SchemaError::Mode { found: f, wanted: w })) => {
            assert_eq!((f, w), (found, wanted))
        }
        other => panic!("{other:?}"),
    };
    is_refused(claimed.start().await.err(), "partitioned", "claimed");
    running.shutdown().await;
    let running = claimed.start().await.unwrap();
    is_refused(partitioned.start().await.err(), "claimed", "partitioned");
    running.shutdown().await;
}

pub(crate) async fn what_needs_an_order_is_refused<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    for handler in [
        ledger.keeper("bookkeeper").stop_on_first_failure(true),
        ledger.keeper("bookkeeper").on_failure(OnFailure::Block),
    ] {
        let built = stage.builder().await.config(config(stage)).handlers([handler]).build().await;
        let Err(BuildError::Handlers { problems }) = built else { panic!("it has an order") };
        assert!(problems[0].to_string().contains("mode is claimed"), "{problems:?}");
    }
    let mut strict = config(stage);
    strict.delivery.claim_lease = Duration::from_secs(1);
    strict.delivery.on_failure = Some(OnFailure::Block);
    strict.schedule.order = keylane::OrderLevel::Strict;
    let problems = strict.validate().unwrap_err().problems;
    assert_eq!(problems.len(), 3, "{problems:?}");
    let delayed = ScheduleOptions::new().after(Duration::from_millis(200));
    let (outbox, running) = run(stage, [ledger.keeper("bookkeeper")]).await;
    outbox
        .transaction(async |tx| outbox.schedule_with(tx, &placed("order-1", 1), delayed).await)
        .await
        .unwrap();
    ledger.until_done(1).await;
    running.shutdown().await;
}
