//! The parts that are the same for each sqlx driver, as macros: sqlx's types differ only by name, and generic
//! code would have to repeat the bounds of its traits everywhere.

/// The methods of a driver that are the same for each database.
macro_rules! sqlx_driver {
    ($database:ty, $connection:ty) => {
        fn execute<'c>(
            conn: &'c mut $connection,
            sql: sqlx::AssertSqlSafe<std::sync::Arc<str>>,
            values: Vec<crate::store::sql::driver::Value>,
        ) -> crate::store::sql::driver::DriverResult<'c, u64> {
            Box::pin(async move {
                let done = match values.is_empty() {
                    true => sqlx::raw_sql(sql).execute(conn).await?,
                    false => bind(sqlx::query::<$database>(sql), values).execute(conn).await?,
                };
                Ok(done.rows_affected())
            })
        }

        fn query<'c>(
            conn: &'c mut $connection,
            sql: sqlx::AssertSqlSafe<std::sync::Arc<str>>,
            values: Vec<crate::store::sql::driver::Value>,
            kinds: &'static [crate::store::sql::driver::Kind],
        ) -> crate::store::sql::driver::DriverResult<'c, Vec<crate::store::sql::driver::Row>> {
            Box::pin(async move {
                let rows = bind(sqlx::query::<$database>(sql), values).fetch_all(conn).await?;
                rows.iter().map(|row| cells(row, kinds)).collect()
            })
        }

        fn query_text<'c>(
            conn: &'c mut $connection,
            sql: sqlx::AssertSqlSafe<std::sync::Arc<str>>,
            kinds: &'static [crate::store::sql::driver::Kind],
        ) -> crate::store::sql::driver::DriverResult<'c, Vec<crate::store::sql::driver::Row>> {
            Box::pin(async move {
                let rows = sqlx::raw_sql(sql).fetch_all(conn).await?;
                rows.iter().map(|row| cells(row, kinds)).collect()
            })
        }

        fn read_claimed(
            conn: &mut $connection,
            sql: sqlx::AssertSqlSafe<std::sync::Arc<str>>,
            bytes: usize,
        ) -> crate::store::sql::driver::DriverResult<'_, Vec<std::sync::Arc<crate::model::record::Record>>> {
            Box::pin(async move {
                // The text differs each time. PostgreSQL sends times in the form that is read here only to a
                // query that was prepared; on MySQL, preparing would cost a round trip.
                let rows = match Self::FAMILY {
                    crate::store::sql::dialect::Family::Postgres => {
                        sqlx::query(sql).persistent(false).fetch(conn)
                    }
                    _ => sqlx::raw_sql(sql).fetch(conn),
                };
                use crate::store::sql::decode::{claimed_record, read_records};
                read_records(rows, bytes, |row, before| claimed_record(row, before).map(Some)).await
            })
        }

        fn script<'c>(
            conn: &'c mut $connection,
            sql: sqlx::AssertSqlSafe<std::sync::Arc<str>>,
        ) -> crate::store::sql::driver::DriverResult<'c, ()> {
            Box::pin(async move { sqlx::raw_sql(sql).execute(conn).await.map(|_| ()) })
        }

        fn begin_work<'c>(
            conn: &'c mut $connection,
            sql: sqlx::AssertSqlSafe<std::sync::Arc<str>>,
        ) -> crate::store::sql::driver::DriverResult<'c, ()> {
            use sqlx::SqlSafeStr;
            use sqlx_core::transaction::TransactionManager;
            Box::pin(<$database as sqlx::Database>::TransactionManager::begin(conn, Some(sql.into_sql_str())))
        }

        fn commit_work(conn: &mut $connection) -> crate::store::sql::driver::DriverResult<'_, ()> {
            use sqlx_core::transaction::TransactionManager;
            Box::pin(<$database as sqlx::Database>::TransactionManager::commit(conn))
        }

        fn roll_back_work(conn: &mut $connection) -> crate::store::sql::driver::DriverResult<'_, ()> {
            use sqlx_core::transaction::TransactionManager;
            // SQLite would not report the failure of a queued rollback.
            if Self::FAMILY == crate::store::sql::dialect::Family::Sqlite {
                return Box::pin(<$database as sqlx::Database>::TransactionManager::rollback(conn));
            }
            Box::pin(async { Ok(keylane_sql::Rollback::default().run::<$database>(conn).await?) })
        }

        fn depth(conn: &mut $connection) -> crate::store::sql::driver::DriverResult<'_, usize> {
            use sqlx_core::transaction::TransactionManager;
            Box::pin(async {
                // SQLite runs in a separate thread and counts the rollback later: the ping waits until it
                // has.
                if Self::FAMILY == crate::store::sql::dialect::Family::Sqlite {
                    sqlx::Connection::ping(&mut *conn).await?;
                }
                Ok(<$database as sqlx::Database>::TransactionManager::get_transaction_depth(conn))
            })
        }

        fn close(conn: $connection) -> crate::store::sql::driver::DriverResult<'static, ()> {
            Box::pin(sqlx::Connection::close(conn))
        }

        fn class_of(error: &dyn sqlx::error::DatabaseError) -> crate::store::ErrorClass {
            <$database as keylane_sql::SqlDatabase>::class_of(error)
        }

        fn code_of(error: &dyn sqlx::error::DatabaseError) -> String {
            <$database as keylane_sql::SqlDatabase>::code_of(error)
        }

        type Lent = keylane_sql::Borrowed<$database>;

        fn lend(pool: &sqlx::Pool<$database>) -> crate::store::sql::driver::DriverResult<'_, Self::Lent> {
            Box::pin(keylane_sql::Borrowed::from(pool))
        }

        fn disconnect_on_drop(lent: &mut Self::Lent) {
            lent.disconnect_on_drop();
        }

        fn is_unused(pool: &sqlx::Pool<$database>) -> bool {
            pool.size() == 0
        }

        fn exhausted_size(pool: &sqlx::Pool<$database>) -> Option<u32> {
            Some(pool.size())
                .filter(|size| *size >= pool.options().get_max_connections() && pool.num_idle() == 0)
        }

        fn close_event(pool: &sqlx::Pool<$database>) -> sqlx::pool::CloseEvent {
            pool.close_event()
        }

        fn close_lent(lent: Self::Lent) -> futures::future::BoxFuture<'static, ()> {
            Box::pin(lent.close())
        }

        fn return_connection(lent: Self::Lent) {
            lent.keep();
        }

        fn migrate<'c>(
            conn: &'c mut $connection,
            migrator: &'c sqlx::migrate::Migrator,
        ) -> crate::handler::BoxFuture<'c, Result<(), sqlx::migrate::MigrateError>> {
            Box::pin(migrator.run_direct(None, conn, false))
        }
    };
}

