//! The statements, as data: one text for all databases where a fragment is all that differs.

use keylane_sql::{SqlDatabase, Tables};

use crate::{sources::TAG_BYTES, templates::Templates};

/// Takes messages: fresh ones, failed ones, and those whose owner's lease has ended.
macro_rules! take_upsert {
    ($after:literal) => {
        concat!(
            "INSERT INTO {inbox}message AS m \
               (consumer_group, token, owner, lease_until, event_id, status, attempts, received_at) \
             SELECT $1, $2, $3, {later:$4}, {each}, 'PROCESSING', 1, {now} {from} \
             ON CONFLICT (consumer_group, event_id) DO UPDATE SET status = 'PROCESSING', \
               attempts = m.attempts + 1, token = excluded.token, owner = excluded.owner, \
               lease_until = excluded.lease_until, finished_at = NULL \
             WHERE m.status = 'FAILED' OR (m.status = 'PROCESSING' AND m.lease_until < {now}) \
             RETURNING event_id",
            $after
        )
    };
}

pub(crate) const TAKE_SQLITE: &str = take_upsert!("");
/// The taking marks its transaction. If the work has ended the transaction, the messages cannot be finished.
pub(crate) const TAKE_POSTGRES: &str = take_upsert!(", set_config('keylane.inbox', m.token, true)");

/// `LAST_INSERT_ID` in the answer tells whether any of the messages was there before.
pub(crate) const TAKE_MYSQL: &str = "\
    INSERT INTO {inbox}message \
      (consumer_group, token, owner, lease_until, event_id, status, attempts, received_at) VALUES {rows} \
    ON DUPLICATE KEY UPDATE \
      attempts = attempts + IF(status = 'FAILED' OR (status = 'PROCESSING' AND lease_until < {now}), \
        LAST_INSERT_ID(1), LAST_INSERT_ID(1) - 1), \
      token = IF(status = 'FAILED' OR (status = 'PROCESSING' AND lease_until < {now}), VALUES(token), token), \
      owner = IF(token = VALUES(token), VALUES(owner), owner), \
      lease_until = IF(token = VALUES(token), VALUES(lease_until), lease_until), \
      finished_at = IF(token = VALUES(token), NULL, finished_at), \
      status = IF(token = VALUES(token), 'PROCESSING', status)";

pub(crate) const TAKE_MYSQL_ROW: &str = "($1, $2, $3, {later:$4}, $5, 'PROCESSING', 1, {now})";

/// The variable came in patch releases of several MariaDB series, so the version does not tell.
pub(crate) const HAS_SNAPSHOT_CHECK: &str = "SHOW VARIABLES LIKE 'innodb_snapshot_isolation'";
pub(crate) const WITHOUT_SNAPSHOT_CHECK: &str = "SET STATEMENT innodb_snapshot_isolation = OFF FOR ";

/// Writes the failure of a message whose taking was rolled back.
pub(crate) const WRITE_FAILURE_UPSERT: &str = "\
    INSERT INTO {inbox}message AS m (consumer_group, event_id, token, owner, cost_ms, error, status, attempts, \
      received_at, finished_at) \
    VALUES ($1, $2, $3, $4, $5, $6, 'FAILED', 1, {now}, {now}) \
    ON CONFLICT (consumer_group, event_id) DO UPDATE SET status = 'FAILED', attempts = m.attempts + 1, \
      cost_ms = excluded.cost_ms, error = excluded.error, finished_at = excluded.finished_at, lease_until = NULL \
    WHERE m.status = 'FAILED' OR (m.status = 'PROCESSING' AND m.lease_until < {now})";

pub(crate) const WRITE_FAILURE_MYSQL: &str = "\
    INSERT INTO {inbox}message (consumer_group, event_id, token, owner, cost_ms, error, status, attempts, \
      received_at, finished_at) \
    VALUES ($1, $2, $3, $4, $5, $6, 'FAILED', 1, {now}, {now}) \
    ON DUPLICATE KEY UPDATE \
      token = IF(status = 'FAILED' OR (status = 'PROCESSING' AND lease_until < {now}), VALUES(token), token), \
      attempts = attempts + IF(token = VALUES(token), 1, 0), \
      cost_ms = IF(token = VALUES(token), VALUES(cost_ms), cost_ms), \
      error = IF(token = VALUES(token), VALUES(error), error), \
      finished_at = IF(token = VALUES(token), VALUES(finished_at), finished_at), \
      lease_until = IF(token = VALUES(token), NULL, lease_until), \
      status = IF(token = VALUES(token), 'FAILED', status)";

