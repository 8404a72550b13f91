//! A row that an operator's open transaction has locked, or whose outcome is refused, delays only its own key.

use std::time::Duration;

use keylane::{
    Completed, Delivery, HandlerError, Mode, Outbox, Registration, RetryPolicy, Signal, TransactionalHandler,
    admin::{Admin, Repair, Repairable, Status, TroubleCause},
    database::Database,
    inner::Tables,
};
use tokio::{sync::watch, time::sleep};

use crate::{
    health::until_health,
    ledger::{Ledger, Placed, Step, dealt, placed, run_of, typed},
    recorder::eventually,
    stage::{Stage, until_count, until_empty},
    target::{Connection, SqlTarget},
    user::{User, qualifier},
};

const UPDATE: &str = "UPDATE {outbox}record SET last_error = 'edited' WHERE id = {id}";
const DELETE: &str = "DELETE FROM {outbox}record WHERE id = {id}";

/// Runs a statement for each record that meets the condition, and leaves the transaction open.
async fn lock<T: User + SqlTarget>(stage: &Stage<T>, statement: &str, condition: &str) -> T::Work {
    let (mut tx, outbox) = (T::begin(&stage.pool).await, qualifier(&stage.tables));
    let ids = T::numbers(&mut tx, format!("SELECT id FROM {outbox}record WHERE {condition}")).await.unwrap();
    let statements =
        ids.iter().map(|id| statement.replace("{outbox}", &outbox).replace("{id}", &id.to_string()));
    assert!(T::execute(&mut tx, Vec::from_iter(statements).join("; ")).await.unwrap() > 0);
    tx
}

/// Schedules records of a new key, and waits until their outcomes are stored.
async fn another_key_is_settled<T: User + SqlTarget>(stage: &Stage<T>, outbox: &Outbox<T::Db>, key: &str) {
    stage.schedule(outbox, &run_of(key, 3)).await;
    until_gone(stage, key).await;
}

async fn until_gone<T: SqlTarget>(stage: &Stage<T>, key: &str) {
    let count = format!("SELECT count(*) FROM {}record WHERE record_key = '{key}'", qualifier(&stage.tables));
    let mut conn = T::connection(&stage.pool).await;
    eventually(key, async || (T::number(&mut conn, count.clone()).await == 0).then_some(())).await;
}

/// A handler whose calls for keys that begin with `gated` wait until the gate is open.
fn gated(ledger: &Ledger, gate: &watch::Sender<bool>) -> Registration {
    let (ledger, gate) = (ledger.clone(), gate.subscribe());
    typed("books", move |event, delivery| {
        let (ledger, mut gate) = (ledger.clone(), gate.clone());
        async move {
            ledger.push(Step::Began, &event, &delivery);
            gate.wait_for(|is_open| *is_open || !event.key.starts_with("gated")).await.unwrap();
            ledger.push(Step::Done, &event, &delivery);
            Ok(())
        }
    })
}

pub(crate) async fn the_replay_behind_a_refused_outcome_is_a_suffix<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    let id = if T::Db::NAME == "SQLite" { "INTEGER" } else { "BIGINT" };
    stage
        .execute(&format!(
            "CREATE TABLE {{outbox}}pin (id {id}, FOREIGN KEY (id) REFERENCES {{outbox}}record (id))"
        ))
        .await;
    let ledger = Ledger::default();
    let outbox = stage.outbox([ledger.keeper("books")]).await;
    stage.schedule(&outbox, &run_of("pinned", 5)).await;
    stage.execute("INSERT INTO {outbox}pin SELECT min(id) FROM {outbox}record").await;
    let running = outbox.start().await.unwrap();
    until_health(&running, "has refused outcomes").await;
    another_key_is_settled(stage, &outbox, "free").await;
    assert!(running.shutdown().await.graceful);
    stage.execute("DROP TABLE {outbox}pin").await;
    let running = outbox.start().await.unwrap();
    until_empty(&outbox).await;
    running.shutdown().await;
    assert!(ledger.done_of("pinned").ends_with(&[1, 2, 3, 4, 5]), "{:?}", ledger.done_of("pinned"));
    assert_eq!(ledger.done_of("free"), [1, 2, 3]);
}

