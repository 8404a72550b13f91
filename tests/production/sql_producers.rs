//! Every way to schedule in SQL writes the same events and returns the same counts.

use keylane::{database::Database, partition::Partition};
use sqlx::{Connection as _, MySql, MySqlConnection};

use crate::{
    stage::Stage,
    stored::downgrade,
    target::{Connection, SqlTarget},
    user::qualifier,
};

const ORDERS: [i64; 7] = [1, 2, 2, 3, 4, 5, 5];
const HANDLERS: &str = "INSERT INTO {outbox}handler (record_type, handler) VALUES ('t', 'a'), ('t', 'b')";

#[derive(Clone, Copy, Debug)]
enum Way {
    Direct,
    /// Outside of an explicit transaction.
    Trigger,
    TriggerOnSeveralRows,
    Routine,
    SelectOfSeveralRows,
    /// Everything is scheduled, rolled back to a savepoint, and scheduled again.
    Savepoint,
    TriggerInSavepoint,
}

const WAYS: [Way; 7] = [
    Way::Direct,
    Way::Trigger,
    Way::TriggerOnSeveralRows,
    Way::Routine,
    Way::SelectOfSeveralRows,
    Way::Savepoint,
    Way::TriggerInSavepoint,
];

#[derive(Clone, Copy, Debug)]
struct Call {
    database: &'static str,
    routine: &'static str,
    has_dedup_key: bool,
    is_delayed: bool,
}

impl Call {
    fn all(database: &'static str) -> Vec<Self> {
        let with_options: &[_] = match database {
            "PostgreSQL" => &["schedule_raw", "schedule_json"],
            "MySQL" => &["schedule_raw", "schedule_event"],
            _ => &["schedule_raw"],
        };
        let mut calls = vec![Self { database, routine: "schedule", has_dedup_key: false, is_delayed: false }];
        for routine in with_options {
            for (has_dedup_key, is_delayed) in [(false, false), (false, true), (true, false), (true, true)] {
                calls.push(Self { database, routine, has_dedup_key, is_delayed });
            }
        }
        calls
    }

    fn returns_count(self) -> bool {
        self.database == "PostgreSQL" || self.database == "MySQL" && self.routine != "schedule"
    }

    /// Schedules an event whose payload is the order's id, and stores the returned count.
    fn sql(self, id: &str) -> String {
        let Self { database, routine, .. } = self;
        let text = if database == "MySQL" { format!("CONCAT({id})") } else { format!("CAST({id} AS TEXT)") };
        let delay = if self.is_delayed { "3600" } else { "NULL" };
        let delay = if database == "PostgreSQL" { &format!("make_interval(secs => {delay})") } else { delay };
        let rest = format!("NULL, NULL, {delay}, NULL, {}", if self.has_dedup_key { &text } else { "NULL" });
        let arguments = match (database, routine) {
            ("PostgreSQL", "schedule") => format!("{text}::jsonb"),
            ("PostgreSQL", "schedule_json") => format!("{text}, {rest}"),
            ("PostgreSQL", _) => format!("{text}::bytea, 'text/plain', {rest}"),
            (_, "schedule") => format!("{text}, NULL, NULL"),
            _ => format!("{text}, 'text/plain', {rest}"),
        };
        let (keep, partition) = ("INSERT INTO {outbox}returned SELECT", Partition::of("k").number());
        match (database, routine) {
            ("PostgreSQL", _) => format!("{keep} {{outbox}}{routine}('t', 'k', {arguments})"),
            ("MySQL", "schedule") => format!("CALL {{outbox}}schedule('t', 'k', {arguments})"),
            ("MySQL", _) => format!("CALL {{outbox}}{routine}('t', 'k', {arguments}, @count); {keep} @count"),
            _ => format!("INSERT INTO {{outbox}}{routine} SELECT 't', 'k', {partition}, {arguments}"),
        }
    }

    /// Creates the trigger on the orders, and the routines that take an order's id.
    fn callers(self) -> String {
        let (of_row, of_id) = (self.sql("NEW.id"), self.sql("order_id"));
        let on = "AFTER INSERT ON {outbox}orders FOR EACH ROW";
        let trigger = format!(
            "DROP TRIGGER IF EXISTS {{outbox}}placed; CREATE TRIGGER {{outbox}}placed {on} BEGIN {of_row}; END"
        );
        match self.database {
            "PostgreSQL" => format!(
                "CREATE OR REPLACE FUNCTION {{outbox}}placed() RETURNS trigger LANGUAGE plpgsql \
                 AS $$ BEGIN {of_row}; RETURN NULL; END $$; \
                 CREATE OR REPLACE TRIGGER placed {on} EXECUTE FUNCTION {{outbox}}placed(); \
                 CREATE OR REPLACE PROCEDURE {{outbox}}place(order_id INT) LANGUAGE plpgsql AS $$ BEGIN {of_id}; END $$"
            ),
            "MySQL" => format!(
                "{trigger}; CREATE PROCEDURE {{outbox}}place(order_id INT) BEGIN {of_id}; END; \
                 CREATE FUNCTION {{outbox}}place(order_id INT) RETURNS INT DETERMINISTIC BEGIN {of_id}; RETURN 1; END"
            ),
            _ => trigger,
        }
    }

