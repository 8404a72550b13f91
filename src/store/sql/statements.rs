//! All statements: each is a file in `statements/`, rendered once per store and once for the producers of an
//! outbox, for its database and tables, and filled per call with the values of the call.

use std::sync::Arc;

use sqlx::AssertSqlSafe;

use super::dialect::{Dialect, Family};
use crate::{
    model::name::Name,
    store::{Completed, Handlers, Pick, Tables},
};

macro_rules! statements {
    (
        shared: $($folder:literal [$($shared:ident)*])*;
        own: $($own:ident)*; postgres: $($postgres:ident)*; mysql: $($mysql:ident)*;
    ) => {
        /// The statements of one store, rendered up to the tokens that each call fills.
        #[derive(Debug)]
        pub(crate) struct Statements {
            $($(pub(crate) $shared: Arc<str>,)*)*
            $(pub(crate) $own: Arc<str>,)*
            $(pub(crate) $postgres: Option<Arc<str>>,)*
            $(pub(crate) $mysql: Option<Arc<str>>,)*
        }

        impl Statements {
            pub(crate) fn render(dialect: &Dialect, family: Family, tables: &Tables) -> Self {
                let render = |template: &str| Arc::from(dialect.render(template, tables));
                let only = |of: Family, template: &str| (family == of).then(|| render(template));
                Self {
                    $($($shared: render(template!($folder, $shared)),)*)*
                    $($own: render(match family {
                        Family::Postgres => template!("postgres/", $own),
                        Family::MySql => template!("mysql/", $own),
                        Family::Sqlite => template!("sqlite/", $own),
                    }),)*
                    $($postgres: only(Family::Postgres, template!("postgres/", $postgres)),)*
                    $($mysql: only(Family::MySql, template!("mysql/", $mysql)),)*
                }
            }

            /// The same statements, each after this text.
            pub(crate) fn prefixed(&self, prefix: &str) -> Self {
                let prefixed = |sql: &Arc<str>| Arc::from(format!("{prefix}{sql}"));
                Self {
                    $($($shared: prefixed(&self.$shared),)*)*
                    $($own: prefixed(&self.$own),)*
                    $($postgres: self.$postgres.as_ref().map(prefixed),)*
                    $($mysql: self.$mysql.as_ref().map(prefixed),)*
                }
            }

            /// All statements with their names.
            pub(crate) fn named(&self) -> Vec<(&'static str, Arc<str>)> {
                let everywhere = [
                    $($((stringify!($shared), &self.$shared),)*)*
                    $((stringify!($own), &self.$own),)*
                ];
                let some = [
                    $((stringify!($postgres), &self.$postgres),)*
                    $((stringify!($mysql), &self.$mysql),)*
                ];
                let some = some.into_iter().filter_map(|(name, sql)| Some((name, sql.as_ref()?)));
                everywhere.into_iter().chain(some).map(|(name, sql)| (name, Arc::clone(sql))).collect()
            }
        }
    };
}

/// The text of a statement's file.
macro_rules! template {
    ($folder:literal, $name:ident) => {
        include_str!(concat!("statements/", $folder, stringify!($name), ".sql"))
    };
}