pub(crate) async fn other_keys_pass_200_locked_rows_across_a_restart<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    stage.config.database.call_timeout = Duration::from_secs(4);
    stage.config.cluster.graceful_shutdown_timeout = Duration::from_secs(60);
    // The locked keys alone would fill the memory.
    (stage.config.delivery.max_in_flight, stage.config.delivery.batch_size) = (500, 100);
    let ledger = Ledger::default();
    let outbox = stage.outbox([ledger.keeper("books")]).await;
    let events = dealt(200, 5);
    stage.schedule(&outbox, &events[..400]).await;
    let tx = lock(stage, DELETE, "id <= 200").await;
    let running = outbox.start().await.unwrap();
    another_key_is_settled(stage, &outbox, "first").await;
    let is_named = async || outbox.admin().overview().await.unwrap().troubled.pop();
    let worker = eventually("the lock to be reported", is_named).await;
    assert!(worker.to_string().contains("locked by another transaction"), "{worker}");
    assert!(running.shutdown().await.graceful);

    let running = outbox.start().await.unwrap();
    until_health(&running, "locked rows").await;
    stage.schedule(&outbox, &events[400..]).await;
    another_key_is_settled(stage, &outbox, "second").await;
    T::rollback(tx).await;
    until_empty(&outbox).await;
    until_health(&running, "healthy").await;
    running.shutdown().await;
    assert_eq!([ledger.done_of("first"), ledger.done_of("second")], [[1, 2, 3]; 2]);
    assert!(ledger.done_of("key-1").ends_with(&[1, 2, 3, 4, 5]), "{:?}", ledger.done_of("key-1"));
}

pub(crate) async fn a_brief_lock_repeats_and_reports_nothing_in_a_shutdown<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    stage.config.cluster.graceful_shutdown_timeout = Duration::from_secs(60);
    for mode in [Mode::Partitioned, Mode::Claimed] {
        stage.config.mode = mode;
        let (ledger, gate) = (Ledger::default(), watch::Sender::new(false));
        let (outbox, running) = stage.run([gated(&ledger, &gate)]).await;
        stage.schedule(&outbox, &[placed("gated", 1)]).await;
        ledger.until(Step::Began, None, 1).await;
        let tx = lock(stage, UPDATE, "1 = 1").await;
        gate.send_replace(true);
        let unlock = async {
            sleep(Duration::from_millis(2_500)).await;
            T::commit(tx).await;
        };
        assert!(tokio::join!(running.shutdown(), unlock).0.graceful);
        assert!(outbox.admin().counts().await.unwrap().records.is_empty(), "{mode:?}");
    }
    assert_eq!(stage.signals.count(|signal| matches!(signal, Signal::StoreFailed { .. })), 0);
}

pub(crate) async fn a_locked_lane_or_held_record_delays_only_its_key<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    let lane = "UPDATE {outbox}lane SET held = held + 1 WHERE record_id = {id}";
    for (statement, condition) in [(UPDATE, "status = 3"), (lane, "status = 4")] {
        let (ledger, gate) = (Ledger::default(), watch::Sender::new(true));
        let outbox = retrying(stage, &run_of("retried", 3)).await;
        let tx = lock(stage, statement, condition).await;
        let (_, running) = stage.run([gated(&ledger, &gate)]).await;
        ledger.until_done(1).await;
        another_key_is_settled(stage, &outbox, "free").await;
        T::rollback(tx).await;
        until_empty(&outbox).await;
        running.shutdown().await;
        assert_eq!(ledger.assert_in_order(), 6);
    }
}

/// Leaves the first record of each key due for a retry, and the others held behind it.
async fn retrying<T: User + SqlTarget>(stage: &Stage<T>, events: &[Placed]) -> Outbox<T::Db> {
    let failing = Ledger::default().handler("books", |_, _| Err(HandlerError::new("busy")));
    let (outbox, running) =
        stage.run([failing.retry(RetryPolicy::fixed(Duration::from_millis(200)).max_retries(1_000))]).await;
    stage.schedule(&outbox, events).await;
    until_count(&outbox, Status::Held, events.iter().filter(|event| event.number > 1).count() as u64).await;
    running.shutdown().await;
    outbox
}

