//! A database that accepts an outcome but changes no row.

use keylane::{
    Completed, Delivery, HandlerError, Mode, Outbox, Registration, Signal, TransactionalHandler,
    database::Database,
};
use sqlx::postgres::PgPoolOptions;

use crate::{
    health::until_health,
    ledger::{Ledger, Placed, Step, placed},
    stage::{Stage, until_empty},
    target::{PostgresTarget, SqlTarget},
    user::User,
};

struct Within(Ledger);

impl<DB: Database> TransactionalHandler<DB> for Within {
    type Event = Placed;

    async fn handle(
        &self,
        event: Placed,
        _: &mut DB::Connection,
        delivery: &Delivery,
    ) -> Result<(), HandlerError> {
        self.0.push(Step::Began, &event, delivery);
        Ok(())
    }
}

/// The statements that create and drop a trigger which skips this operation on records.
fn skipping<T: SqlTarget>(operation: &str) -> [String; 2] {
    let trigger = format!("CREATE TRIGGER skip BEFORE {operation} ON {{outbox}}record");
    match T::Db::NAME {
        "SQLite" => [format!("{trigger} BEGIN SELECT RAISE(IGNORE); END"), "DROP TRIGGER skip".to_owned()],
        _ => [
            format!(
                "CREATE FUNCTION {{outbox}}skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'; \
                 {trigger} FOR EACH ROW EXECUTE FUNCTION {{outbox}}skip()"
            ),
            "DROP FUNCTION {outbox}skip CASCADE".to_owned(),
        ],
    }
}

/// Runs workers while `operation` is skipped, until they report it, and then until they have recovered.
async fn with_skipped<T: User + SqlTarget>(stage: &Stage<T>, operation: &str, handler: Registration) {
    let [create, drop] = skipping::<T>(operation);
    let outbox = stage.outbox([handler]).await;
    stage.schedule(&outbox, &[placed("order-1", 1)]).await;
    stage.execute(&create).await;
    let running = outbox.start().await.unwrap();
    until_health(&running, "has refused outcomes").await;
    stage.execute(&drop).await;
    until_empty(&outbox).await;
    running.shutdown().await;
}

pub(crate) async fn an_ignored_completion_is_reported_and_not_repeated<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    stage.config.retention.completed = Completed::Archive;
    for mode in [Mode::Partitioned, Mode::Claimed] {
        stage.config.mode = mode;
        let ledger = Ledger::default();
        with_skipped(stage, "DELETE", ledger.keeper("books")).await;
        assert_eq!(ledger.done_of("order-1"), [1], "{mode:?}");
        assert_eq!(stage.execute("DELETE FROM {outbox}archive").await, 1);
    }
    let names_the_cause =
        |signal: &_| matches!(signal, Signal::StoreFailed { error, .. } if error.contains("trigger"));
    assert!(stage.signals.count(names_the_cause) >= 2);
}

pub(crate) async fn an_ignored_failure_is_reported_and_not_repeated<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    let ledger = Ledger::default();
    let once = |_: &Placed, delivery: &Delivery| {
        if delivery.attempt == 1 { Err(HandlerError::new("busy")) } else { Ok(()) }
    };
    with_skipped(stage, "UPDATE", ledger.handler("books", once)).await;
    assert_eq!(ledger.steps(Step::Began).len(), 2);
}

pub(crate) async fn an_ignored_transactional_completion_is_reported<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    stage.config.retention.completed = Completed::Keep;
    let ledger = Ledger::default();
    let outbox =
        stage.outbox([Registration::transactional::<T::Db, _>("books", Within(ledger.clone()))]).await;
    stage.schedule(&outbox, &[placed("order-1", 1)]).await;
    stage.execute(&skipping::<T>("UPDATE")[0]).await;
    let running = outbox.start().await.unwrap();
    until_health(&running, "has refused outcomes").await;
    assert_eq!(ledger.steps(Step::Began).len(), 1);
    stage.execute(&skipping::<T>("UPDATE")[1]).await;
    running.shutdown().await;
}

pub(crate) async fn row_level_security_enabled_later_degrades_health(stage: &mut Stage<PostgresTarget>) {
    let (role, ledger) = (stage.unique().to_owned(), Ledger::default());
    let producer = stage.outbox([ledger.keeper("books")]).await;
    let grants = producer.grant_script(keylane::admin::Rights::Worker, &role);
    stage.execute(&format!("CREATE ROLE {role} LOGIN; {grants}")).await;
    let pool =
        PgPoolOptions::new().connect_lazy_with((*stage.pool.connect_options()).clone().username(&role));
    let worker = Outbox::builder(pool).config(stage.config.clone()).handler(ledger.keeper("books"));
    let running = worker.build().await.unwrap().start().await.unwrap();
    stage.execute("ALTER TABLE {outbox}record ENABLE ROW LEVEL SECURITY").await;
    stage.schedule(&producer, &[placed("order-1", 1)]).await;
    until_health(&running, "row-level security").await;

    stage.execute("CREATE POLICY reads ON {outbox}record FOR SELECT USING (true)").await;
    stage.schedule(&producer, &[placed("order-2", 2)]).await;
    until_health(&running, "has refused outcomes").await;
    assert_eq!(ledger.done_of("order-2"), [2]);
    stage.execute("ALTER TABLE {outbox}record DISABLE ROW LEVEL SECURITY").await;
    running.shutdown().await;
    stage.execute(&format!("DROP OWNED BY {role}; DROP ROLE {role}")).await;
}
