//! Whether the space of delivered records is reclaimed.

use std::time::Duration;

use keylane::Config;
use tokio::time::{Instant, sleep};

use super::{finding::Checked, server::judge, setup::is_record_table};
use crate::{
    database::{AnyOutbox, Family},
    rights,
};

/// The rows from which the size of a record is estimated.
const SAMPLE: u32 = 10_000;
/// By default a standby reports its oldest snapshot every 10 s.
const FEEDBACK: Duration = Duration::from_secs(12);

pub(super) async fn bloat(outbox: &dyn AnyOutbox, config: &Config, mebibytes: u32) -> Checked {
    let (table, bytes) = (rights::name(outbox, config, "record"), u64::from(mebibytes) << 20);
    let (sql, remedy) = match outbox.family() {
        Family::Postgres => (
            format!(
                // Vacuum resets the count of dead rows but keeps their pages, so the size of the live rows is estimated from a
                // sample instead: 300 bytes for the other columns and the indexes, and half again for partly filled pages.
                "SELECT format('the record table takes %s, of which about %s are dead rows or free space', \
                               pg_size_pretty(total), pg_size_pretty(round(total - live))) \
                 FROM (SELECT pg_total_relation_size(oid) AS total, greatest(reltuples, pg_stat_get_live_tuples(oid)) AS estimate \
                       FROM pg_class WHERE oid = '{table}'::regclass) t, \
                 LATERAL ( \
                     SELECT 1.5 * coalesce(avg(size), 0) \
                            * CASE WHEN count(*) < {SAMPLE} THEN count(*) ELSE greatest(count(*), estimate::numeric) END AS live \
                     FROM (SELECT 300 + pg_column_size(payload) + pg_column_size(record_key) \
                                  + coalesce(pg_column_size(headers), 0) + coalesce(pg_column_size(last_error), 0) AS size \
                           FROM {table} WHERE total > {bytes} LIMIT {SAMPLE}) sample \
                 ) l WHERE total - live > {bytes} \
                 UNION ALL SELECT 'autovacuum is off' FROM pg_class WHERE oid = '{table}'::regclass \
                   AND (current_setting('autovacuum') = 'off' OR reloptions::text ~* 'autovacuum_enabled=(f|of|n|0)')"
            ),
            format!(
                "enable autovacuum, end long transactions, and run VACUUM {table}; VACUUM FULL also shrinks the files, \
                 but blocks producers while it runs"
            ),
        ),
        Family::MySql => (
            format!(
                "SELECT CONCAT(data_free >> 20, ' MiB are unused') FROM information_schema.tables \
                 WHERE {} AND data_free > {bytes}",
                is_record_table(config)
            ),
            format!("OPTIMIZE TABLE {table}"),
        ),
        Family::Sqlite => (
            format!(
                "SELECT (freelist_count * page_size >> 20) || ' MiB of the file are unused' \
                 FROM pragma_freelist_count, pragma_page_size WHERE freelist_count * page_size > {bytes}"
            ),
            "run VACUUM while no worker is running".to_owned(),
        ),
    };
    Ok(judge(
        "bloat",
        &outbox.texts(sql).await?,
        &format!("at most {mebibytes} MiB are unused, by estimate"),
        &remedy,
    ))
}

/// Standbys and slots whose snapshot is older than any on the primary. The server does not record for how long, so this
/// watches whether it advances.
pub(super) async fn standbys(outbox: &dyn AnyOutbox, longest: Duration) -> Checked {
    let holders = "SELECT format('%s holds back vacuum at transaction %s', who, horizon) FROM ( \
                       SELECT format('the standby %L (pid %s)', application_name, pid) AS who, backend_xmin AS horizon \
                       FROM pg_stat_replication \
                       UNION ALL SELECT format('the replication slot %L', slot_name), xmin FROM pg_replication_slots \
                   ) t WHERE age(horizon) > age(pg_snapshot_xmin(pg_current_snapshot())::xid) ORDER BY age(horizon) DESC LIMIT 5";
    let deadline = Instant::now() + longest.min(FEEDBACK);
    let mut stuck = outbox.texts(holders.to_owned()).await?;
    while !stuck.is_empty() && Instant::now() < deadline {
        sleep(Duration::from_millis(250)).await;
        let now = outbox.texts(holders.to_owned()).await?;
        stuck.retain(|holder| now.contains(holder));
    }
    let remedy =
        "end the long query on the standby, turn its hot_standby_feedback off, or drop the unused slot";
    Ok(judge("standbys", &stuck, "none holds back vacuum", remedy))
}

/// Rows that two purges in a row should have deleted.
pub(super) async fn retention(outbox: &dyn AnyOutbox, config: &Config) -> Checked {
    let retention = &config.retention;
    let mut overdue = Vec::new();
    for (table, rows, kept_for) in [
        ("record", "status = 1 AND completed_at", retention.completed_for),
        ("archive", "completed_at", retention.completed_for),
        ("dedup", "created_at", retention.dedup_for),
    ] {
        let seconds = kept_for.saturating_add(retention.purge_interval.saturating_mul(2)).as_secs();
        let limit = match outbox.family() {
            Family::Postgres => format!("now() - interval '{seconds} seconds'"),
            Family::MySql => format!("UTC_TIMESTAMP() - INTERVAL {seconds} SECOND"),
            Family::Sqlite => format!("(unixepoch() - {seconds}) * 1000000"),
        };
        let name = rights::name(outbox, config, table);
        if !outbox
            .texts(format!("SELECT 'found' FROM {name} WHERE {rows} < {limit} LIMIT 1"))
            .await?
            .is_empty()
        {
            overdue.push(format!(
                "{name} has rows beyond their retention of {}",
                humantime::format_duration(kept_for)
            ));
        }
    }
    let remedy = "workers purge them: check that one is running with these settings, and look for failed purges in its log";
    Ok(judge("retention", &overdue, "no row is overdue for its purge", remedy))
}