pub(crate) async fn a_locked_claim_does_not_stop_the_renewal_of_others<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    const LEASE: Duration = Duration::from_secs(12);
    stage.config.mode = Mode::Claimed;
    (stage.config.database.call_timeout, stage.config.delivery.claim_lease) = (LEASE / 3, LEASE);
    let (ledger, gate) = (Ledger::default(), watch::Sender::new(false));
    let (outbox, running) = stage.run([gated(&ledger, &gate)]).await;
    stage.schedule(&outbox, &[placed("gated-locked", 1), placed("gated-free", 1)]).await;
    ledger.until(Step::Began, None, 2).await;
    let tx = lock(stage, UPDATE, "record_key = 'gated-locked'").await;
    let waiting = gate.receiver_count();
    sleep(LEASE).await;
    eventually("the cancellation of the expired call", async || {
        (gate.receiver_count() == waiting - 1).then_some(())
    })
    .await;
    assert_eq!(stage.signals.count(|signal| matches!(signal, Signal::LeaseLapsed)), 0);
    gate.send_replace(true);
    until_gone(stage, "gated-free").await;
    another_key_is_settled(stage, &outbox, "free").await;
    assert_eq!(ledger.steps(Step::Began).len(), 5);
    T::commit(tx).await;
    until_empty(&outbox).await;
    assert!(running.shutdown().await.graceful);
}

pub(crate) async fn claims_pass_over_many_locked_rows<T: User + SqlTarget>(stage: &mut Stage<T>) {
    (stage.config.mode, stage.config.delivery.batch_size) = (Mode::Claimed, 8);
    let outbox = stage.outbox([Ledger::default().keeper("books")]).await;
    stage.schedule(&outbox, &dealt(200, 1)).await;
    let tx = lock(stage, DELETE, "1 = 1").await;
    let running = outbox.start().await.unwrap();
    for key in ["first", "second", "third"] {
        another_key_is_settled(stage, &outbox, key).await;
    }
    T::commit(tx).await;
    running.shutdown().await;
}

pub(crate) async fn a_pause_beside_a_locked_backlog_does_not_starve_its_partition<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    stage.config.database.call_timeout = Duration::from_secs(4);
    (stage.config.delivery.max_in_flight, stage.config.delivery.batch_size) = (200, 50);
    let outbox = stage.outbox([Ledger::default().keeper("books")]).await;
    stage.schedule(&outbox, &run_of("locked", 600)).await;
    let tx = lock(stage, UPDATE, "id = 1").await;
    let running = outbox.start().await.unwrap();
    until_health(&running, "locked rows").await;
    outbox.admin().pause_handler("books").await.unwrap();
    until_health(&running, "paused").await;
    outbox.admin().resume_handler("books").await.unwrap();
    another_key_is_settled(stage, &outbox, &neighbour_of("locked")).await;
    T::rollback(tx).await;
    until_empty(&outbox).await;
    running.shutdown().await;
}

/// Another key of the same partition.
fn neighbour_of(key: &str) -> String {
    let partition = keylane::partition::Partition::of;
    (0..).map(|n| format!("key-{n}")).find(|other| partition(other) == partition(key)).unwrap()
}

/// Keeps workers from stopping a lane, without locking a row that a probe would find. The transaction stays open.
async fn lock_lanes<T: User + SqlTarget>(stage: &Stage<T>) -> T::Work {
    let statement = match T::Db::NAME {
        "PostgreSQL" => "CREATE INDEX ON {outbox}lane (held)",
        // It locks the gap in which later stops belong.
        _ => "DELETE FROM {outbox}lane WHERE record_id = 1",
    };
    let mut tx = T::begin(&stage.pool).await;
    T::execute(&mut tx, statement.replace("{outbox}", &qualifier(&stage.tables))).await.unwrap();
    tx
}

pub(crate) async fn a_lock_on_the_lanes_delays_only_the_keys_that_stop<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    stage.config.database.call_timeout = Duration::from_secs(4);
    let ledger = Ledger::default();
    let handler = ledger.handler("books", |event, delivery| match event.key.as_str() {
        "failing" if delivery.attempt == 1 => Err(HandlerError::new("busy")),
        _ => Ok(()),
    });
    let (outbox, running) = stage.run([handler]).await;
    let tx = lock_lanes(stage).await;
    stage.schedule(&outbox, &[placed("failing", 1)]).await;
    ledger.until(Step::Failed, None, 1).await;
    another_key_is_settled(stage, &outbox, "first").await;
    let is_named = async || outbox.admin().overview().await.unwrap().troubled.pop();
    let worker = eventually("the lock to be reported", is_named).await;
    assert_eq!(worker.trouble.cause, TroubleCause::LockedRows);
    assert!(worker.trouble.last_error.starts_with("the table of lanes"), "{worker}");
    another_key_is_settled(stage, &outbox, "second").await;
    T::rollback(tx).await;
    until_empty(&outbox).await;
    until_health(&running, "healthy").await;
    assert!(running.shutdown().await.graceful);
    assert_eq!(ledger.assert_in_order(), 7);
}