    /// Schedules all orders. `None` if the database has no such way.
    fn script(self, way: Way) -> Option<String> {
        let each = |statement: &dyn Fn(i64) -> String| ORDERS.map(statement).join("; ");
        let direct = each(&|id| self.sql(&id.to_string()));
        let inserts = each(&|id| format!("INSERT INTO {{outbox}}orders VALUES ({id})"));
        let rows = ORDERS.map(|id| format!("SELECT {id} AS id")).join(" UNION ALL ");
        let twice = |work| format!("BEGIN; SAVEPOINT s; {work}; ROLLBACK TO SAVEPOINT s; {work}; COMMIT");
        Some(match (way, self.database) {
            (Way::Direct, _) => format!("BEGIN; {direct}; COMMIT"),
            (Way::Trigger, _) => inserts,
            (Way::TriggerOnSeveralRows, _) => format!("INSERT INTO {{outbox}}orders {rows}"),
            (Way::Routine, "SQLite") => return None,
            (Way::Routine, _) => {
                format!("BEGIN; {}; COMMIT", each(&|id| format!("CALL {{outbox}}place({id})")))
            }
            (Way::SelectOfSeveralRows, "MySQL") => format!("SELECT {{outbox}}place(id) FROM ({rows}) o"),
            (Way::SelectOfSeveralRows, _) => format!("{} FROM ({rows}) o", self.sql("id")),
            (Way::Savepoint, _) => twice(direct),
            (Way::TriggerInSavepoint, _) => twice(inserts),
        })
    }

    fn expected(self) -> Written {
        let mut orders = ORDERS.to_vec();
        if self.has_dedup_key {
            orders.dedup();
        }
        let counts = (0..ORDERS.len()).map(|place| if place < orders.len() { 2 } else { 0 });
        Written {
            payloads: orders.iter().flat_map(|id| [*id; 2]).collect(),
            events: orders.len(),
            delayed: if self.is_delayed { 2 * orders.len() } else { 0 },
            dedup_keys: if self.has_dedup_key { orders.len() } else { 0 },
            returned: counts.filter(|_| self.returns_count()).collect(),
        }
    }
}

#[derive(Debug, PartialEq)]
struct Written {
    payloads: Vec<i64>,
    events: usize,
    delayed: usize,
    dedup_keys: usize,
    returned: Vec<i64>,
}

/// Reads what was written, and empties the tables.
async fn take_written<T: SqlTarget>(stage: &Stage<T>, conn: &mut Connection<T>) -> Written {
    let payload = match T::Db::NAME {
        "PostgreSQL" => "convert_from(payload, 'UTF8')::int8",
        _ => "CAST(payload AS SIGNED INTEGER)",
    };
    let outbox = qualifier(&stage.tables);
    let mut read = async |what: &str, from: &str| {
        T::numbers(conn, format!("SELECT {what} FROM {outbox}{from}")).await.unwrap()
    };
    let written = Written {
        payloads: read(payload, "record ORDER BY id").await,
        events: read("count(*)", "record GROUP BY event_id").await.len(),
        delayed: read("id", "record WHERE status = 4 AND next_attempt_at > created_at").await.len(),
        dedup_keys: read("count(*)", "dedup GROUP BY dedup_key").await.len(),
        returned: read("records", "returned ORDER BY records DESC").await,
    };
    stage
        .execute("DELETE FROM {outbox}record; DELETE FROM {outbox}dedup; DELETE FROM {outbox}returned")
        .await;
    written
}

pub(crate) async fn every_way_to_schedule_in_sql_writes_its_events<T: SqlTarget>(stage: &mut Stage<T>) {
    stage.execute(HANDLERS).await;
    stage
        .execute("CREATE TABLE {outbox}orders (id INT); CREATE TABLE {outbox}returned (records BIGINT)")
        .await;
    let (mut conn, mut wrong) = (T::connection(&stage.pool).await, Vec::new());
    for call in Call::all(T::Db::NAME) {
        stage.execute(&call.callers()).await;
        for way in WAYS {
            let Some(script) = call.script(way) else { continue };
            T::execute(&mut conn, script.replace("{outbox}", &qualifier(&stage.tables)))
                .await
                .expect(&script);
            let written = take_written(stage, &mut conn).await;
            if written != call.expected() {
                wrong.push(format!("{way:?}, {call:?}: {written:?}"));
            }
        }
        if call.database == "MySQL" {
            stage.execute("DROP PROCEDURE {outbox}place; DROP FUNCTION {outbox}place").await;
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

pub(crate) async fn a_producer_keeps_its_grants_and_runs_through_migration_10<T: SqlTarget<Db = MySql>>(
    stage: &mut Stage<T>,
) {
    downgrade(stage, 9, HANDLERS).await;
    let (outbox, user, prefix) = (stage.outbox([]).await, stage.unique(), stage.tables.prefix());
    stage.execute(&format!("CREATE USER {user} IDENTIFIED BY 'secret'")).await;
    stage.execute(&outbox.grant_script(keylane::admin::Rights::Producer, user)).await;
    let options = (*stage.pool.connect_options()).clone().username(user).password("secret");
    let (mut conn, mut events) = (MySqlConnection::connect_with(&options).await.unwrap(), 0);
    let migration = tokio::spawn(async move { outbox.migrate().await });
    let mut is_migrated = false;
    while !is_migrated {
        is_migrated = migration.is_finished();
        for routine in ["schedule_raw", "schedule_event"] {
            events += 1;
            let arguments =
                format!("'t', 'k', '1', 'text/plain', NULL, NULL, NULL, NULL, '{events}', @count");
            T::execute(&mut conn, format!("BEGIN; CALL {prefix}{routine}({arguments}); COMMIT"))
                .await
                .unwrap();
        }
    }
    migration.await.unwrap().unwrap();
    assert_eq!(stage.execute("DELETE FROM {outbox}record").await, 2 * events);
    stage.execute(&format!("DROP USER {user}")).await;
}