const STATES: &str = "SELECT event_id, status, token, owner, {int:{left:lease_until}} FROM {inbox}message \
    WHERE consumer_group = $1 AND event_id {in:$2}{latest}";
// `NOT IN` and not `= 'PROCESSING'`: by the index on the status, each update would walk over all messages that had
// the status since the last vacuum. The primary key has the one row.
pub(crate) const FINISH: &str = "UPDATE {inbox}message SET status = 'SUCCESS', cost_ms = $1, finished_at = {now}, \
    lease_until = NULL, error = NULL \
    WHERE consumer_group = $2 AND token = $3 AND status NOT IN ('SUCCESS', 'FAILED') AND event_id {in:$4}";
/// As [`FINISH`], in the transaction that has taken the messages, so their rows exist. An `UPDATE` would be planned for each
/// message, or keep a plan that scans the table because it was small. A conflict is always found by the primary key.
pub(crate) const FINISH_MARKED_POSTGRES: &str = "\
    INSERT INTO {inbox}message AS m \
      (cost_ms, consumer_group, token, event_id, owner, status, attempts, received_at, finished_at) \
    SELECT $1::int8, $2::text, $3::text, x, '', 'SUCCESS', 1, {now}, {now} FROM unnest($4::text[]) AS x \
    WHERE current_setting('keylane.inbox', true) = $3 \
    ON CONFLICT (consumer_group, event_id) DO UPDATE SET status = 'SUCCESS', cost_ms = excluded.cost_ms, \
      finished_at = excluded.finished_at, lease_until = NULL, error = NULL \
    WHERE m.token = excluded.token AND m.status = 'PROCESSING'";
const FAIL: &str = "UPDATE {inbox}message SET status = 'FAILED', cost_ms = $1, error = $2, finished_at = {now}, \
    lease_until = NULL \
    WHERE consumer_group = $3 AND token = $4 AND event_id = $5 AND status NOT IN ('SUCCESS', 'FAILED')";
const RENEW: &str = "UPDATE {inbox}message SET lease_until = {later:$1} \
    WHERE consumer_group = $2 AND token = $3 AND event_id = $4 AND status NOT IN ('SUCCESS', 'FAILED')";
/// The row of an id leads to the rows of its other sources, so a purge must not delete it before them.
const RETAIN: &str =
    "UPDATE {inbox}message SET finished_at = {now} WHERE consumer_group = $1 AND event_id {in:$2}";
/// What a purge takes of the finished messages.
const OLD_FINISHED: &str = "finished_at < {ago:$2} ORDER BY finished_at";
// A message in PROCESSING has no `finished_at`. With this condition the index leads to the leases that have ended, and
// the purge neither reads nor locks messages that are being consumed.
const OLD_ABANDONED: &str = "finished_at IS NULL AND lease_until < {ago:$2} ORDER BY lease_until";
const COUNTS: &str = "SELECT consumer_group, status, {int:count(*)} FROM {inbox}message \
    WHERE event_id NOT LIKE '{mark}%' GROUP BY consumer_group, status";
// Rows of other groups can be much older, and come first in the index. One read finds where those of the given groups begin,
// so that the steps of the purge neither scan nor lock the others.
const OLDEST_OF_GROUPS: &str = "SELECT -{int:{left:finished_at}} FROM {inbox}message \
    WHERE status = $1 AND consumer_group {in:$2} AND finished_at < {ago:$3} ORDER BY finished_at LIMIT 1";
const OLD_OF_GROUPS: &str = "consumer_group {in:$2} AND finished_at < {ago:$3} AND finished_at > {ago:$4} \
    ORDER BY finished_at";
const ABANDONED_OF_GROUPS: &str =
    "consumer_group {in:$2} AND finished_at IS NULL AND lease_until < {ago:$3} ORDER BY lease_until";
