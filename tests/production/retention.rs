//! Retention across restarts.

use std::time::Duration;

use keylane::{Mode, database::Database};

use crate::{ledger::Ledger, recorder::eventually, stage::Stage, target::SqlTarget, user::User};

pub(crate) async fn a_start_does_not_postpone_the_purge<T: User + SqlTarget>(stage: &mut Stage<T>) {
    stage.config.retention.purge_interval = Duration::from_secs(3_600);
    let long_ago = if T::Db::NAME == "SQLite" { "0" } else { "'2001-01-01'" };
    for mode in [Mode::Partitioned, Mode::Claimed] {
        stage.config.mode = mode;
        stage
            .execute(&format!("INSERT INTO {{outbox}}dedup (dedup_key, created_at) VALUES ('a', {long_ago})"))
            .await;
        let (_, running) = stage.run([Ledger::default().keeper("books")]).await;
        let left = async || stage.execute("UPDATE {outbox}dedup SET dedup_key = 'a'").await;
        eventually("the purge", async || (left().await == 0).then_some(())).await;
        running.shutdown().await;
    }
}
