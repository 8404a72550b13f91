//! The test takes a database of its own on the server of `KEYLANE_TEST_POSTGRES_URL`.

use diesel::{QueryDsl, sql_query};
use keylane::{ScheduleOptions, testing};

use super::*;

#[test]
fn the_printed_migrations_are_those_of_this_release() -> anyhow::Result<()> {
    let outbox = Outbox::<Postgres>::migrations();
    assert!(include_str!("../migrations/0002_keylane/up.sql").starts_with(&outbox.up(0, 7)?));
    assert_eq!(include_str!("../migrations/0003_keylane_8/up.sql"), outbox.up(7, 8)?);
    assert_eq!(include_str!("../migrations/0004_keylane_10/up.sql"), outbox.up(8, 10)?);
    assert_eq!(include_str!("../migrations/0005_keylane_11/up.sql"), outbox.up(10, 11)?);
    assert_eq!(include_str!("../migrations/0006_keylane_12/up.sql"), outbox.up(11, 12)?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_order_is_invoiced_once_and_the_inbox_is_purged() -> anyhow::Result<()> {
    let (url, name) =
        (std::env::var("KEYLANE_TEST_POSTGRES_URL")?, format!("diesel_shop_{}", std::process::id()));
    let mut server = AsyncPgConnection::establish(&url).await?;
    sql_query(format!("CREATE DATABASE {name}")).execute(&mut server).await?;
    let (db, outbox) = open(&format!("{}/{name}", url.rsplit_once('/').unwrap_or_default().0)).await?;
    let (mut conn, order) = (db.get().await?, OrderPlaced { id: 2 });

    let elsewhere = server.transaction(async |tx| anyhow::Ok(outbox.on(tx).schedule(&order).await?)).await;
    assert!(format!("{elsewhere:?}").contains("the same database"), "{elsewhere:?}");
    let outside = outbox.on(&mut conn).schedule(&order).await;
    assert!(outside.is_err_and(|error| error.to_string().contains("with Diesel")));

    place(&db, &outbox, 1).await?;
    // The same event twice, as a handler sees it after a crash.
    conn.transaction(async |tx| {
        let again = ScheduleOptions::new().event_id(outbox.on(tx).schedule(&order).await?.event_id);
        anyhow::Ok(outbox.on(tx).schedule_all_with([&order], again).await?)
    })
    .await?;
    testing::run_until_idle(&outbox).await?;
    let invoiced = invoices::table.select(invoices::order_id).order(invoices::order_id);
    assert_eq!(invoiced.load::<i64>(&mut conn).await?, [1, 2]);

    let age = || sql_query("UPDATE inbox_message SET finished_at = now() - interval '8 days'");
    assert_eq!(age().execute(&mut conn).await?, 2);
    let (running, began) = (outbox.start().await?, tokio::time::Instant::now());
    while sql_query("SELECT FROM inbox_message").execute(&mut conn).await? > 0 {
        assert!(began.elapsed() < Duration::from_secs(60), "the inbox was not purged");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    running.shutdown().await;

    let mut harness = AsyncMigrationHarness::new(conn);
    harness.revert_last_migration(MIGRATIONS).map_err(anyhow::Error::from_boxed)?;
    harness.run_pending_migrations(MIGRATIONS).map_err(anyhow::Error::from_boxed)?;
    harness.revert_all_migrations(MIGRATIONS).map_err(anyhow::Error::from_boxed)?;
    let Err(missing) = Inbox::new(outbox.pool().clone()).purge(Duration::ZERO).await else {
        anyhow::bail!("the inbox remains")
    };
    assert_eq!(keylane::HandlerError::new(missing).text(1_000).matches("call `migrate`").count(), 1);
    sql_query(format!("DROP DATABASE {name} WITH (FORCE)")).execute(&mut server).await?;
    Ok(())
}

#[tokio::test]
async fn a_url_that_requires_tls_names_the_feature() -> anyhow::Result<()> {
    let url = std::env::var("KEYLANE_TEST_POSTGRES_URL")? + "?sslmode=require";
    let migrated = Outbox::<Postgres>::from_url(url).build().await?.migrate().await;
    assert!(format!("{migrated:?}").contains("tls-rustls"), "{migrated:?}");
    Ok(())
}
