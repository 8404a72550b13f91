//! The plans of statements: rows are found by a key, however few rows there are. A table scan would wait for
//! the rows of every open transaction that has scheduled. What workers repeat also reads a [`bounded`] number of rows.

mod bounded;

use std::time::Duration;

use keylane::{
    Completed, OnFailure,
    database::Database,
    inner::{Change, Repair},
};

use crate::{
    outbox::{Outbox, promptly, record, retry_after, settlement, stop},
    target::{PostgresTarget, Server, SqlTarget, Tx},
};

/// Statements whose cost grows with the backlog: the name, the cases in which it does, and the reason.
///
/// Five more read a partition, and are tested on a small one. `first_passed`, `below_of_keys`, `key_state` and `held_behind_stops` look
/// for keys, by which no index orders the records. InnoDB has no index of completion times for `old_completed`. Any fetch also passes the
/// records of the handlers that it excludes, and on PostgreSQL `fetch_due` sorts a partition's records with the same due time.
const MUST_GROW: &[(&str, &str, &str)] = &[
    (
        "below_by_partition",
        "pending",
        "it returns every pending id below a scan, because any may have committed late",
    ),
    ("below_of_handlers", "mariadb, mysql", "it is the scan past a paused backlog"),
    (
        "return_held",
        "mariadb held, mysql held",
        "it reads the held records of a partition, once `crowded` has found few",
    ),
    ("below_by_partition", "mysql reloaded", INDEX_ALONE),
    ("pending_below", "mysql reloaded", INDEX_ALONE),
    ("crowded", "mysql reloaded", INDEX_ALONE),
    ("delayed_slice", "mysql reloaded", INDEX_ALONE),
    ("waits", "due", OF_A_SLICE),
    ("without_handler", "due", OF_A_SLICE),
    ("old_dedup", "mysql reloaded completed", INDEX_ALONE),
];

/// How a settle on PostgreSQL picks its records, unless it has ranges.
pub(crate) const BY_ID: &str = " WHERE r.id = ANY ($5)";

const OF_A_SLICE: &str =
    "it reads the delayed records of one partition, or of several once `delayed_slice` has found few";
const INDEX_ALONE: &str = "MySQL scans a covering index that it believes to be empty, in spite of any hint, until InnoDB has \
                           recalculated its statistics; reading the rows too would make it slower with sound statistics";

/// Statements on tables that no user's transaction writes, with one row per partition, instance, handler or
/// stopped lane. Some have conditions without an index; for some, a scan of few rows is cheaper.
const SMALL: &[&str] = &[
    "release_all",
    "retire_handler",
    "retire_type",
    "purge_instances",
    "purge_fences",
    "stop_lanes",
    "resume_lanes",
    "count_crash",
    "claimed_enter",
    "end_tracking_of",
    "lock_dead_letters",
    "lock_routes",
    "advance_periodic",
    "delete_periodic",
    "publish_successor",
    "inherit_routes",
    "share_stops",
    // Only run by `keylane::testing`, on the small tables of a test.
    "testing_skip_backoff",
    "testing_delayed",
    "testing_shorten",
    "testing_age",
    "testing_age_dedup",
    "resumed_migration",
    "fill_partitions",
    "delete_dead_letters",
];