/// Their failures write no lane, even in a settle with those of keys that stop.
pub(crate) async fn keys_that_pass_their_failures_pass_a_lock_on_the_lanes<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    stage.config.database.call_timeout = Duration::from_secs(4);
    let ledger = Ledger::default();
    let fails_once = |id: &'static str| {
        let handler = ledger.handler(id, move |event, delivery| {
            let fails = event.key.starts_with(id) && event.number == 1 && delivery.attempt == 1;
            if fails { Err(HandlerError::new("busy")) } else { Ok(()) }
        });
        handler.retry(RetryPolicy::fixed(Duration::from_millis(200))).independent()
    };
    let outbox = stage.outbox([fails_once("stops"), fails_once("passes").stop_on_first_failure(false)]).await;
    let running = outbox.start().await.unwrap();
    let tx = lock_lanes(stage).await;
    let keys = Vec::from_iter((0..5).flat_map(|n| [format!("stops-{n}"), format!("passes-{n}")]));
    stage.schedule(&outbox, &Vec::from_iter(keys.iter().flat_map(|key| run_of(key, 2)))).await;
    for key in keys.iter().filter(|key| key.starts_with("passes")) {
        until_gone(stage, key).await;
    }
    T::rollback(tx).await;
    until_empty(&outbox).await;
    assert!(running.shutdown().await.graceful);
    assert_eq!(ledger.steps(Step::Done).len(), 40);
}

/// Writes the key and the number of each event as an effect.
struct Books<T>(Tables, Ledger, std::marker::PhantomData<T>);

impl<T: User> TransactionalHandler<T::Db> for Books<T> {
    type Event = Placed;

    async fn handle(
        &self,
        event: Placed,
        tx: &mut Connection<T>,
        delivery: &Delivery,
    ) -> Result<(), HandlerError> {
        self.1.push(Step::Began, &event, delivery);
        T::write_effect(tx, &self.0, &format!("{} {}", event.key, event.number)).await;
        Ok(())
    }
}

async fn books<T: User>(stage: &mut Stage<T>, calls: &Ledger) -> Registration {
    stage.config.database.call_timeout = Duration::from_secs(4);
    T::make_effects(&stage.pool, &stage.tables).await;
    Registration::transactional::<T::Db, _>(
        "books",
        Books::<T>(stage.tables.clone(), calls.clone(), Default::default()),
    )
}

pub(crate) async fn a_shared_transaction_reruns_without_its_locked_rows<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    let handler = books(stage, &Ledger::default()).await.shared_transaction(8);
    let outbox = stage.outbox([handler]).await;
    stage.schedule(&outbox, &dealt(100, 2)).await;
    let tx = lock(stage, UPDATE, "id <= 100 AND id % 2 = 0").await;
    let running = outbox.start().await.unwrap();
    let has_effects = async || (T::effects(&stage.pool, &stage.tables).await.len() == 100).then_some(());
    eventually("the effects of the other keys", has_effects).await;
    T::rollback(tx).await;
    until_empty(&outbox).await;
    running.shutdown().await;
    assert_eq!(T::effects(&stage.pool, &stage.tables).await.len(), 200);
    assert_eq!(stage.signals.count(|signal| matches!(signal, Signal::AttemptFailed { .. })), 0);
}

pub(crate) async fn a_transaction_resumes_its_key_beside_a_locked_held_record<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    let neighbour = neighbour_of("locked");
    let outbox = retrying(stage, &[run_of("locked", 2), run_of(&neighbour, 2)].concat()).await;
    let tx = lock(stage, DELETE, "status = 3 AND record_key = 'locked'").await;
    let handler = books(stage, &Ledger::default()).await;
    let (_, running) = stage.run([handler]).await;
    until_gone(stage, &neighbour).await;
    T::rollback(tx).await;
    until_empty(&outbox).await;
    running.shutdown().await;
    assert_eq!(T::effects(&stage.pool, &stage.tables).await.len(), 4);
}

/// The completions of 20 retrying keys would each wait for the lock until their timeout.
async fn one_timeout_finds_the_lock_for_all_keys<T: User + SqlTarget>(
    stage: &mut Stage<T>,
    shared: Option<usize>,
    lock: impl AsyncFnOnce(&Stage<T>) -> T::Work,
) {
    let (outbox, calls) = (retrying(stage, &dealt(20, 2)).await, Ledger::default());
    let handler = shared.into_iter().fold(books(stage, &calls).await, Registration::shared_transaction);
    let tx = lock(stage).await;
    let (_, running) = stage.run([handler]).await;
    until_health(&running, "locked rows").await;
    another_key_is_settled(stage, &outbox, "free").await;
    let rolled_back = calls.all().len() - 3;
    assert!(rolled_back < 10, "{rolled_back}");
    T::rollback(tx).await;
    until_empty(&outbox).await;
    until_health(&running, "healthy").await;
    running.shutdown().await;
    assert_eq!(T::effects(&stage.pool, &stage.tables).await.len(), 43);
}