/// The free functions beside [`sqlx_driver`], which need the row and argument types by name.
macro_rules! sqlx_codec {
    ($database:ty, $arguments:ty) => {
        type Row = <$database as sqlx::Database>::Row;

        fn bind<'q>(
            query: sqlx::query::Query<'q, $database, $arguments>,
            values: Vec<crate::store::sql::driver::Value>,
        ) -> sqlx::query::Query<'q, $database, $arguments> {
            values.into_iter().fold(query.persistent(crate::support::naming::are_given()), bind_one)
        }

        fn bind_one<'q>(
            query: sqlx::query::Query<'q, $database, $arguments>,
            value: crate::store::sql::driver::Value,
        ) -> sqlx::query::Query<'q, $database, $arguments> {
            use crate::store::sql::driver::Value;
            match value {
                Value::Int(number) => query.bind(number),
                Value::SmallInt(number) => query.bind(number),
                Value::Text(text) => query.bind(text),
                Value::Bytes(bytes) => query.bind(bytes),
                Value::Uuid(uuid) => query.bind(uuid),
                Value::Null => query.bind(None::<String>),
            }
        }

        fn get<'r, T>(row: &'r Row, column: usize) -> Result<Option<T>, sqlx::Error>
        where
            T: sqlx::Decode<'r, $database>,
        {
            sqlx::Row::try_get_unchecked::<Option<T>, _>(row, column)
        }

        fn cells(
            row: &Row,
            kinds: &[crate::store::sql::driver::Kind],
        ) -> Result<crate::store::sql::driver::Row, sqlx::Error> {
            use crate::store::sql::driver::{Cell, Kind};
            let mut cells = Vec::with_capacity(kinds.len());
            for (column, kind) in kinds.iter().enumerate() {
                cells.push(match kind {
                    Kind::Int => get::<i64>(row, column)?.map_or(Cell::Null, Cell::Int),
                    // A malformed row is listed with placeholders, so that it can be repaired.
                    Kind::Text => match get::<String>(row, column) {
                        Ok(text) => text.map_or(Cell::Null, Cell::Text),
                        Err(_) => {
                            let bytes = get::<Vec<u8>>(row, column)?.unwrap_or_default();
                            Cell::Text(String::from_utf8_lossy(&bytes).into_owned())
                        }
                    },
                    Kind::Bytes => get::<Vec<u8>>(row, column)?.map_or(Cell::Null, Cell::Bytes),
                    Kind::Uuid => {
                        get(row, column).unwrap_or(Some(uuid::Uuid::nil())).map_or(Cell::Null, Cell::Uuid)
                    }
                });
            }
            Ok(crate::store::sql::driver::Row(cells))
        }
    };
}

