//! Transactions that end before their handler has: by its own COMMIT, a timeout, a cancellation or a deadlock.

use std::{marker::PhantomData, sync::Arc, time::Duration};

use keylane::{
    Delivery, HandlerError, Mode, Registration, RetryPolicy, Signal, TransactionalHandler,
    admin::{Filter, Status},
};

use crate::{
    ledger::{Placed, dealt, placed},
    recorder::{Log, eventually},
    stage::{Stage, until_count, until_empty},
    target::{Connection, SqlTarget},
    user::{User, qualifier},
};

#[derive(Clone, Copy, Debug)]
enum Act {
    Credit(u32),
    /// The same, but an error is reduced to its text.
    CreditOrText(u32),
    /// The same, but an error is ignored.
    CreditOrNot(u32),
    Commit,
    /// Waits until a second call has come this far.
    Meet,
    Fail,
    Panic,
    Hang,
    HangInNestedBegin,
}

/// Acts as its script says for the number of the event.
struct Teller<T, F> {
    table: String,
    script: F,
    met: Arc<Log<()>>,
    target: PhantomData<fn() -> T>,
}

impl<T: User + SqlTarget, F: Fn(u32) -> Vec<Act> + Send + Sync + 'static> TransactionalHandler<T::Db>
    for Teller<T, F>
{
    type Event = Placed;

    async fn handle(&self, event: Placed, tx: &mut Connection<T>, _: &Delivery) -> Result<(), HandlerError> {
        for act in (self.script)(event.number) {
            match act {
                Act::Credit(id) => drop(T::execute(tx, credit(&self.table, id)).await?),
                Act::CreditOrText(id) => {
                    T::execute(tx, credit(&self.table, id))
                        .await
                        .map_err(|error| HandlerError::new(error.to_string()))?;
                }
                Act::CreditOrNot(id) => drop(T::execute(tx, credit(&self.table, id)).await),
                Act::Commit => drop(T::execute(tx, "COMMIT".into()).await?),
                Act::Meet => {
                    self.met.push(());
                    self.met.until("another call", |met| (met.len() > 1).then_some(())).await;
                }
                Act::Fail => return Err(HandlerError::new("refused")),
                Act::Panic => std::panic::resume_unwind(Box::new("as the script says")),
                Act::Hang => std::future::pending().await,
                Act::HangInNestedBegin => {
                    let mut begin = std::pin::pin!(T::nest(tx));
                    let _ = futures::poll!(&mut begin);
                    std::future::pending::<()>().await;
                }
            }
        }
        Ok(())
    }
}

fn credit(table: &str, id: u32) -> String {
    format!("UPDATE {table} SET balance = balance + 1 WHERE id = {id}")
}

/// Empty accounts, numbered from 1.
struct Bank<'a, T: User> {
    stage: &'a Stage<T>,
    table: String,
}

impl<'a, T: User + SqlTarget> Bank<'a, T> {
    async fn open(stage: &'a Stage<T>, accounts: u32) -> Self {
        let table = format!("{}account", qualifier(&stage.tables));
        let rows = Vec::from_iter((1..=accounts).map(|id| format!("({id}, 0)"))).join(", ");
        stage
            .execute(&format!("CREATE TABLE {table} (id BIGINT PRIMARY KEY, balance BIGINT NOT NULL)"))
            .await;
        stage.execute(&format!("INSERT INTO {table} VALUES {rows}")).await;
        Self { stage, table }
    }

    fn teller(&self, script: impl Fn(u32) -> Vec<Act> + Send + Sync + 'static) -> Registration {
        let teller =
            Teller::<T, _> { table: self.table.clone(), script, met: Arc::default(), target: PhantomData };
        Registration::transactional("teller", teller).retry(RetryPolicy::fixed(Duration::ZERO).max_retries(1))
    }

