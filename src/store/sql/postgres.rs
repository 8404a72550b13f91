//! PostgreSQL 15 and later.

use std::sync::Arc;

use futures::TryStreamExt;
use sqlx::{AssertSqlSafe, PgConnection, Postgres, postgres::PgArguments};

use self::{arrays::bind_columns, notifier::PgNotifier};
use super::{
    decode::{AFTER_RECORD, RecordRow, due_records, record, records},
    dialect::{Dialect, Family, Mark},
    driver::{Driver, DriverResult, Lasting, Outlet, Session, Value},
    engine,
    glue::{sqlx_codec, sqlx_database, sqlx_driver},
    insert::{Insert, Producer, extra_values, fill_extras},
    rows::kept_parts,
    statements::{Statements, fill, filled, here, of_due, of_handlers, safe},
};
use crate::{
    model::record::{NewRecord, Record, RecordId},
    partition::{Partition, PartitionSet},
    rules::fetch::{
        horizon::{Bystanders, Head, Horizon, Server},
        witnesses::{Snapshot, Witness},
    },
    store::{Allowance, FenceRow, Handlers, IdScan, Notifier, Pick, SchemaError, StoreSettings, Tables},
    support::naming,
};

mod arrays;
mod binary;
mod notifier;
mod sessions;
mod xids;

/// The most ids that the short statement of a scan skips, because it searches them for each row.
const SKIPPED_IN_PLAIN: usize = 8;

sqlx_codec!(Postgres, PgArguments);
sqlx_database!(Postgres, PgConnection, "PostgreSQL", |_| Ok(()));

impl Driver for Postgres {
    const FAMILY: Family = Family::Postgres;
    const DIALECT: Dialect = Dialect {
        question_marks: false,
        quote: "\"",
        now: "clock_timestamp()",
        age: "(extract(epoch FROM {since:@}) * 1000000)::int8",
        // Unlike clock_timestamp(), it can bound an index scan.
        ago: "statement_timestamp() - @ * interval '1 microsecond'",
        later: "clock_timestamp() + @::int8 * interval '1 microsecond'",
        at: "timestamptz 'epoch' + @::int8 * interval '1 microsecond'",
        epoch: "(extract(epoch FROM @) * 1000000)::int8",
        unlocked: "FOR KEY SHARE SKIP LOCKED",
        or_of_ranges: false,
        // One constant is parsed and planned much sooner than thousands.
        in_ids: "= ANY ('{{ids}}'::int8[])",
        joined: "string_agg((@)::text, ',')",
        int: "(@)::int8",
        exact: "@",
        insert_new: ("INSERT INTO", "ON CONFLICT DO NOTHING"),
        lock: "FOR UPDATE",
        by: "",
        // min and max read the whole index if the statistics say that the table has no rows.
        min_id: "(SELECT id FROM @ ORDER BY id LIMIT 1)",
        max_id: "(SELECT id FROM @ ORDER BY id DESC LIMIT 1)",
        lookup: "CROSS JOIN LATERAL (SELECT * FROM @1 l WHERE @2 OFFSET 0) l",
        delete: "DELETE FROM {outbox}@1",
        // A copy of a database has the same row on another server.
        identity: "format('database %s of server %s, made at %s', current_database(), \
                   (SELECT system_identifier FROM pg_control_system()), extract(epoch FROM created_at))",
        // The time since which this server counts statistics, before 1970 while it is a standby. A clean
        // restart keeps the time. A crash, after which the last commits may be lost, changes it, and each
        // copy of a server has another one.
        server: "(extract(epoch FROM pg_stat_get_bgwriter_stat_reset_time()) * 1000000)::int8 \
                 * (1 - 2 * pg_is_in_recovery()::int)",
        begin: "BEGIN ISOLATION LEVEL READ COMMITTED",
        mark: Mark {
            set: "SET LOCAL keylane.work = 'open'",
            take: None,
            condition: "AND current_setting('keylane.work', true) = 'open'",
            read: "SELECT (current_setting('keylane.work', true) IS NOT DISTINCT FROM 'open')::int::int8",
        },
    };