/// The value for a list or a parameter. A fence has its server, or the plan would be empty.
fn filled(name: &str, sql: &str, home: i64) -> String {
    // A settle completes thousands of records, and stops or releases some lanes.
    let ids = if sql.contains("_lane") || sql.contains(".lane") { 1..=20 } else { 1..=1_500 };
    let sql = match name.ends_with("_failing") {
        true => sql.replace("{matching}", " AND lock_owner = {instance}").replace("{given}", "1"),
        false => sql.to_owned(),
    };
    let mut sql = sql
        .replace("LIMIT ?", "LIMIT 10")
        .replace("{matching}", "partition_no IN ({partitions}) ORDER BY id LIMIT 10")
        .replace("{extra_columns}", "")
        .replace("{extra}", "")
        .replace("{named}", "dedup_key = '1'")
        .replace("{error_column}", "")
        .replace("{picked}", BY_ID)
        .replace("dedup_key IN ({rows})", "dedup_key IN ('1', '2')")
        .replace("undelivered = {given}", "undelivered = 1")
        .replace("{rows}", if name == "track_call" { "(1, 1, '1', NULL)" } else { "(1, 1)" })
        .replace("{table}", "record")
        .replace("{key}", "id")
        .replace("{keys}", "1,2")
        .replace("{members}", "'h'")
        .replace("{any}", "1 = 0")
        .replace("{find}", "SELECT 1")
        .replace("{column}", "BIGINT")
        .replace("{given}", "x.k")
        .replace("{causes}END", "WHEN 1 THEN 'no' END")
        .replace("{causes}", "1, 'target', 'error', NULL, 'kind'")
        .replace("{instance}", "'1'")
        .replace("{slot}", "1")
        .replace("{counter}", "1")
        .replace("{home}", &home.to_string())
        .replace("AS SIGNED) = ?", &format!("AS SIGNED) = {home}"))
        .replace("{counts}", "WHEN 1 THEN 1")
        .replace("{positions}", "WHEN 1 THEN 1")
        .replace("{returned}", "1")
        .replace("{ids}", &ids.map(|id| id.to_string()).collect::<Vec<_>>().join(","))
        .replace("{attempts}", "0")
        .replace("{events}", "")
        .replace("{reason}", "'blocked'")
        .replace("{token}", "1")
        .replace("{lease}", "30000000")
        .replace("{instances}", "'1','2'")
        .replace("{partitions}", "1,2")
        .replace("{claims}", "257,258")
        .replace("{skip}", "0")
        .replace("{from}", "1")
        .replace("{to}", "100")
        .replace("{limit}", "10")
        .replace("{candidates}", "10")
        .replace("{suspected}", "IS NULL");
    let value = match name {
        "write_failures" => r#"'[{"id":1,"attempts":0,"status":4,"delay":1,"error":"no"}]'"#,
        "claimed_fail" => r#"'[{"id":1,"token":1,"counted":1,"status":4,"delay":1,"error":"no"}]'"#,
        "free_dedup_key" | "keep_shared" => "'2026-01-01'",
        // A value that is valid for some column of each type.
        _ => "'1'",
    };
    for number in (1..=6).rev() {
        sql = sql.replace(&format!("${number}"), value);
    }
    sql.replace('?', value)
}

async fn scans<T: Server>(outbox: &Outbox<T>, rows: &str) -> Vec<String> {
    let mut tx = outbox.begin().await;
    T::execute(&mut tx, T::SETUP.to_owned()).await.unwrap();
    let mut found = Vec::new();
    let home = outbox.store.server().await.unwrap().0;
    for (name, sql) in outbox.store.statements() {
        let writes = ["UPDATE", "DELETE", "INSERT"].iter().any(|word| sql.trim_start().starts_with(word));
        // A statement that skips locked rows never waits. People list failed records among millions that have
        // not failed.
        let locks = writes || sql.contains("FOR UPDATE") && !sql.contains("SKIP LOCKED");
        let locks = locks || name == "failed_ids";
        // Values that are not texts are only bound by reads, which never lock.
        if SMALL.contains(&name) || name.starts_with("insert_") || name.starts_with("join_") || !locks {
            continue;
        }
        for table in T::full_scans(&mut tx, &filled(name, &sql, home)).await {
            found.push(format!("{name} at {rows} rows: {table}"));
        }
    }
    found
}

/// Doubles the rows of a table `times` times.
async fn double<T: Server>(outbox: &Outbox<T>, times: usize) {
    for _ in 0..times {
        outbox
            .execute(
                "INSERT INTO {outbox}record (event_id, partition_no, record_key, handler, record_type, payload) \
                 SELECT event_id, partition_no, record_key, handler, record_type, payload FROM {outbox}record",
            )
            .await;
    }
}

pub(crate) async fn statements_find_their_rows_by_a_key<T: Server>(outbox: &Outbox<T>) {
    let mut found = Vec::new();
    // PostgreSQL reads a table of few pages as a whole. Its readers never wait.
    if T::SCANS_WAIT {
        found.extend(scans(outbox, "0").await);
    }
    let keys: Vec<String> = (0..16).map(|n| format!("order-{n}")).collect();
    let mut worker = outbox.join().await;
    let ids = outbox.schedule_keys(&keys.iter().map(String::as_str).collect::<Vec<_>>()).await;
    for id in &ids[..10] {
        worker.settle([(*id, 0, stop())]).await;
    }
    outbox.execute(T::ANALYZE).await;
    if T::SCANS_WAIT {
        found.extend(scans(outbox, "16").await);
    }
    double(outbox, 16).await;
    outbox.execute(T::ANALYZE).await;
    found.extend(
        scans(outbox, "a million").await.into_iter().filter(|scan| T::SCANS_WAIT || scan.contains("record")),
    );
    assert!(found.is_empty(), "{found:#?}");
}