    async fn balances(&self) -> Vec<i64> {
        let sql = format!("SELECT balance FROM {} ORDER BY id", self.table);
        T::numbers(&mut T::connection(&self.stage.pool).await, sql).await.unwrap()
    }

    /// Keeps the account locked until the transaction ends.
    async fn lock(&self, id: u32) -> T::Work {
        let mut work = T::begin(&self.stage.pool).await;
        T::execute(&mut work, credit(&self.table, id)).await.unwrap();
        work
    }
}

/// One event for each account, on this many keys.
fn credits(accounts: u32, keys: u32) -> Vec<Placed> {
    (1..=accounts).map(|number| placed(&format!("key-{}", number % keys), number)).collect()
}

pub(crate) async fn calls_that_may_have_committed_never_run_again<T: User + SqlTarget>(stage: &Stage<T>) {
    let bank = Bank::open(stage, 6).await;
    let ends = [None, Some(Act::Fail), Some(Act::Panic), Some(Act::Hang)];
    for (mode, end) in ends.map(|end| (Mode::Partitioned, end)).into_iter().chain([(Mode::Claimed, None)]) {
        let script = move |id| match id {
            5 => [Act::Credit(id), Act::Commit].into_iter().chain(end).collect(),
            _ => vec![Act::Credit(id)],
        };
        let teller =
            bank.teller(script).shared_transaction(100).concurrency(1).timeout(Duration::from_secs(2));
        let mut config = stage.config.clone();
        config.mode = mode;
        let outbox = stage.builder().await.config(config).handler(teller).build().await.unwrap();
        stage.schedule(&outbox, &credits(6, 3)).await;
        let running = outbox.start().await.unwrap();
        // The operator discards what has failed, which must not let a later record of its key run again.
        let discarded = async || {
            for record in outbox.admin().failed(&Filter::all(), 0, 10).await.unwrap() {
                assert!(
                    record.last_error.as_ref().unwrap().contains("ended the transaction"),
                    "{end:?}: {record:?}"
                );
                outbox.admin().discard(record.id).await.unwrap();
            }
            let counts = outbox.admin().counts().await.unwrap();
            let open = [Status::Pending, Status::Delayed, Status::Held, Status::Failed];
            open.into_iter().all(|status| counts.of(status) == 0).then_some(())
        };
        eventually("an empty outbox", discarded).await;
        running.shutdown().await;
        let balances = bank.balances().await;
        assert!(
            balances[4] == 1 && balances.iter().all(|balance| *balance <= 1),
            "{mode:?}, {end:?}: {balances:?}"
        );
        stage.execute(&format!("UPDATE {} SET balance = 0", bank.table)).await;
    }
}

pub(crate) async fn a_call_that_waits_for_a_lock_fails_no_other<T: User + SqlTarget>(stage: &Stage<T>) {
    let bank = Bank::open(stage, 4).await;
    let teller =
        bank.teller(|id| vec![Act::Credit(id)]).shared_transaction(100).timeout(Duration::from_secs(1));
    let outbox = stage.outbox([teller]).await;
    stage.schedule(&outbox, &credits(4, 4)).await;
    let lock = bank.lock(3).await;
    let running = outbox.start().await.unwrap();
    until_count(&outbox, Status::Pending, 0).await;
    until_count(&outbox, Status::Delayed, 0).await;
    running.shutdown().await;
    T::rollback(lock).await;
    assert_eq!(bank.balances().await, [1, 1, 0, 1]);
}

