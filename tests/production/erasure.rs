//! What an erasure must delete, and what it must leave alone.

use std::time::Duration;

use keylane::{
    HandlerError, Mode, RawEvent, ScheduleOptions,
    admin::{Filter, InstanceId, InstanceState, Status},
    partition::Partition,
};

use crate::{
    ledger::{Ledger, Step, placed, typed},
    recorder::{bounded, eventually},
    stage::{Stage, until_count, until_empty},
    target::{SqlTarget, SqliteTarget},
    user::User,
};

pub(crate) async fn erasures_evict_no_live_worker<T: User>(stage: &mut Stage<T>) {
    let (outbox, running) = stage.run([Ledger::default().keeper("mail")]).await;
    let (admin, instance) = (outbox.admin(), running.instance());
    let erase = async |first| {
        for number in first..first + 5 {
            admin.erase_key(&format!("customer-{number}"), false).await.unwrap();
        }
    };
    futures::future::join_all((0..60).step_by(5).map(erase)).await;
    let instances = admin.instances(10).await.unwrap();
    assert_eq!(
        Vec::from_iter(instances.iter().map(|it| (it.id, it.state))),
        [(instance, InstanceState::Active)]
    );
    running.shutdown().await;
}

pub(crate) async fn an_erasure_evicts_a_silent_owner<T: SqlTarget>(stage: &mut Stage<T>) {
    stage.config.cluster.stale_instance_timeout = Duration::from_secs(6);
    stage.config.database.call_timeout = Duration::from_secs(5);
    let id = InstanceId::generate();
    let join = "INSERT INTO {outbox}instance (instance_id, name, version, state) VALUES";
    let claim = format!("UPDATE {{outbox}}partition SET owner = '{id}', generation = 1");
    stage.execute(&format!("{join} ('{id}', 'frozen', '0.1.3', 'ACTIVE'); {claim}")).await;
    let admin = stage.outbox([]).await.admin();
    admin.erase_key("customer-7", false).await.unwrap();
    assert_eq!(admin.instances(1).await.unwrap()[0].state, InstanceState::Dead);
}

pub(crate) async fn a_handler_erases_any_key_but_its_own<T: User>(stage: &mut Stage<T>) {
    let mut keys = (0..10_000).map(|number| format!("erasure-{number}"));
    let neighbour = keys.find(|key| Partition::of(key) == Partition::of("customer-7")).unwrap();
    for mode in [Mode::Partitioned, Mode::Claimed] {
        stage.config.mode = mode;
        let (ledger, admin) = (Ledger::default(), stage.outbox([]).await.admin());
        let calls = ledger.clone();
        let eraser = typed("eraser", move |event, delivery| {
            let (calls, admin) = (calls.clone(), admin.clone());
            async move {
                calls.push(Step::Began, &event, &delivery);
                admin.erase_key("customer-7", false).await.map_err(HandlerError::permanent)?;
                calls.push(Step::Done, &event, &delivery);
                Ok(())
            }
        });
        let (outbox, running) = stage.run([eraser]).await;
        stage.schedule(&outbox, &[placed("customer-7", 1)]).await;
        let admin = outbox.admin();
        let refused = eventually("the refusal", async || {
            assert_ne!(admin.counts().await.unwrap().records, [], "the handler has lost its record");
            admin.failed(&Filter::all(), 0, 1).await.unwrap().pop()?.last_error
        });
        let refused = refused.await;
        assert!(refused.contains("under another key") && !refused.contains("customer-7"), "{refused}");

        stage.schedule(&outbox, &[placed(&neighbour, 1)]).await;
        until_empty(&outbox).await;
        assert_eq!((ledger.steps(Step::Began).len(), ledger.done_of(&neighbour)), (2, vec![1]));
        running.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erased_payloads_are_not_in_the_sqlite_files() {
    let stage = Stage::<SqliteTarget>::open().await.unwrap();
    let failing = Ledger::default().handler("mail", |event, _| match event.number {
        0 => Ok(()),
        _ => Err(HandlerError::permanent("declined")),
    });
    let (outbox, running) = stage.run([failing]).await;
    // As the runbook says: a page split by an insert leaves copies that no later deletion can reach.
    let options = (*stage.pool.connect_options()).clone().pragma("secure_delete", "ON");
    let producer = sqlx::SqlitePool::connect_lazy_with(options);
    for (number, length) in (0..).zip([2_000, 1, 20, 2_000]) {
        for (key, word) in [("erased", "hunter2 "), ("kept", "teapot ")] {
            let payload = format!(r#"{{"key":"{key}","number":{number},"note":"{}"}}"#, word.repeat(length));
            let event = RawEvent::new("order.placed", key, payload);
            let mut tx = producer.begin().await.unwrap();
            outbox.schedule_raw(&mut tx, event, ScheduleOptions::new()).await.unwrap();
            tx.commit().await.unwrap();
        }
    }
    until_count(&outbox, Status::Held, 4).await;
    running.shutdown().await;
    assert_eq!(bounded("the erasure", outbox.admin().erase_key("erased", false)).await.unwrap().records, 3);
    let path = stage.pool.connect_options().get_filename().display().to_string();
    let files =
        ["", "-wal"].map(|suffix| std::fs::read(format!("{path}{suffix}")).unwrap_or_default()).concat();
    let files = String::from_utf8_lossy(&files);
    assert_eq!((files.matches("hunter2").count(), files.contains("teapot")), (0, true));
    stage.erase().await;
}