    fn open_session(pool: &sqlx::PgPool, _: Session) -> DriverResult<'static, PgConnection> {
        let options = sessions::options(pool);
        Box::pin(async move { sessions::open(&options).await })
    }

    fn set_up(conn: &mut PgConnection, session: Session) -> DriverResult<'_, ()> {
        Box::pin(sessions::set_up(conn, session))
    }

    fn may_name(pool: &sqlx::PgPool) -> bool {
        <Self as keylane_sql::SqlDatabase>::may_name(pool)
    }

    fn find_pooler(pool: &sqlx::PgPool) -> DriverResult<'_, Option<SchemaError>> {
        Box::pin(sessions::find_pooler(pool))
    }

    fn notifier(
        pool: &sqlx::PgPool,
        settings: &StoreSettings,
        outlet: Arc<dyn Outlet>,
    ) -> Option<Arc<dyn Notifier>> {
        Some(Arc::new(PgNotifier::new(pool, settings, outlet)))
    }

    fn open_lasting<'c>(
        pool: &'c sqlx::PgPool,
        settings: &'c StoreSettings,
        outlet: Arc<dyn Outlet>,
    ) -> DriverResult<'c, Box<dyn Lasting<Self>>> {
        Box::pin(PgNotifier::new(pool, settings, outlet).with_session())
    }

    fn check_server(conn: &mut PgConnection) -> DriverResult<'_, Option<SchemaError>> {
        Box::pin(async move {
            let facts = "SELECT version(), current_setting('server_version_num'), \
                         pg_is_in_recovery() OR current_setting('transaction_read_only') = 'on'";
            let row = sqlx::raw_sql(facts).fetch_all(conn).await?.pop().ok_or(sqlx::Error::RowNotFound)?;
            let (name, version, read_only): (String, String, bool) = sqlx::FromRow::from_row(&row)?;
            if let Some(refusal) = engine::refusal(&name) {
                return Ok(Some(refusal));
            }
            if version.parse::<u32>().unwrap_or(0) < 150_000 {
                let server = format!("PostgreSQL {version}");
                return Ok(Some(SchemaError::Server { server, needed: "PostgreSQL 15" }));
            }
            Ok(read_only.then_some(SchemaError::ReadOnly))
        })
    }

    fn fetch_by_partition<'c>(
        conn: &'c mut PgConnection,
        sql: &'c Arc<str>,
        partitions: &'c [Partition],
        pick: Pick<'c>,
    ) -> DriverResult<'c, Vec<Arc<Record>>> {
        let numbers: Vec<i16> = partitions.iter().map(|partition| i16::from(partition.number())).collect();
        let limit = i64::try_from(pick.limit).unwrap_or(i64::MAX);
        Box::pin(async move {
            let query = sqlx::query(of(sql, pick));
            records(query.bind(numbers).bind(pick.skip).bind(limit).bind(limit).fetch(conn), pick.bytes).await
        })
    }

    fn fetch_due<'c>(
        conn: &'c mut PgConnection,
        sql: &'c Arc<str>,
        partitions: PartitionSet,
        pick: Pick<'c>,
    ) -> DriverResult<'c, super::decode::DueRecords> {
        let numbers: Vec<i16> = partitions.iter().map(|partition| i16::from(partition.number())).collect();
        let limit = i64::try_from(pick.limit).unwrap_or(i64::MAX);
        Box::pin(async move {
            let query = sqlx::query(of(sql, pick)).bind(numbers).bind(pick.skip).bind(limit).bind(limit);
            let query = pick.due_up_to.into_iter().fold(query, |query, last| query.bind(last));
            due_records(query.fetch(conn), pick.bytes).await
        })
    }

    fn complete_at_once<'c>(
        conn: &'c mut PgConnection,
        sql: &'c Arc<str>,
        fence: FenceRow,
        ids: &'c [RecordId],
        last: Option<&'c [RecordId]>,
        (failures, events): (u32, Option<&'c [uuid::Uuid]>),
    ) -> DriverResult<'c, (i64, usize, (i64, Server))> {
        Box::pin(async move {
            let query = sqlx::query_as(AssertSqlSafe(Arc::clone(sql)))
                .bind(fence.instance.to_string())
                .bind(i64::from(fence.slot))
                .bind(fence.counter)
                .bind(fence.server.0)
                .bind(ids)
                .bind(i32::try_from(failures).unwrap_or(i32::MAX))
                .bind(events);
            let query = last.into_iter().fold(query, |query, last| query.bind(last));
            let (moved, applied, number, server): (i64, i64, i64, i64) = query.fetch_one(conn).await?;
            Ok((moved, usize::try_from(applied).unwrap_or(0), (number, Server(server))))
        })
    }

    fn scan_by_id<'c>(
        conn: &'c mut PgConnection,
        sql: &'c Statements,
        scan: IdScan<'c>,
    ) -> DriverResult<'c, (Vec<Arc<Record>>, Horizon)> {
        let count = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        Box::pin(async move {
            let (skip, bits) = (scan.skip_above(), scan.partitions.to_bytes().to_vec());
            let (limit, list) = (count(scan.pick.limit), count(scan.list));
            let end = scan.from.saturating_add(scan.reach);
            let is_plain = skip.len() <= SKIPPED_IN_PLAIN && scan.open.is_empty() && scan.list == 0;
            let query = match (&sql.scan_others, scan.within.split_last(), &sql.scan_plain) {
                (Some(others), Some(((first, last), ranges)), _) => {
                    let (firsts, lasts): (Vec<i64>, Vec<i64>) = ranges.iter().copied().unzip();
                    let query = sqlx::query(of(others, scan.pick)).bind(firsts).bind(lasts);
                    let query = query.bind(bits).bind(skip).bind(scan.open).bind(limit).bind(list);
                    query.bind(*first).bind(last.saturating_add(1))
                }
                (_, _, Some(plain)) if is_plain => {
                    let query = sqlx::query(of(plain, scan.pick)).bind(scan.from).bind(end);
                    query.bind(bits).bind(limit).bind(skip)
                }
                _ => {
                    let query = sqlx::query(of(&sql.scan_by_id, scan.pick)).bind(scan.from).bind(end);
                    query.bind(bits).bind(skip).bind(scan.open).bind(limit).bind(list)
                }
            };
            let mut rows = query.fetch(conn);
            let mut horizon = Horizon { snapshot: Some(Snapshot::default()), ..Horizon::default() };
            let (mut records, mut allowance) =
                (Vec::with_capacity(scan.pick.limit), Allowance::new(scan.pick.bytes));
            // Rows are decoded one by one, while the server still searches for more.
            while let Some(row) = rows.try_next().await? {
                match row.int(AFTER_RECORD)? {
                    Some(last_id) => {
                        let snapshot = Some(xids::snapshot(
                            &get::<String>(&row, AFTER_RECORD + 1)?.unwrap_or_default(),
                        )?);
                        let server = Server(get::<i64>(&row, AFTER_RECORD + 2)?.unwrap_or(0));
                        let visible = get::<Vec<i64>>(&row, AFTER_RECORD + 3)?.unwrap_or_default();
                        horizon = Horizon { server, last_id, snapshot, visible, ..Horizon::default() };
                    }
                    None if records.len() >= scan.pick.limit => {}
                    None => {
                        let record = record(&row, records.last())?;
                        allowance.take(record.size())?;
                        records.push(record);
                    }
                }
            }
            Ok((records, horizon))
        })
    }

    fn allocate_xid<'c>(
        conn: &'c mut PgConnection,
        sql: &'c Statements,
    ) -> DriverResult<'c, Option<(Witness, Server)>> {
        Box::pin(xids::allocate_xid(conn, sql))
    }

    fn find_bystanders<'c>(
        conn: &'c mut PgConnection,
        sql: &'c Statements,
        given: &'c [i64],
    ) -> DriverResult<'c, Option<Bystanders>> {
        Box::pin(xids::find_bystanders(conn, sql, given))
    }

    fn find_head<'c>(
        conn: &'c mut PgConnection,
        sql: &'c Statements,
        partitions: PartitionSet,
        skip: &'c [RecordId],
        handlers: &'c Handlers,
    ) -> DriverResult<'c, Head> {
        let numbers: Vec<i16> = partitions.iter().map(|partition| i16::from(partition.number())).collect();
        Box::pin(async move {
            let drawn = xids::allocate_xid(conn, sql).await?;
            let find = fill(&sql.find_head, &[("{handlers}", of_handlers(handlers))]);
            let (first, seen, server): (Option<i64>, String, i64) =
                sqlx::query_as(find).bind(numbers).bind(skip).fetch_one(conn).await?;
            // Numbers that another server has drawn do not count.
            let of_it = drawn.filter(|(_, of)| of.0 == server);
            let last_id = of_it.map_or(0, |(witness, _)| witness.last_id);
            let number = Some(of_it.map_or(0, |(witness, _)| witness.xid));
            let horizon = Horizon {
                server: Server(server),
                last_id,
                snapshot: Some(xids::snapshot(&seen)?),
                ..Horizon::default()
            };
            Ok(Head { first, horizon, xid: number })
        })
    }

    fn insert_rows<'c>(conn: &'c mut PgConnection, insert: Insert<'c>) -> DriverResult<'c, ()> {
        Box::pin(async move {
            match insert.rows {
                [row] => insert_one(conn, &insert, row).await,
                _ => insert_many(conn, &insert).await,
            }
        })
    }

    fn locks(producer: &Producer, sql: &Statements, keys: &[&str]) -> Vec<(String, Vec<Value>)> {
        let Some(sql) = &sql.lock_hashes else { return Vec::new() };
        let statement = |hashes: &[i32]| {
            let places = Vec::from_iter((0..hashes.len()).map(|at| format!("${}::int8::int4", at + 2)));
            let values =
                [LOCK_NAMESPACE].iter().chain(hashes).map(|number| i64::from(*number).into()).collect();
            (filled(sql, &[("{hashes}", format!("ARRAY[{}]", places.join(", ")))]), values)
        };
        kept_parts(&lock_hashes(&producer.tables, keys)).map(statement).collect()
    }

    sqlx_driver!(Postgres, PgConnection);
}