pub(crate) async fn a_cancelled_call_releases_its_locks<T: User + SqlTarget>(stage: &Stage<T>) {
    let (bank, calls) = (Bank::open(stage, 2).await, Arc::new(Log::default()));
    let (lock, began) = (bank.lock(2).await, Arc::clone(&calls));
    let teller = bank.teller(move |_| {
        began.push(());
        vec![Act::Credit(1), Act::Credit(2)]
    });
    let mut config = stage.config.clone();
    config.cluster.graceful_shutdown_timeout = Duration::from_secs(1);
    let outbox = stage.builder().await.config(config).handler(teller).build().await.unwrap();
    stage.schedule(&outbox, &dealt(1, 1)).await;
    let running = outbox.start().await.unwrap();
    calls.until("the call", |calls| calls.first().copied()).await;
    assert!(!running.shutdown().await.graceful);
    // Sooner than InnoDB gives up the wait by itself.
    let freed = tokio::time::timeout(Duration::from_secs(30), bank.lock(1)).await;
    T::rollback(lock).await;
    T::rollback(freed.expect("the first account is still locked")).await;
}

/// Two calls lock two accounts in opposite orders. Returns the number of attempts that have counted.
async fn attempts_after_a_deadlock<T: User + SqlTarget>(stage: &Stage<T>, second: fn(u32) -> Act) -> usize {
    let bank = Bank::open(stage, 2).await;
    let (outbox, running) = stage
        .run([bank
            .teller(move |id| vec![Act::Credit(id), Act::Meet, second(3 - id)])
            .retry(RetryPolicy::fixed(Duration::from_millis(200)))])
        .await;
    stage.schedule(&outbox, &credits(2, 2)).await;
    until_empty(&outbox).await;
    running.shutdown().await;
    assert_eq!(bank.balances().await, [2, 2]);
    stage.signals.count(|signal| matches!(signal, Signal::RetryScheduled { .. }))
}

pub(crate) async fn a_deadlock_in_the_handler_counts_no_attempt<T: User + SqlTarget>(stage: &Stage<T>) {
    assert_eq!(attempts_after_a_deadlock(stage, Act::Credit).await, 0);
}

/// InnoDB rolls the whole transaction back, which must not be mistaken for a COMMIT of the handler.
pub(crate) async fn a_deadlock_reported_as_text_is_an_ordinary_failure<T: User + SqlTarget>(
    stage: &Stage<T>,
) {
    assert!(attempts_after_a_deadlock(stage, Act::CreditOrText).await > 0);
}

/// If a nested `begin` is cancelled, sqlx rolls the outer transaction back, so nothing can have committed.
pub(crate) async fn a_timeout_in_a_nested_begin_fails_no_other<T: User + SqlTarget>(stage: &Stage<T>) {
    let bank = Bank::open(stage, 2).await;
    let teller = bank.teller(|id| vec![if id == 2 { Act::HangInNestedBegin } else { Act::Credit(id) }]);
    let outbox = stage.outbox([teller.shared_transaction(2).timeout(Duration::from_secs(2))]).await;
    stage.schedule(&outbox, &credits(2, 1)).await;
    let running = outbox.start().await.unwrap();
    let (_, attempts, _) = stage.signals.failed().await;
    running.shutdown().await;
    assert_eq!((attempts, bank.balances().await), (2, vec![1, 0]));
}

/// The victim's session would commit each later statement by itself.
pub(crate) async fn nothing_is_stored_after_an_ignored_deadlock<T: User + SqlTarget>(stage: &Stage<T>) {
    let bank = Bank::open(stage, 3).await;
    let teller = bank.teller(|id| vec![Act::Credit(id), Act::Meet, Act::CreditOrNot(3 - id), Act::Credit(3)]);
    let (outbox, running) = stage.run([teller]).await;
    stage.schedule(&outbox, &credits(2, 2)).await;
    until_count(&outbox, Status::Pending, 0).await;
    running.shutdown().await;
    assert_eq!(bank.balances().await, [1, 1, 1]);
    // The pool has the connection of the call that has committed.
    let mut connections = Vec::new();
    for _ in 0..4 {
        let mut conn = T::connection(&stage.pool).await;
        assert_eq!(T::number(&mut conn, "SELECT CAST(@@autocommit AS SIGNED)".into()).await, 1);
        connections.push(conn);
    }
}