pub(crate) async fn repeated_statements_read_a_bounded_number_of_rows<T: bounded::Counting>(
    outbox: &Outbox<T>,
) {
    let must_grow = |name: &str, case: [&str; 3]| {
        let mut listed =
            MUST_GROW.iter().filter(|(of, ..)| *of == name).flat_map(|(_, cases, _)| cases.split(", "));
        listed.any(|words| words.split(' ').all(|word| case.contains(&word)))
    };
    let unbounded = bounded::violations(outbox, must_grow).await;
    assert!(unbounded.is_empty(), "{unbounded:#?}");
}

/// The statistics say that no record is delayed. By the index of delayed records, each statement about claims would
/// read all claims of all instances.
pub(crate) async fn claims_are_found_by_their_ids(outbox: &Outbox<PostgresTarget>) {
    outbox.schedule_keys(&["order-1"; 100]).await;
    outbox.execute(PostgresTarget::ANALYZE).await;
    let mut tx = outbox.begin().await;
    let settings = "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off";
    PostgresTarget::execute(&mut tx, settings.to_owned()).await.unwrap();
    let about = ["take", "renew", "held", "delete", "keep", "archive", "release", "fail"];
    let statements = outbox.store.statements().into_iter();
    let statements = statements
        .filter(|(name, _)| name.strip_prefix("claimed_").is_some_and(|name| about.contains(&name)));
    let mut seen = 0;
    for (name, sql) in statements {
        let plan = PostgresTarget::plan(&mut tx, &filled(name, &sql, 0)).await.join("\n");
        assert!(plan.contains("record_pkey"), "{name}: {plan}");
        seen += 1;
    }
    assert_eq!(seen, about.len());
}

/// The plan is made once per connection, and the table may be empty then.
pub(crate) async fn settles_find_their_records_by_id(outbox: &Outbox<PostgresTarget>) {
    for records in [0, 3, 500] {
        outbox.schedule_keys(&vec!["order-1"; records]).await;
        outbox.execute(PostgresTarget::ANALYZE).await;
        let mut tx = outbox.begin().await;
        let settings = "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; \
                        SET LOCAL enable_sort = off; SET LOCAL plan_cache_mode = force_generic_plan";
        PostgresTarget::execute(&mut tx, settings.to_owned()).await.unwrap();
        let statements = outbox.store.statements().into_iter();
        for (name, sql) in statements.filter(|(name, _)| ["settle_delete", "settle_by_range"].contains(name))
        {
            let sql = sql.replace("{picked}", BY_ID);
            let types = if name == "settle_delete" { "" } else { ", int8[]" };
            let prepare =
                format!("PREPARE {name} (text, int8, int8, int8, int8[], int4, uuid[]{types}) AS {sql}");
            PostgresTarget::execute(&mut tx, prepare).await.unwrap();
            let values = if name == "settle_delete" { "" } else { ", '{3}'" };
            let execute = format!("EXECUTE {name} ('i', 0, 1, 1, '{{1}}', 0, NULL{values})");
            let plan = PostgresTarget::plan(&mut tx, &execute).await.join("\n");
            let by_id = plan.lines().skip_while(|line| !line.contains("record_pkey")).nth(1);
            let by_id = by_id.is_some_and(|line| line.contains("Index Cond: ") && line.contains("id"));
            assert!(by_id && !plan.contains("Seq Scan"), "{name} at {records} records: {plan}");
        }
    }
}

/// A transaction of a user that has scheduled and is still open.
async fn open_transaction<T: Server>(outbox: &Outbox<T>) -> Tx<T> {
    let mut open = outbox.begin().await;
    let keys = ["order-1", "order-2", "order-3"];
    outbox.insert(&mut open, &keys.map(record)).await;
    let open_key = uuid::Uuid::now_v7().to_string();
    assert!(T::Db::insert_dedup_key(&mut open, &outbox.producer, open_key.as_str().into()).await.unwrap());
    T::Db::lock_keys(&mut open, &outbox.producer, &keys).await.unwrap();
    open
}