statements! {
    shared:
        "cluster/" [join_instance join_fence beat view evict_silent evict_overdue close_fences declare_lock
            claim owned release release_all drain_instance stop_instance old_instances purge_instances
            purge_fences reports write_report join_claimer suspicions calm_partitions calls_of_gone
            count_crash count_crash_of_calls]
        "fetch/" [id_bounds ids_after list_ready first_pending stops_of_keys next_id reread_records delayed_slice without_handler]
        "settle/" [move_fence move_marked_fence lock_records invalidate_fence read_fence complete_delete
            complete_keep copy_to_archive copy_to_dead_letters lowest_archived renumber_archived still_due
            mark_undelivered mark_errors unlocked_records probe_records probe_archive]
        "failing/" [start_failing backdate_failing restart_failing failing_for still_waiting release_failing]
        "lanes/" [reason_of_lanes stop_lanes set_aside count_held lock_lanes held_without_lane share_stops
            resume_lanes begin_release release_step stop_release return_some stops lanes_of lane_window
            unlocked_lanes split_stops recall]
        "monitor/" [counts count_lanes stopped_lanes failed failed_ids instances partitions sample event_of
            orphaned_lanes unroutable_handlers held held_ids held_behind dead_letters dead_letter_ids
            record_states dead_letter_summaries any_record stalled_lanes many_failed event_window
            event_records event_dead_letters stops_of_records most_held in_stage in_stage_window many_of_status row_window
            waits key_archived key_dead_letters]
        "repair/" [lock_failed repair_retry repair_replace repair_discard end_tracking_of lock_held
            discard_held replace_held retry_held lock_dead_letters schedule_dead_letters delete_dead_letters
            history_end replay marks requests set_requests lock_waiting lock_not_due make_due rows_of_key
            erased_links delete_records delete_archived erase_lanes dedup_page delete_dedup_keys changes existing
            backlog_window lock_undelivered]
        "purge/" [old_completed old_archived old_dedup]
        "testing/" [testing_unfinished testing_has_work testing_skip_backoff testing_delayed testing_requeue
            testing_shorten testing_age testing_age_dedup]
        "periodic/" [read_periodic insert_periodic advance_periodic delete_periodic]
        "rates/" [wakeable wake]
        "routes/" [routes retire_handler retire_type publish_successor successor_of other_successors
            inherit_routes publications switches set_paused]
        "schedule/" [insert_rows insert_dedup_key free_dedup_key]
        "claimed/" [mode claimed_enter claimed_find_one claimed_find_woken claimed_take claimed_renew claimed_held claimed_delete
            claimed_keep claimed_archive claimed_release claimed_crashes]
        "schema/" [fill_partitions meta shape write_version identity count_change count_partitions probe_write
            probe_primary shape_of_8 shape_of_9 shape_of_12 history_since_10];
    own: publish_routes fetch_by_partition fetch_due cancel write_failures scan_by_id last_id find_head stops_by_key return_held held_of_lane track_call delete_old
        claimed_find_pending claimed_find_by_id claimed_find_due claimed_read claimed_fail read_ready census heads front history
        lock_session check_locks key_state first_passed keep_shared waiting_since key_records missing_key_indexes;
    postgres: beat_and_view bystanders scan_others scan_plain settle_delete settle_archive settle_keep allocate_xid
        work_delete work_archive work_keep insert_many insert_deduplicated lock_hashes id_sequence ids_ahead policies locations enter_schema
        unkeyed_index may_read_periodic;
    mysql: ahead below below_by_partition below_of_handlers below_of_keys pending_below crowded held_behind_stops late unlocked_keys find_cancelled claimed_lock lock_keys
        id_settings record_definition other_engines erase_key lock_routes interrupted_migrations resumed_migration keyed_indexes await_table many_records
        lossy_routines routines;
}

impl Statements {
    /// The statement that writes the fence row and completions at once, on databases that can.
    pub(crate) fn settle_at_once(&self, completed: Completed) -> Option<&Arc<str>> {
        match completed {
            Completed::Delete => self.settle_delete.as_ref(),
            Completed::Archive => self.settle_archive.as_ref(),
            Completed::Keep => self.settle_keep.as_ref(),
        }
    }

    /// The same in the transaction of a handler.
    pub(crate) fn work_at_once(&self, completed: Completed) -> Option<&Arc<str>> {
        match completed {
            Completed::Delete => self.work_delete.as_ref(),
            Completed::Archive => self.work_archive.as_ref(),
            Completed::Keep => self.work_keep.as_ref(),
        }
    }
}

/// A statement that some databases have. The drivers of the others do not ask for it.
pub(crate) fn here(sql: &Option<Arc<str>>) -> Result<&Arc<str>, sqlx::Error> {
    sql.as_ref().ok_or_else(elsewhere)
}