/// The public side of a database, the same for each sqlx driver.
macro_rules! sqlx_database {
    ($database:ty, $connection:ty, $name:literal, $check_pool:expr) => {
        impl crate::database::sealed::Sealed for $database {}
        impl crate::database::sealed::Sealed for sqlx::Pool<$database> {}
        impl crate::database::sealed::Sealed for $connection {}

        impl crate::database::Pool for sqlx::Pool<$database> {
            type Database = $database;
        }

        impl crate::database::SqlDatabase for $database {
            fn statements(
                producer: &Self::Producer,
                records: &[crate::model::record::NewRecord],
                dedup_key: Option<crate::model::record::DedupKey<'_>>,
                strict: bool,
            ) -> Result<Vec<crate::model::statement::Statement>, crate::store::StoreError> {
                crate::store::sql::statements_of::<$database>(producer, records, dedup_key, strict)
            }

            fn script_of(tables: &crate::store::Tables, wanted: crate::store::Script) -> String {
                crate::store::sql::script::<$database>(tables, wanted)
            }

            fn writer<'a>(
                producer: &'a Self::Producer,
                client: &'a mut dyn crate::model::client::AnyClient,
            ) -> Box<dyn crate::database::Writer + 'a> {
                Box::new(crate::store::sql::foreign::Foreign::<$database>::new(producer, client))
            }

            fn pool_of(url: &str) -> Result<Self::Pool, crate::store::OpenError> {
                crate::store::sql::url::lazy_pool(url)
            }
        }

        impl crate::database::HasDatabase for $connection {
            type Database = $database;
        }

        impl crate::database::Database for $database {
            const NAME: &'static str = $name;
            type Pool = sqlx::Pool<$database>;
            type Connection = $connection;
            type Transaction = crate::store::sql::connection::open_transaction::OpenTransaction<$database>;
            type Producer = crate::store::sql::Producer;

            fn producer(tables: &crate::store::Tables) -> Self::Producer {
                use crate::store::sql::{Producer, driver::Driver};
                Producer::new(&Self::DIALECT, Self::FAMILY, tables)
            }

            fn begin(
                pool: &Self::Pool,
            ) -> crate::handler::BoxFuture<'_, Result<Self::Transaction, crate::store::StoreError>> {
                Box::pin(async {
                    let begun = async {
                        let mut lent = <Self as crate::store::sql::driver::Driver>::lend(pool).await?;
                        crate::store::sql::connection::work::begin_checked::<$database>(&mut lent).await?;
                        Ok(crate::store::sql::connection::open_transaction::OpenTransaction::on(lent))
                    };
                    begun.await.map_err(|error| crate::store::sql::store_error::<$database>("begin", error))
                })
            }

            fn commit(
                mut tx: Self::Transaction,
            ) -> crate::handler::BoxFuture<'static, Result<(), crate::store::StoreError>> {
                use crate::store::sql::{connection::work, driver::Driver, store_error};
                Box::pin(async move {
                    work::check::<$database>(&mut tx).await?;
                    let committed = <$database as Driver>::commit_work(&mut tx).await;
                    match committed {
                        Ok(()) if work::restore_autocommit::<$database>(&mut tx).await.is_ok() => tx.keep(),
                        Ok(()) => drop(tx),
                        Err(_) => Self::roll_back(tx),
                    }
                    committed.map_err(|error| store_error::<$database>("commit", error))
                })
            }

            fn commit_intact(
                mut tx: Self::Transaction,
            ) -> crate::handler::BoxFuture<'static, Result<(), crate::store::StoreError>> {
                use crate::store::sql::{connection::work, dialect::Family, driver::Driver};
                // SQLite's own COMMIT fails once the transaction has ended.
                if Self::FAMILY == Family::Sqlite {
                    return <Self as crate::database::Database>::commit(tx);
                }
                Box::pin(async move {
                    work::check::<$database>(&mut tx).await?;
                    let committed = work::commit_intact::<$database>(&mut tx).await;
                    match committed {
                        Ok(()) => tx.keep(),
                        Err(_) => Self::roll_back(tx),
                    }
                    committed
                })
            }

            fn roll_back(tx: Self::Transaction) {
                tx.end_with(|conn| crate::store::sql::connection::work::roll_back::<$database>(conn));
            }

            fn in_transaction(
                conn: &mut Self::Connection,
            ) -> crate::handler::BoxFuture<'_, Result<bool, crate::store::StoreError>> {
                Box::pin(async move {
                    use keylane_sql::Probe;

                    use crate::store::sql::{connection::work, dialect::Family, driver::Driver, store_error};
                    let family = <$database as keylane_sql::SqlDatabase>::DIALECT.family;
                    let failed = |error| store_error::<$database>("find transaction", error);
                    if !sqlx::Connection::is_in_transaction(conn) {
                        return conn.has_transaction(family).await.map_err(failed);
                    }
                    // With autocommit off, whatever follows a rollback is rolled back too.
                    let is_safe = Self::FAMILY == Family::MySql && crate::support::supervised::contains(conn);
                    match !is_safe && conn.has_lost_transaction(family).await.map_err(failed)? {
                        true => Err(work::already_ended()),
                        false => Ok(true),
                    }
                })
            }

            fn insert<'a>(
                conn: &'a mut Self::Connection,
                producer: &'a Self::Producer,
                records: &'a [crate::model::record::NewRecord],
            ) -> crate::handler::BoxFuture<'a, Result<(), crate::store::StoreError>> {
                Box::pin(crate::store::sql::insert::<$database>(conn, producer, records))
            }

            fn insert_dedup_key<'a>(
                conn: &'a mut Self::Connection,
                producer: &'a Self::Producer,
                dedup_key: crate::model::record::DedupKey<'a>,
            ) -> crate::handler::BoxFuture<'a, Result<bool, crate::store::StoreError>> {
                use crate::store::sql::{producer::insert_dedup_key, store_error, wire::Native};
                Box::pin(async move {
                    let new = insert_dedup_key::<Self>(&mut Native::<Self>(conn), producer, dedup_key).await;
                    new.map_err(|error| store_error::<Self>("insert dedup key", error))
                })
            }

            fn insert_deduplicated<'a>(
                conn: &'a mut Self::Connection,
                producer: &'a Self::Producer,
                dedup_key: crate::model::record::DedupKey<'a>,
                records: &'a [crate::model::record::NewRecord],
            ) -> Option<crate::handler::BoxFuture<'a, Result<bool, crate::store::StoreError>>> {
                crate::store::sql::producer::insert_deduplicated::<Self>(conn, producer, dedup_key, records)
            }

            fn lock_keys<'a>(
                conn: &'a mut Self::Connection,
                producer: &'a Self::Producer,
                keys: &'a [&'a str],
            ) -> crate::handler::BoxFuture<'a, Result<(), crate::store::StoreError>> {
                Box::pin(async move {
                    let locked = lock_keys(conn, producer, keys).await;
                    locked.map_err(|error| crate::store::sql::store_error::<$database>("lock keys", error))
                })
            }

            fn waiting_since<'a>(
                conn: &'a mut Self::Connection,
                producer: &'a Self::Producer,
                of: (&'a str, &'a str),
            ) -> crate::handler::BoxFuture<
                'a,
                Result<Option<crate::model::record::Waiting>, crate::store::StoreError>,
            > {
                use crate::store::sql::{cancel::waiting_since, store_error, wire::Native};
                Box::pin(async move {
                    let waiting = waiting_since::<Self>(&mut Native::<Self>(conn), producer, of).await;
                    waiting.map_err(|error| store_error::<Self>("debounce", error))
                })
            }

            fn cancel<'a>(
                conn: &'a mut Self::Connection,
                producer: &'a Self::Producer,
                cancel: &'a crate::model::record::Cancel,
            ) -> crate::handler::BoxFuture<'a, Result<u64, crate::store::StoreError>> {
                use crate::store::sql::{cancel::cancel_records, store_error, wire::Native};
                Box::pin(async move {
                    let cancelled = cancel_records::<Self>(&mut Native::<Self>(conn), producer, cancel).await;
                    cancelled.map_err(|error| store_error::<Self>("cancel", error))
                })
            }

            fn pool_size(pool: &Self::Pool) -> Option<u32> {
                Some(pool.options().get_max_connections())
            }

            fn check_pool(
                pool: &Self::Pool,
                limit: std::time::Duration,
            ) -> crate::handler::BoxFuture<'_, Result<(), crate::store::StoreError>> {
                use crate::store::sql::connection::{call::within, exhaustion::name_exhaustion};
                Box::pin(async move {
                    let acquired = within::<Self, _>("begin", limit, pool.acquire()).await;
                    acquired.map(drop).map_err(|error| name_exhaustion::<Self>(pool, error))
                })
            }

            fn names_statements(pool: &Self::Pool) -> bool {
                <$database as crate::store::sql::driver::Driver>::may_name(pool)
            }

            fn open(
                pool: &Self::Pool,
                settings: crate::store::StoreSettings,
            ) -> Result<std::sync::Arc<dyn crate::store::Store>, crate::store::OpenError> {
                let check: fn(&Self::Pool) -> Result<(), crate::store::OpenError> = $check_pool;
                check(pool)?;
                Ok(std::sync::Arc::new(crate::store::sql::SqlStore::<$database>::new(pool.clone(), settings)))
            }

            fn transactional(
                pool: &Self::Pool,
                settings: &crate::store::StoreSettings,
                call: std::sync::Arc<dyn crate::handler::TransactionalBatchCall<Self>>,
            ) -> std::sync::Arc<dyn crate::store::TransactionalRun> {
                let settings = settings.clone();
                std::sync::Arc::new(crate::store::sql::SqlTransactional::new(pool.clone(), settings, call))
            }
        }
    };
}

pub(crate) use sqlx_codec;
pub(crate) use sqlx_database;
pub(crate) use sqlx_driver;