pub(crate) async fn transactions_remember_a_locked_held_record<T: User + SqlTarget>(stage: &mut Stage<T>) {
    one_timeout_finds_the_lock_for_all_keys(stage, None, async |stage| {
        lock(stage, UPDATE, "status = 3").await
    })
    .await;
}

pub(crate) async fn transactions_remember_a_lock_on_the_lanes<T: User + SqlTarget>(stage: &mut Stage<T>) {
    one_timeout_finds_the_lock_for_all_keys(stage, None, lock_lanes).await;
}

pub(crate) async fn a_shared_run_remembers_a_locked_held_record<T: User + SqlTarget>(stage: &mut Stage<T>) {
    stage.config.delivery.transactional_concurrency = 1;
    one_timeout_finds_the_lock_for_all_keys(stage, Some(20), async |stage| {
        lock(stage, UPDATE, "status = 3").await
    })
    .await;
}

pub(crate) async fn a_shared_run_remembers_a_lock_on_the_lanes<T: User + SqlTarget>(stage: &mut Stage<T>) {
    stage.config.delivery.transactional_concurrency = 1;
    one_timeout_finds_the_lock_for_all_keys(stage, Some(20), lock_lanes).await;
}

/// No outcome could pass the one that resumes its key, so deferring it would only let a shutdown give it up.
async fn is_not_blamed_on_the_lanes<T: User + SqlTarget>(stage: &mut Stage<T>, table: &str) {
    stage.config.database.call_timeout = Duration::from_secs(4);
    let (ledger, gate) = (Ledger::default(), watch::Sender::new(false));
    let outbox = retrying(stage, &run_of("gated", 2)).await;
    let (_, running) = stage.run([gated(&ledger, &gate)]).await;
    ledger.until(Step::Began, None, 1).await;
    // The first purge would wait for the lock on the connection that resolves settles, which is trouble too.
    sleep(Duration::from_secs(2)).await;
    let mut tx = T::begin(&stage.pool).await;
    T::execute(&mut tx, format!("LOCK TABLE {}{table} IN SHARE MODE", qualifier(&stage.tables)))
        .await
        .unwrap();
    gate.send_replace(true);
    let is_named = async || outbox.admin().overview().await.unwrap().troubled.pop();
    assert_eq!(eventually("the trouble", is_named).await.trouble.cause, TroubleCause::Settles);
    T::rollback(tx).await;
    until_empty(&outbox).await;
    running.shutdown().await;
    assert_eq!(ledger.assert_in_order(), 2);
}

pub(crate) async fn a_lock_on_all_records_is_not_blamed_on_the_lanes<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    is_not_blamed_on_the_lanes(stage, "record").await;
}

pub(crate) async fn a_lock_on_the_archive_is_not_blamed_on_the_lanes<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    stage.config.retention.completed = Completed::Archive;
    is_not_blamed_on_the_lanes(stage, "archive").await;
}

/// A lock on a gap blocks only new stops.
pub(crate) async fn retries_pass_a_lock_that_blocks_no_completion<T: User + SqlTarget>(stage: &mut Stage<T>) {
    let ledger = Ledger::default();
    let failing = |id| ledger.handler(id, |_, _| Err(HandlerError::new("busy")));
    let policy = RetryPolicy::fixed(Duration::from_millis(200)).max_retries(1_000);
    let (outbox, running) = stage.run([failing("books").stop_on_first_failure(false).retry(policy)]).await;
    stage.schedule(&outbox, &[placed("retried", 1)]).await;
    until_count(&outbox, Status::Delayed, 1).await;
    running.shutdown().await;
    outbox.admin().pause_handler("books").await.unwrap();

    let handler = books(stage, &Ledger::default()).await.stop_on_first_failure(false);
    let (outbox, running) = stage.run([handler, failing("mail").independent()]).await;
    let tx = lock_lanes(stage).await;
    stage.schedule(&outbox, &[placed("failing", 1)]).await;
    until_health(&running, "locked rows").await;
    outbox.admin().resume_handler("books").await.unwrap();
    until_gone(stage, "retried").await;
    T::rollback(tx).await;
    running.shutdown().await;
}