/// The error of a statement that other databases have.
pub(crate) fn elsewhere() -> sqlx::Error {
    sqlx::Error::Configuration("no such statement on this database".into())
}

/// Declares a rendered statement as safe. Its text holds only words of the library, validated names and
/// integers.
pub(crate) fn safe(sql: &Arc<str>) -> AssertSqlSafe<Arc<str>> {
    AssertSqlSafe(Arc::clone(sql))
}

/// Fills the last tokens of a rendered statement for one call: lists of integers, or parameters.
pub(crate) fn fill(sql: &str, values: &[(&str, String)]) -> AssertSqlSafe<Arc<str>> {
    AssertSqlSafe(Arc::from(filled(sql, values)))
}

/// Fills tokens as [`fill`] does, into a text.
pub(crate) fn filled(sql: &str, values: &[(&str, String)]) -> String {
    let mut sql = sql.to_owned();
    for (token, value) in values {
        sql = sql.replace(token, value);
    }
    sql
}

/// A statement that completes records, with their last error among the columns that it archives if the archive has that.
pub(crate) fn archiving(archive: &crate::store::ArchiveColumns, sql: &str) -> Arc<str> {
    filled(sql, &[("{error_column}", if archive.has_error() { ", last_error" } else { "" }.to_owned())])
        .into()
}

/// Statements without parameters as one text, which costs one round trip.
pub(crate) fn together(statements: impl IntoIterator<Item = String>) -> AssertSqlSafe<Arc<str>> {
    AssertSqlSafe(Vec::from_iter(statements).join("; ").into())
}

/// Integers of the library as a list in a statement. An empty list matches nothing.
pub(crate) fn list(numbers: impl IntoIterator<Item = i64>) -> String {
    let mut text = String::new();
    for number in numbers {
        if !text.is_empty() {
            text.push(',');
        }
        text.push_str(&number.to_string());
    }
    if text.is_empty() { "NULL".to_owned() } else { text }
}

/// A name that the builder has validated, as a text in a statement.
pub(crate) fn literal(name: &str) -> String {
    format!("'{}'", name.replace('\'', "''"))
}

/// A condition on the handler, empty for all handlers. Ids of handlers need no quoting: they are valid names,
/// as the builder has checked.
pub(crate) fn of_handlers(handlers: &Handlers) -> String {
    let quoted = |name: &Name| literal(name);
    match handlers {
        Handlers::Every => String::new(),
        Handlers::Only(one) => format!(" AND handler = {}", quoted(one)),
        Handlers::AnyOf(some) if some.is_empty() => " AND 1 = 0".to_owned(),
        Handlers::AnyOf(some) => {
            format!(" AND handler IN ({})", Vec::from_iter(some.iter().map(quoted)).join(", "))
        }
        Handlers::Except(others) if others.is_empty() => String::new(),
        Handlers::Except(others) => {
            let others: Vec<String> = others.iter().map(quoted).collect();
            format!(" AND handler NOT IN ({})", others.join(", "))
        }
    }
}

/// A condition on the due records that a fetch leaves out. `up_to` is the value or the parameter of `pick.due_up_to`.
pub(crate) fn of_due(pick: Pick<'_>, up_to: Option<impl std::fmt::Display>) -> String {
    let only_retries = if pick.not_due.is_empty() { "" } else { " AND last_error IS NOT NULL" };
    // The sum keeps the planner from walking the primary key.
    let up_to = up_to.map_or(String::new(), |last| format!(" AND id + 0 <= {last}"));
    of_handlers(&Handlers::Except(pick.not_due.to_vec())) + only_retries + &up_to
}

/// The statements without MariaDB's snapshot check, once the server is known to have it.
pub(super) type Unchecked = std::sync::OnceLock<Option<Box<Statements>>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_list_matches_nothing() {
        assert_eq!(list([]), "NULL");
        assert_eq!(list([3, 1, 2]), "3,1,2");
    }
}
