//! Scheduling through each adapter against a plain, prepared insert of the same row with that client, on PostgreSQL.
//!
//! ```text
//! KEYLANE_TEST_POSTGRES_URL=… cargo bench --all-features --manifest-path crates/adapters/Cargo.toml
//! ```
//!
//! Each transaction has one insert. Commits do not wait for the disk, which would hide any difference. The two kinds of
//! transaction alternate, and each round compares their median times.
#![allow(clippy::print_stdout, missing_docs)]

use std::time::Duration;

use anyhow::Result;
use keylane::{
    HandlerError, Outbox, OutboxEvent, handlers, outbox_handler,
    partition::Partition,
    sqlx::{self, AssertSqlSafe, Postgres},
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

const ROUNDS: usize = 7;
const PAIRS: u32 = 500;
const INSERT: &str = "INSERT INTO outbox_record (partition_no, record_key, handler, record_type, content_type, payload) \
                      VALUES ($1, $2, $3, $4, $5, $6)";
const NAMES: [&str; 3] = ["mailer", "order.placed", "application/json"];

#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "order.placed", key = "order-{id}")]
struct Placed {
    id: u32,
    goods: String,
}

#[outbox_handler(id = "mailer")]
async fn mail(_: Placed) -> Result<(), HandlerError> {
    Ok(())
}

/// The partition, key and payload, as a hand-written outbox would compute them.
fn row(event: &Placed) -> Result<(i16, String, Vec<u8>)> {
    let key = event.key().into_owned();
    Ok((Partition::of(&key).number().into(), key, serde_json::to_vec(event)?))
}

/// `transaction` inserts by hand if its flag is set.
async fn compare(name: &str, mut transaction: impl AsyncFnMut(&Placed, bool) -> Result<()>) -> Result<()> {
    let mut ratios = Vec::new();
    // The first round warms up.
    for _ in 0..=ROUNDS {
        let mut times = [Vec::new(), Vec::new()];
        for id in 0..2 * PAIRS {
            let (event, by_hand) = (Placed { id, goods: "lamp ".repeat(20) }, id % 2 == 1);
            let began = Instant::now();
            transaction(&event, by_hand).await?;
            times[usize::from(by_hand)].push(began.elapsed());
        }
        let [adapter, plain] = times.map(|mut times: Vec<Duration>| {
            times.sort();
            times[times.len() / 2].as_secs_f64()
        });
        ratios.push(plain / adapter);
    }
    let ratios = &mut ratios[1..];
    ratios.sort_by(f64::total_cmp);
    println!("{name:18} {:.2} ({:.2} to {:.2})", ratios[ROUNDS / 2], ratios[0], ratios[ROUNDS - 1]);
    Ok(())
}

macro_rules! sea {
    ($orm:ident, $execute:ident) => {
        async fn $orm(url: &str, outbox: &Outbox<Postgres>) -> Result<()> {
            use ::$orm::{ConnectionTrait, Database, DbBackend, Statement, TransactionTrait};
            use keylane_adapters::$orm::OutboxExt;
            let db = Database::connect(url).await?;
            compare(stringify!($orm), async |event, by_hand| {
                let tx = db.begin().await?;
                if by_hand {
                    let ((partition, key, payload), [a, b, c]) = (row(event)?, NAMES);
                    let values = [partition.into(), key.into(), a.into(), b.into(), c.into(), payload.into()];
                    tx.$execute(Statement::from_sql_and_values(DbBackend::Postgres, INSERT, values)).await?;
                } else {
                    outbox.on(&tx).schedule(event).await?;
                }
                Ok(tx.commit().await?)
            })
            .await
        }
    };
}

sea!(sea_orm, execute_raw);
sea!(sea_orm_1, execute);

diesel::table! {
    outbox_record (record_key) {
        partition_no -> SmallInt,
        record_key -> Text,
        handler -> Text,
        record_type -> Text,
        content_type -> Text,
        payload -> Binary,
    }
}

macro_rules! diesel_insert {
    ($event:ident) => {{
        use crate::outbox_record::dsl::*;
        use ::diesel::ExpressionMethods;
        let ((partition, key, bytes), [a, b, c]) = (row($event)?, NAMES);
        let names = (handler.eq(a), record_type.eq(b), content_type.eq(c));
        ::diesel::insert_into(outbox_record).values((
            partition_no.eq(partition),
            record_key.eq(key),
            names,
            payload.eq(bytes),
        ))
    }};
}

async fn diesel(url: &str, outbox: &Outbox<Postgres>) -> Result<()> {
    use ::diesel::{Connection, PgConnection, RunQueryDsl};
    use keylane_adapters::diesel::OutboxExt;
    let mut conn = PgConnection::establish(url)?;
    compare("diesel", async |event, by_hand| {
        conn.transaction(|tx| match by_hand {
            true => Ok(diesel_insert!(event).execute(tx).map(drop)?),
            false => Ok(outbox.on(tx).schedule(event).map(drop)?),
        })
    })
    .await
}

async fn diesel_async(url: &str, outbox: &Outbox<Postgres>) -> Result<()> {
    use ::diesel_async::{AsyncConnection, AsyncPgConnection, RunQueryDsl};
    use keylane_adapters::diesel_async::OutboxExt;
    let mut conn = AsyncPgConnection::establish(url).await?;
    compare("diesel_async", async |event, by_hand| {
        conn.transaction(async |tx| match by_hand {
            true => Ok(diesel_insert!(event).execute(tx).await.map(drop)?),
            false => Ok(outbox.on(tx).schedule(event).await.map(drop)?),
        })
        .await
    })
    .await
}

/// A bare client has no cache, so its plain insert is unnamed too.
async fn tokio_postgres(url: &str, outbox: &Outbox<Postgres>) -> Result<()> {
    use ::tokio_postgres::{NoTls, types::Type};
    use keylane_adapters::tokio_postgres::OutboxExt;
    let (mut client, connection) = ::tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    compare("tokio_postgres", async |event, by_hand| {
        let tx = client.transaction().await?;
        if by_hand {
            let ((partition, key, payload), [a, b, c], text) = (row(event)?, NAMES, || Type::TEXT);
            tx.execute_typed(
                INSERT,
                &[
                    (&partition, Type::INT2),
                    (&key, text()),
                    (&a, text()),
                    (&b, text()),
                    (&c, text()),
                    (&payload, Type::BYTEA),
                ],
            )
            .await?;
        } else {
            outbox.on(&tx).schedule(event).await?;
        }
        Ok(tx.commit().await?)
    })
    .await
}

async fn deadpool_postgres(url: &str, outbox: &Outbox<Postgres>) -> Result<()> {
    use ::deadpool_postgres::{Manager, Pool};
    use keylane_adapters::deadpool_postgres::OutboxExt;
    let mut client =
        Pool::builder(Manager::new(url.parse()?, ::tokio_postgres::NoTls)).build()?.get().await?;
    compare("deadpool_postgres", async |event, by_hand| {
        let tx = client.transaction().await?;
        if by_hand {
            let ((partition, key, payload), [a, b, c]) = (row(event)?, NAMES);
            tx.execute(&tx.prepare_cached(INSERT).await?, &[&partition, &key, &a, &b, &c, &payload]).await?;
        } else {
            outbox.on(&tx).schedule(event).await?;
        }
        Ok(tx.commit().await?)
    })
    .await
}

async fn sqlx_0_8(url: &str, outbox: &Outbox<Postgres>) -> Result<()> {
    use ::sqlx_0_8::{Connection, PgConnection};
    use keylane_adapters::sqlx_0_8::OutboxExt;
    let mut conn = PgConnection::connect(url).await?;
    compare("sqlx_0_8", async |event, by_hand| {
        let mut tx = conn.begin().await?;
        if by_hand {
            let ((partition, key, payload), [a, b, c]) = (row(event)?, NAMES);
            let insert =
                ::sqlx_0_8::query(INSERT).bind(partition).bind(key).bind(a).bind(b).bind(c).bind(payload);
            insert.execute(&mut *tx).await?;
        } else {
            outbox.on(&mut tx).schedule(event).await?;
        }
        Ok(tx.commit().await?)
    })
    .await
}

async fn all(url: &str) -> Result<()> {
    let outbox = Outbox::<Postgres>::from_url(url).handlers(handlers![mail]).build().await?;
    outbox.migrate().await?;
    // So that no client needs its feature for UUIDs.
    let ids = "ALTER TABLE outbox_record ALTER event_id SET DEFAULT '0198c2f6-0000-7000-8000-000000000000'";
    sqlx::raw_sql(ids).execute(outbox.pool()).await?;
    println!("throughput relative to a plain insert: median (range) of {ROUNDS} rounds");
    sea_orm(url, &outbox).await?;
    sea_orm_1(url, &outbox).await?;
    diesel(url, &outbox).await?;
    diesel_async(url, &outbox).await?;
    tokio_postgres(url, &outbox).await?;
    deadpool_postgres(url, &outbox).await?;
    sqlx_0_8(url, &outbox).await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let (url, name) =
        (keylane_testkit::url("KEYLANE_TEST_POSTGRES_URL"), format!("adapters_{}", std::process::id()));
    let server = sqlx::PgPool::connect(&url).await?;
    let run = async |sql: String| sqlx::raw_sql(AssertSqlSafe(sql)).execute(&server).await;
    run(format!("CREATE DATABASE {name}")).await?;
    run(format!("ALTER DATABASE {name} SET synchronous_commit = off")).await?;
    let measured = all(&format!("{}/{name}", url.rsplit_once('/').map_or(&*url, |(server, _)| server))).await;
    run(format!("DROP DATABASE {name} WITH (FORCE)")).await?;
    measured
}