/// Begins the id of a dead letter's mark.
pub(crate) const MARK_PREFIX: &str = "!dead-letter:";
const COUNT_MARKS: &str =
    "SELECT {int:count(*)}{with_marks} FROM {inbox}message WHERE consumer_group = $1 AND event_id {in:$2}";
const AGE: &str =
    "SELECT -{int:{left:received_at}} FROM {inbox}message WHERE consumer_group = $1 AND event_id = $2";
const DELETE_MARKS: &str = "DELETE FROM {inbox}message WHERE event_id LIKE '{mark}%' AND consumer_group = $1";
const COSTS: &str = "SELECT consumer_group, {int:count(*)}, {int:avg(cost_ms)}, {int:max(cost_ms)} \
    FROM {inbox}message WHERE status = 'SUCCESS' AND finished_at > {ago:$1} GROUP BY consumer_group";

/// The statements of one inbox. What is left in braces changes with each call.
#[derive(Debug)]
pub(crate) struct Statements {
    pub(crate) take: String,
    /// Like `take`, for a list whose ids each follow a tag of fixed width. Not used on MySQL.
    pub(crate) take_tagged: String,
    pub(crate) retain: String,
    pub(crate) take_row: String,
    pub(crate) states: String,
    pub(crate) finish: String,
    pub(crate) finish_marked: String,
    pub(crate) fail: String,
    pub(crate) renew: String,
    pub(crate) write_failure: String,
    pub(crate) purge_finished: String,
    pub(crate) purge_abandoned: String,
    pub(crate) oldest_of_groups: String,
    pub(crate) purge_finished_of_groups: String,
    pub(crate) purge_abandoned_of_groups: String,
    pub(crate) count_marks: String,
    pub(crate) delete_marks: String,
    pub(crate) age: String,
    pub(crate) counts: String,
    pub(crate) costs: String,
}

impl Statements {
    pub(crate) fn render<DB: SqlDatabase>(tables: &Tables) -> Self {
        let templates = Templates::of::<DB>();
        let (each, from) = templates.each;
        let text = |template: &str| {
            let template =
                template.replace("{each}", each).replace("{from}", from).replace("{mark}", MARK_PREFIX);
            DB::DIALECT.render(&template.replace("{latest}", templates.latest), tables)
        };
        let tagged = (templates.take)
            .replace("{each}", &format!("substr({each}, {})", TAG_BYTES + 1))
            .replace("$3", &format!("$3 || rtrim(substr({each}, 1, {TAG_BYTES}))"));
        let purge = |old, limit| text(&templates.purge.replace("$3", limit).replace("{old}", old));
        Self {
            take: text(templates.take),
            take_tagged: text(&tagged),
            retain: text(RETAIN),
            take_row: text(TAKE_MYSQL_ROW),
            states: text(STATES),
            finish: text(FINISH),
            finish_marked: text(templates.finish_marked),
            fail: text(FAIL),
            renew: text(RENEW),
            write_failure: text(templates.write_failure),
            purge_finished: purge(OLD_FINISHED, "$3"),
            purge_abandoned: purge(OLD_ABANDONED, "$3"),
            oldest_of_groups: text(OLDEST_OF_GROUPS),
            purge_finished_of_groups: purge(OLD_OF_GROUPS, "$5"),
            purge_abandoned_of_groups: purge(ABANDONED_OF_GROUPS, "$4"),
            count_marks: text(&COUNT_MARKS.replace("{with_marks}", templates.limits.with_marks)),
            delete_marks: text(DELETE_MARKS),
            age: text(AGE),
            counts: text(COUNTS),
            costs: text(COSTS),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_left_open_but_lists() {
        let all = Statements::render::<sqlx::MySql>(&Tables::of("inbox"));
        assert!(!all.finish.contains('$') && all.finish.ends_with("event_id IN ({list})"), "{}", all.finish);
        assert!(all.states.ends_with("FOR UPDATE"), "{}", all.states);
        for text in [&all.take_row, &all.fail, &all.renew, &all.write_failure, &all.counts] {
            assert!(!text.contains(['{', '$']), "{text}");
        }
        for text in [&all.purge_finished, &all.purge_abandoned] {
            assert!(!text.contains(['{', '$']), "{text}");
        }
    }
}