pub(crate) async fn a_slow_completion_puts_off_no_other_key<T: User + SqlTarget>(stage: &mut Stage<T>) {
    let (outbox, calls) = (retrying(stage, &dealt(10, 2)).await, Ledger::default());
    let handler = books(stage, &calls).await;
    stage.config.delivery.transactional_concurrency = 1;
    // The first completion stalls, and the records that are put off leave a trace.
    stage
        .execute(
            "CREATE SEQUENCE {outbox}completions; CREATE TABLE {outbox}put_off (id bigint); \
             CREATE FUNCTION {outbox}watch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
               IF TG_OP = 'DELETE' THEN PERFORM pg_sleep(CASE nextval('{outbox}completions') WHEN 1 THEN 60 ELSE 0 END); \
               ELSIF NEW.last_error LIKE '%locked%' THEN INSERT INTO {outbox}put_off VALUES (NEW.id); END IF; \
               RETURN NULL; END $$; \
             CREATE TRIGGER watch AFTER UPDATE OR DELETE ON {outbox}record FOR EACH ROW EXECUTE FUNCTION {outbox}watch()",
        )
        .await;
    let (_, running) = stage.run([handler]).await;
    until_empty(&outbox).await;
    running.shutdown().await;
    let put_off = stage.execute("SELECT DISTINCT id FROM {outbox}put_off").await;
    assert!(put_off < 5, "{put_off}");
    assert!(stage.signals.count(|signal| matches!(signal, Signal::StoreFailed { call: "complete", .. })) > 0);
}

/// Stops the keys `a` and `b` with this error, and runs a repair of their first records, 1 and 2, into a deadlock. InnoDB rolls
/// back the transaction that has changed fewer rows, which is the repair.
async fn deadlocked<T: User + SqlTarget, R>(
    stage: &Stage<T>,
    error: fn(&'static str) -> HandlerError,
    repair: impl AsyncFnOnce(Admin) -> R,
) -> R {
    let hour = Duration::from_secs(3_600);
    let busy = Ledger::default().handler("books", move |_, _| Err(error("busy")));
    let (outbox, running) = stage.run([busy.retry(RetryPolicy::fixed(hour).max_delay(hour))]).await;
    stage.schedule(&outbox, &[run_of("a", 1), run_of("b", 20)].concat()).await;
    until_count(&outbox, Status::Held, 19).await;
    until_count(&outbox, Status::Pending, 0).await;
    running.shutdown().await;

    let table = qualifier(&stage.tables) + "record";
    let mut other = lock(stage, UPDATE, "record_key = 'b'").await;
    let deadlock = async {
        let mut conn = T::connection(&stage.pool).await;
        let free = format!("SELECT id FROM {table} WHERE id = 1 FOR UPDATE SKIP LOCKED");
        let is_locked = async || T::numbers(&mut conn, free.clone()).await.unwrap().is_empty().then_some(());
        eventually("the repair's first lock", is_locked).await;
        T::execute(&mut other, format!("UPDATE {table} SET last_error = 'edited' WHERE id = 1"))
            .await
            .unwrap();
        T::commit(other).await;
    };
    tokio::join!(repair(outbox.admin()), deadlock).0
}

pub(crate) async fn a_deadlocked_repair_of_retrying_records_is_repeated<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    let retry = async |admin: Admin| admin.repair(&[1, 2], &[Repairable::Retrying], &Repair::Retry).await;
    assert_eq!(
        deadlocked(stage, HandlerError::new, retry).await.unwrap(),
        [(Repairable::Retrying, 2)].into()
    );
}

pub(crate) async fn a_deadlocked_repair_of_failed_records_is_repeated<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    let discard = async |admin: Admin| admin.repair(&[1, 2], &[Repairable::Failed], &Repair::Discard).await;
    let discarded = deadlocked(stage, HandlerError::permanent, discard).await;
    assert_eq!(discarded.unwrap(), [(Repairable::Failed, 2)].into());
}

pub(crate) async fn a_deadlocked_discard_of_a_backlog_is_repeated<T: User + SqlTarget>(stage: &mut Stage<T>) {
    let discard = async |admin: Admin| {
        admin.pause_handler("books").await.unwrap();
        admin.discard_backlog("books", |_| {}).await.unwrap();
        admin.counts().await.unwrap().records
    };
    assert_eq!(deadlocked(stage, HandlerError::new, discard).await, []);
}
