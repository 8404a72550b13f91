//! Conditions on the server that weaken a guarantee or slow delivery down. Each query returns a line per problem.

use std::time::Duration;

use keylane::sqlx;
use tokio::time::timeout;

use super::{
    finding::{Checked, Finding, LIMIT, ok, warn},
    innodb,
};
use crate::database::{AnyOutbox, Family};

pub(super) async fn durability(outbox: &dyn AnyOutbox) -> Checked {
    let (sql, remedy) = match outbox.family() {
        Family::Postgres => (
            "SELECT name || ' is off' FROM pg_settings \
             WHERE name IN ('fsync', 'full_page_writes', 'synchronous_commit') AND setting = 'off'",
            "turn it on, or a crash can lose transactions whose events were delivered",
        ),
        Family::MySql => (
            "SELECT 'innodb_flush_log_at_trx_commit is not 1' FROM DUAL WHERE @@innodb_flush_log_at_trx_commit IN (0, 2)",
            "set it to 1, or a crash can lose transactions whose events were delivered",
        ),
        Family::Sqlite => return Ok(ok("durability", "not applicable: each SQLite connection sets its own")),
    };
    Ok(judge("durability", &outbox.texts(sql.to_owned()).await?, "commits are flushed to disk", remedy))
}

/// The workers' pools are unknown, so each counts with one connection.
pub(super) async fn connections(outbox: &dyn AnyOutbox) -> Checked {
    const PER_WORKER: usize = 5;
    let sql = match outbox.family() {
        Family::Postgres => {
            "SELECT least(current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int, \
                 nullif(rolconnlimit, -1), nullif(datconnlimit, -1))::text \
             FROM pg_roles, pg_database WHERE rolname = session_user AND datname = current_database()"
        }
        Family::MySql => {
            "SELECT CAST(LEAST(@@max_connections, IF(@@max_user_connections > 0, @@max_user_connections, @@max_connections)) AS CHAR)"
        }
        Family::Sqlite => return Ok(ok("connections", "not applicable: SQLite has no limit")),
    };
    let limit = outbox.texts(sql.to_owned()).await?.concat();
    let limit: usize = limit.parse().map_err(|error| sqlx::Error::Decode(Box::new(error)))?;
    let overview =
        outbox.admin().overview().await.map_err(|error| sqlx::Error::Io(std::io::Error::other(error)))?;
    let needed = (overview.workers.len() + 1) * PER_WORKER;
    let message = format!("the workers and one more for a deploy need at least {needed} of {limit}");
    let remedy = "raise max_connections, or the limit of the user or database: each worker needs four besides its pool";
    Ok(if needed <= limit { ok("connections", message) } else { warn("connections", message, remedy) })
}

/// Only a warning: the coordinator is safe, and no session can see where the producers connect.
pub(super) async fn citus(outbox: &dyn AnyOutbox) -> Option<Finding> {
    if outbox.family() != Family::Postgres {
        return None;
    }
    let sql = "SELECT extname::text FROM pg_extension WHERE extname = 'citus'";
    timeout(LIMIT, outbox.texts(sql.to_owned())).await.ok()?.ok()?.pop()?;
    Some(warn(
        "engine",
        "Citus is untested, and each of its nodes allocates ids from its own range",
        "leave the outbox tables unsharded, connect only to the coordinator, and run `keylane certify`",
    ))
}

/// Advice rather than a warning: it is MariaDB's default, and harmless without triggers, which this user may not see.
pub(super) async fn triggers(outbox: &dyn AnyOutbox) -> Option<Finding> {
    if outbox.family() != Family::MySql {
        return None;
    }
    let sql = "SELECT CAST(@@innodb_autoinc_lock_mode AS CHAR) FROM DUAL WHERE @@innodb_autoinc_lock_mode IN (0, 1)";
    let mode = timeout(LIMIT, outbox.texts(sql.to_owned())).await.ok()?.ok()?.pop()?;
    let advice = format!(
        "if a trigger schedules events, set innodb_autoinc_lock_mode = 2 and restart the server: in mode {mode}, a \
         statement on many rows blocks or fails other producers"
    );
    Some(ok("triggers", advice))
}

const PREPARED: &str = "a prepared transaction keeps delivered records from being cleaned up, and has no session to end: have its \
                        transaction manager commit it or roll it back, because only that knows what the other participants did";

pub(super) async fn transactions(outbox: &dyn AnyOutbox, longest: Duration) -> Checked {
    let seconds = longest.as_secs_f64();
    let (sql, remedy) = match outbox.family() {
        Family::Postgres => (
            format!(
                "SELECT format('%s has been open for %s', who, date_trunc('second', now() - began)) FROM ( \
                     SELECT format('pid %s (%s)', pid, usename) AS who, xact_start AS began FROM pg_stat_activity \
                     WHERE datname = current_database() AND backend_type = 'client backend' \
                       AND coalesce(backend_xid, backend_xmin) IS NOT NULL \
                     UNION ALL SELECT format('prepared transaction %L', gid), prepared FROM pg_prepared_xacts \
                 ) t WHERE extract(epoch FROM now() - began) > {seconds} ORDER BY began LIMIT 5"
            ),
            "it keeps vacuum from removing delivered records: end it, if necessary with pg_terminate_backend(PID)",
        ),
        // trx_started is in the time zone of the system.
        Family::MySql => (
            format!(
                "SELECT CONCAT('connection ', id, ' has had a transaction open for ', age, 's') FROM ( \
                     SELECT trx_mysql_thread_id AS id, \
                            TIMESTAMPDIFF(SECOND, trx_started, CONVERT_TZ(UTC_TIMESTAMP(), '+00:00', 'SYSTEM')) AS age \
                     FROM information_schema.innodb_trx \
                 ) t WHERE age > {seconds} ORDER BY age DESC LIMIT 5"
            ),
            "it keeps InnoDB from purging delivered records: end it, if necessary with KILL",
        ),
        Family::Sqlite => return Ok(ok("transactions", "not applicable: SQLite does not list them")),
    };
    let mut fine = format!("none is older than {}", humantime::format_duration(longest));
    let restricted = "SELECT '' WHERE NOT pg_has_role('pg_read_all_stats', 'USAGE')";
    if outbox.family() == Family::Postgres && !outbox.texts(restricted.to_owned()).await?.is_empty() {
        fine.push_str(" among those of this user; seeing others needs pg_read_all_stats");
    }
    let problems = match outbox.texts(sql).await {
        Err(error) if innodb::is_unlistable(&error) => innodb::long_transactions(outbox, longest).await?,
        listed => listed?,
    };
    let (mut lines, mut remedies) = (Vec::new(), Vec::new());
    for problem in problems {
        // InnoDB lists a prepared transaction that has outlived its connection under this id.
        let line = match problem.strip_prefix("connection 0 has had a transaction") {
            Some(age) => format!("prepared transaction (XA RECOVER shows its id) has been{age}"),
            None => problem,
        };
        let remedy = if line.starts_with("prepared") { PREPARED } else { remedy };
        if !remedies.contains(&remedy) {
            remedies.push(remedy);
        }
        lines.push(line);
    }
    Ok(judge("transactions", &lines, &fine, &remedies.join("; ")))
}

pub(super) fn judge(check: &'static str, problems: &[String], fine: &str, remedy: &str) -> Finding {
    if problems.is_empty() { ok(check, fine) } else { warn(check, problems.join("; "), remedy) }
}
