//! One contract for all adapters, on real servers. It needs all features: run `dev/full.d/adapters`.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a case fails by panicking")]

mod clients;
mod inbox;
mod outbox;
mod particular;
mod purge;
mod rig;

use keylane_testkit::outbox::target::{MariaDbTarget, MySqlTarget, PostgresTarget, SqliteTarget};

use crate::rig::{Rig, Server};

/// The cases share one set of tables, because migrating takes longer than they do.
async fn contract<T: Server>(mut rig: Rig<T>) {
    outbox::a_commit_delivers_and_a_rollback_does_not(&mut rig).await;
    outbox::options_reach_the_handler(&mut rig).await;
    outbox::many_events_keep_their_order(&mut rig).await;
    outbox::a_dedup_key_schedules_once(&mut rig).await;
    outbox::cancelling_follows_the_transaction(&mut rig).await;
    outbox::debouncing_keeps_the_last_committed_event(&mut rig).await;
    outbox::strict_order_holds_its_locks_until_the_commit(&mut rig).await;
    outbox::a_missing_transaction_is_reported(&mut rig).await;
    outbox::a_transaction_that_the_server_has_ended_is_reported(&mut rig).await;
    inbox::a_message_has_its_effect_once(&mut rig).await;
    inbox::failed_work_leaves_the_rest_of_the_transaction(&mut rig).await;
    inbox::ids_stay_text(&mut rig).await;
    inbox::a_claimed_message_is_in_progress(&mut rig).await;
    inbox::rivals_have_one_effect(&mut rig).await;
    inbox::work_that_commits_is_reported(&mut rig).await;
    outbox::errors_have_a_class_and_no_payload(&mut rig).await;
    rig.erase().await;
}

macro_rules! contracts {
    ($($client:ident: $($name:ident = $target:ident $(with $connection:ty)?),*;)*) => {$(
        mod $client {
            use super::*;
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $name() {
                    let Some(rig) = Rig::<$target>::open(clients::$client $(::<_, $connection>)?).await else { return };
                    contract(rig).await;
                }
            )*
        }
    )*};
}

type AsyncSqlite = ::diesel_async::sync_connection_wrapper::SyncConnectionWrapper<::diesel::SqliteConnection>;

contracts! {
    sea_orm: postgres = PostgresTarget, mariadb = MariaDbTarget, mysql = MySqlTarget, sqlite = SqliteTarget;
    sea_orm_1: postgres = PostgresTarget, mariadb = MariaDbTarget, mysql = MySqlTarget, sqlite = SqliteTarget;
    diesel:
        postgres = PostgresTarget with ::diesel::PgConnection,
        mariadb = MariaDbTarget with ::diesel::MysqlConnection,
        mysql = MySqlTarget with ::diesel::MysqlConnection,
        sqlite = SqliteTarget with ::diesel::SqliteConnection;
    diesel_async:
        postgres = PostgresTarget with ::diesel_async::AsyncPgConnection,
        mariadb = MariaDbTarget with ::diesel_async::AsyncMysqlConnection,
        mysql = MySqlTarget with ::diesel_async::AsyncMysqlConnection,
        sqlite = SqliteTarget with AsyncSqlite;
    tokio_postgres: postgres = PostgresTarget;
    deadpool_postgres: postgres = PostgresTarget;
    sqlx_0_8_postgres: postgres = PostgresTarget;
    sqlx_0_8_mysql: mariadb = MariaDbTarget, mysql = MySqlTarget;
    sqlx_0_8_sqlite: sqlite = SqliteTarget;
}
