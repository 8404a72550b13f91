//! `migrate` on tables that exist.

use crate::{
    stage::Stage,
    target::{self, Target, on_each},
};

on_each!(a_repeated_migration_waits_for_nothing_and_repairs);

async fn a_repeated_migration_waits_for_nothing_and_repairs<T: Target>() {
    let Some(stage) = Stage::<T>::new().await else { return };
    let migrate = async || stage.inbox.migrate().await.unwrap();
    target::check_repeated_migration(
        stage.inbox.pool(),
        &stage.prefix,
        &["message"],
        &["message_finished"],
        migrate,
    )
    .await;
    stage.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn tables_later_in_the_search_path_are_not_taken_for_its_own() {
    let stage = Stage::<target::OnPostgres>::new().await.unwrap();
    stage.execute("CREATE SCHEMA {}tenant").await;
    let path = format!("{}tenant,public", stage.prefix);
    let options = (*stage.inbox.pool().connect_options()).clone().options([("search_path", path)]);
    let tenant = keylane_inbox::Inbox::builder(sqlx::PgPool::connect_lazy_with(options));
    tenant.table_prefix(stage.prefix.as_str()).build().unwrap().migrate().await.unwrap();
    assert_eq!(stage.count("{}tenant.{}meta").await, 1);

    let named =
        keylane_inbox::Inbox::builder(stage.inbox.pool().clone()).schema(format!("{}tenant", stage.prefix));
    let named = named.build().unwrap();
    let migrate = async || named.migrate().await.unwrap();
    migrate().await;
    let prefix = format!("{}tenant.inbox_", stage.prefix);
    target::check_repeated_migration(named.pool(), &prefix, &["message"], &["message_finished"], migrate)
        .await;
    stage.execute("DROP SCHEMA {}tenant CASCADE").await;
    stage.end().await;
}
