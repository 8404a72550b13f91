//! `migrate` on tables that exist.

use crate::{
    stage::Stage,
    target::{self, Target, on_each},
};

on_each!(a_repeated_migration_waits_for_nothing_and_repairs);

async fn a_repeated_migration_waits_for_nothing_and_repairs<T: Target>() {
    let Some(stage) = Stage::<T>::new().await else { return };
    let migrate = async || stage.locks.migrate().await.unwrap();
    target::check_repeated_migration(
        stage.locks.pool(),
        &stage.prefix,
        &["resource", "ticket"],
        &[],
        migrate,
    )
    .await;
    stage.end().await;
}