async fn insert_one(
    conn: &mut PgConnection,
    insert: &Insert<'_>,
    row: &NewRecord,
) -> Result<(), sqlx::Error> {
    let values = insert.values(Postgres::FAMILY, row).collect();
    let sql = safe(&insert.text(&Postgres::DIALECT, 1));
    bind(sqlx::query(sql), values).execute(conn).await.map(|_| ())
}

async fn insert_many(conn: &mut PgConnection, insert: &Insert<'_>) -> Result<(), sqlx::Error> {
    let extra = [("{extra}", extra_values(&Postgres::DIALECT, &insert.extras, 0))];
    let sql = fill_extras(here(&insert.producer.sql.insert_many)?, &insert.extras, &extra);
    let mut query = bind_columns(sqlx::query(safe(&sql)).persistent(naming::are_given()), insert.rows);
    for extra in &insert.extras {
        query = bind_one(query, extra.value.clone());
    }
    query.execute(conn).await.map(|_| ())
}

/// The namespace of the advisory locks of the strict order level: `keyl` in ASCII.
const LOCK_NAMESPACE: i32 = 0x6b65_796c;

/// Locks keys until the end of the user's transaction, so that the ids of a key follow its commits.
async fn lock_keys(conn: &mut PgConnection, producer: &Producer, keys: &[&str]) -> Result<(), sqlx::Error> {
    let hashes = lock_hashes(&producer.tables, keys);
    let sql = fill(here(&producer.sql.lock_hashes)?, &[("{hashes}", "$2::int4[]".to_owned())]);
    sqlx::query(sql)
        .persistent(naming::are_given())
        .bind(i64::from(LOCK_NAMESPACE))
        .bind(hashes)
        .execute(conn)
        .await
        .map(|_| ())
}

/// Fills the condition on the handlers into a fetch.
fn of(sql: &Arc<str>, pick: Pick<'_>) -> AssertSqlSafe<Arc<str>> {
    let matching = of_due(pick, pick.due_up_to.map(|_| "$5"));
    fill(sql, &[("{handlers}", of_handlers(pick.handlers)), ("{matching}", matching)])
}

/// The advisory locks of keys, in the order in which every producer takes them.
fn lock_hashes(tables: &Tables, keys: &[&str]) -> Vec<i32> {
    let mut hashes: Vec<i32> = keys.iter().map(|key| lock_hash(tables, key)).collect();
    hashes.sort_unstable();
    hashes.dedup();
    hashes
}

/// The advisory lock of a key: a hash of the key and the names of the tables.
fn lock_hash(tables: &Tables, key: &str) -> i32 {
    let hash = xxhash_rust::xxh3::xxh3_64(format!("{}\0{key}", tables.qualifier()).as_bytes());
    (hash & u64::from(u32::MAX)) as u32 as i32
}