pub(crate) async fn an_open_user_transaction_holds_back_no_outcome<T: Server>(outbox: &Outbox<T>) {
    for completed in [Completed::Delete, Completed::Archive, Completed::Keep] {
        let ids = outbox.schedule_keys(&["order-1"; 8]).await;
        let open = open_transaction(outbox).await;
        let worker = promptly(outbox.join()).await;
        let mut worker = worker.over(outbox.store_that(completed));
        let one = OnFailure::Continue;
        promptly(worker.settle([(ids[0], 0, Change::Complete)])).await;
        promptly(worker.settle([(ids[1], 0, stop()), (ids[2], 0, Change::Hold { behind: ids[1] })])).await;
        promptly(worker.settle([(ids[1], 1, Change::CompleteAndResume)])).await;
        promptly(worker.settle([(ids[3], 0, retry_after(Duration::ZERO))])).await;
        promptly(worker.settle([(
            ids[4],
            0,
            Change::Fail { counted: true, error: "no".to_owned(), lane: one },
        )]))
        .await;
        promptly(worker.settle([(ids[5], 0, Change::Unroutable)])).await;
        promptly(worker.settle([(ids[5], 0, Change::Resume)])).await;
        // With an outdated count, the settle reads its records again.
        promptly(worker.settle([(ids[6], 7, Change::Complete), (ids[7], 0, Change::Complete)])).await;
        // MariaDB makes a subquery of a list of more than a thousand ids, unless its setting forbids it.
        let many = outbox.schedule_keys(&["order-2"; 1_500]).await;
        let done = many.iter().map(|id| settlement((*id, 0, Change::Complete))).collect();
        assert_eq!(promptly(worker.settle_all(done)).await.applied, 1_500);
        outbox.commit(open).await;
    }
}

pub(crate) async fn an_open_user_transaction_holds_back_no_repairing<T: Server>(outbox: &Outbox<T>) {
    let ids = outbox.schedule_keys(&["order-1", "order-2", "order-3", "order-1"]).await;
    let mut worker = outbox.join().await;
    for id in &ids[..3] {
        let lane = OnFailure::Block;
        worker.settle([(*id, 0, Change::Fail { counted: true, error: "no".to_owned(), lane })]).await;
    }
    worker.settle([(ids[3], 0, Change::Hold { behind: ids[0] })]).await;
    let _open = open_transaction(outbox).await;
    for (id, repair) in ids.iter().zip([Repair::Retry, Repair::Replace(b"{}".to_vec()), Repair::Discard]) {
        assert!(promptly(outbox.store.repair(*id, &repair)).await.unwrap(), "{repair:?}");
    }
    promptly(outbox.store.evict(worker.id, None)).await.unwrap();
    promptly(outbox.store.leave(worker.id)).await.unwrap();
    assert_eq!(promptly(outbox.store.purge_instances(Duration::ZERO)).await.unwrap(), 1);
}

pub(crate) async fn an_open_user_transaction_holds_back_no_purge<T: Server>(outbox: &Outbox<T>) {
    for completed in [Completed::Archive, Completed::Keep] {
        let ids = outbox.schedule_keys(&["order-1", "order-2"]).await;
        let mut worker = outbox.join().await.over(outbox.store_that(completed));
        worker.settle([(ids[0], 0, Change::Complete), (ids[1], 0, Change::Complete)]).await;
    }
    let mut tx = outbox.begin().await;
    assert!(T::Db::insert_dedup_key(&mut tx, &outbox.producer, "old".into()).await.unwrap());
    outbox.commit(tx).await;
    crate::outbox::a_moment().await;
    let _open = open_transaction(outbox).await;
    let purged = promptly(outbox.store.purge(Duration::ZERO, Duration::ZERO)).await.unwrap();
    assert_eq!(purged, 5, "two archived, two kept, one dedup key");
}

/// By the statistics of a hot key, any partition's head is near the start of the primary key. For each partition
/// without records, that plan would read the whole table.
pub(crate) async fn partitions_are_read_by_their_index_beside_a_hot_key(outbox: &Outbox<PostgresTarget>) {
    outbox.schedule_keys(&["hot"; 64]).await;
    double(outbox, 8).await;
    outbox.execute(PostgresTarget::ANALYZE).await;
    let mut tx = outbox.begin().await;
    let settings = "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; \
                    SET LOCAL enable_sort = off; SET LOCAL plan_cache_mode = force_generic_plan";
    PostgresTarget::execute(&mut tx, settings.to_owned()).await.unwrap();
    let statements = outbox.store.statements();
    for (name, values) in
        [("fetch_by_partition", "('{1}', '{}', 9, 9)"), ("find_head", "('{1}', '{}')"), ("first_passed", "")]
    {
        let (_, sql) = statements.iter().find(|(of, _)| *of == name).unwrap();
        let lists =
            [("{handlers}", ""), ("{partitions}", "1"), ("{to}", "16000"), ("{ids}", "1"), ("{skip}", "1")];
        let sql = lists.iter().fold(sql.to_string(), |sql, (token, value)| sql.replace(token, value));
        PostgresTarget::execute(&mut tx, format!("PREPARE {name} AS {sql}")).await.unwrap();
        let plan = PostgresTarget::plan(&mut tx, &format!("EXECUTE {name} {values}")).await.join("\n");
        assert!(plan.contains("record_pending"), "{name}: {plan}");
        let finds_key = plan.lines().any(|line| line.contains("Index Cond") && line.contains("hashtext"));
        assert_eq!(finds_key, name == "first_passed", "{name}: {plan}");
    }
}

/// A sort would read the whole backlog to find its first records.
pub(crate) async fn heads_are_found_without_a_sort<T: Server<Db = sqlx::MySql>>(outbox: &Outbox<T>) {
    let keys = Vec::from_iter((0..256).map(|number| format!("key-{number}")));
    outbox.schedule_keys(&Vec::from_iter(keys.iter().map(String::as_str))).await;
    double(outbox, 5).await;
    let (mut tx, statements) = (outbox.begin().await, outbox.store.statements());
    for name in ["find_head", "heads", "fetch_by_partition"] {
        let (_, sql) = statements.iter().find(|(of, _)| *of == name).unwrap();
        let explain =
            format!("EXPLAIN FORMAT=TRADITIONAL {}", filled(name, sql, 0).replace("{handlers}", ""));
        for row in sqlx::raw_sql(sqlx::AssertSqlSafe(explain)).fetch_all(&mut *tx).await.unwrap() {
            let extra: Option<String> = sqlx::Row::get_unchecked(&row, "Extra");
            assert!(!extra.unwrap_or_default().contains("filesort"), "{name}");
        }
    }
}

/// Otherwise the time of a bulk repair grows with the square of the blocked keys.
pub(crate) async fn a_repair_finds_its_stops_by_their_index(outbox: &Outbox<PostgresTarget>) {
    let keys = Vec::from_iter((0..1_000).map(|number| format!("order-{number}")));
    let ids = outbox.schedule_keys(&Vec::from_iter(keys.iter().map(String::as_str))).await;
    let fail = Change::Fail { counted: true, error: "no".to_owned(), lane: OnFailure::Block };
    let failures = ids.iter().map(|id| settlement((*id, 0, fail.clone()))).collect();
    outbox.join().await.settle_all(failures).await;
    outbox.execute(PostgresTarget::ANALYZE).await;
    // Only the repair's own transaction sees its statistics at once, so a trigger on its last write checks them.
    outbox
        .execute(
            "CREATE FUNCTION {outbox}no_scans() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
                 ASSERT pg_stat_get_xact_numscans('{outbox}lane'::regclass) = 0, 'the stops were scanned'; \
                 DELETE FROM {outbox}handler; RETURN NEW; END $$; \
             CREATE TRIGGER no_scans BEFORE UPDATE ON {outbox}meta FOR EACH ROW EXECUTE FUNCTION {outbox}no_scans(); \
             INSERT INTO {outbox}handler VALUES ('unchecked', 'unchecked')",
        )
        .await;
    // A new session has no statistics of earlier transactions.
    let store = outbox.store_that(Completed::Delete);
    assert_eq!(store.repair_all(&ids[..100], &Repair::Retry).await.unwrap(), 100);
    assert_eq!(store.routes().await.unwrap(), [], "the trigger has run");
}
