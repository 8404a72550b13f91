//! Databases as they are operated: truncated tables, altered sequences, unusual server settings and rows
//! written by hand.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a case fails by panicking")]

mod archived_errors;
mod backlogs;
mod copies;
mod dedup_keys;
mod demoted;
mod erasure;
mod handles;
mod handover;
mod handshakes;
mod health;
mod held;
mod histories;
mod ids;
mod ignored;
mod locked_rows;
mod malformed;
mod migrating;
mod monitoring;
mod mysql_family;
mod pool;
mod postgres_server;
#[cfg(unix)]
mod private_mariadb;
mod read_splitting;
mod repairs;
mod replays;
mod retention;
mod retired_types;
mod searches;
mod slow_statements;
mod snapshots;
mod sql_producers;
mod stalls;
mod stored;
mod testing;
mod tuning;

use keylane_testkit::outbox::{ledger, recorder, stage, target, user};

/// Runs each case on each of these databases, with tables of its own.
macro_rules! cases {
    ($targets:tt $($theme:ident { $($case:ident)* })*) => {$($(
        cases!(@ $theme $case $targets);
    )*)*};
    (@ $theme:ident $case:ident [$($name:ident: $target:ident),*]) => {
        mod $case {$(
            keylane_testkit::test_on! { $name;
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $name() {
                    let Some(mut stage) = crate::stage::Stage::<crate::target::$target>::open().await else { return };
                    crate::$theme::$case(&mut stage).await;
                    stage.erase().await;
                }
            }
        )*}
    };
}

cases! {
    [postgres: PostgresTarget, mariadb: MariaDbTarget, mysql: MySqlTarget, sqlite: SqliteTarget]
    ids {
        a_dead_letter_with_a_reused_id_is_kept
        an_archived_record_with_a_reused_id_is_kept
        a_truncate_during_a_call_loses_nothing
        an_outcome_never_applies_to_another_event
        a_lane_of_a_truncated_record_is_released
        a_reused_id_inherits_no_crashes
    }
    stored {
        counts_lists_and_details_agree_on_each_stored_state
        data_of_schema_2_opens_whole
        data_of_schema_5_opens_whole
        data_of_schema_6_opens_whole
        data_of_schema_7_opens_whole
        data_of_schema_8_opens_whole
        data_of_schema_9_opens_whole
        data_of_schema_10_opens_whole
        data_of_schema_11_opens_whole
        data_of_schema_12_opens_whole
    }
    archived_errors {
        every_kind_of_completion_archives_the_last_error
        workers_archive_on_schema_11_and_through_its_migration
        a_history_without_its_indexes_states_its_limit
    }
    migrating {
        a_start_on_current_tables_waits_for_no_transaction
    }
    pool {
        scheduling_and_cancelling_work_with_a_pool_of_one
    }
    dedup_keys {
        sql_producers_store_the_owner_of_a_dedup_key
        an_older_schema_says_to_migrate
    }
    sql_producers {
        every_way_to_schedule_in_sql_writes_its_events
    }
    erasure {
        an_erasure_evicts_a_silent_owner
    }
    repairs {
        retrying_a_very_old_record_does_not_stall_new_ones
    }
    retention {
        a_start_does_not_postpone_the_purge
    }
    malformed {
        a_malformed_row_fails_alone_and_unchanged
        a_malformed_row_waits_for_the_records_before_it
    }
    locked_rows {
        the_replay_behind_a_refused_outcome_is_a_suffix
    }
    health {
        a_handler_of_another_service_is_reported
        refused_outcomes_degrade_health
    }
    monitoring {
        counts_are_capped_and_a_missing_worker_is_an_alarm
    }
    stalls {
        one_failure_of_an_old_record_is_no_alarm
        a_retrying_key_is_found_behind_many_blocked_ones
        many_failed_records_are_listed_in_order
    }
}

cases! {
    [postgres: PostgresTarget, mariadb: MariaDbTarget, mysql: MySqlTarget]
    pool {
        a_failed_transaction_returns_its_connection
        dropped_transactions_stay_within_the_pool
        a_transaction_that_abandons_a_read_releases_its_locks
        a_handler_that_abandons_a_read_releases_its_locks
        a_query_dropped_at_any_poll_leaves_the_pool_usable
    }
    dedup_keys {
        concurrent_cancels_free_a_shared_dedup_key
    }
    slow_statements {
        housekeeping_that_times_out_does_not_stop_delivery
    }
    locked_rows {
        other_keys_pass_200_locked_rows_across_a_restart
        a_brief_lock_repeats_and_reports_nothing_in_a_shutdown
        a_locked_lane_or_held_record_delays_only_its_key
        a_locked_claim_does_not_stop_the_renewal_of_others
        claims_pass_over_many_locked_rows
        a_shared_transaction_reruns_without_its_locked_rows
        a_transaction_resumes_its_key_beside_a_locked_held_record
        a_pause_beside_a_locked_backlog_does_not_starve_its_partition
        a_lock_on_the_lanes_delays_only_the_keys_that_stop
        keys_that_pass_their_failures_pass_a_lock_on_the_lanes
    }
    demoted {
        a_read_only_connection_costs_no_attempt
        a_read_only_connection_costs_no_claimed_attempt
        a_read_only_connection_fails_one_transaction
        a_handler_that_breaks_its_connection_fails
    }
    stored {
        a_waiting_migration_does_not_block_sql_producers
    }
}

cases! {
    [postgres: PostgresTarget, mariadb: MariaDbTarget]
    tuning {
        a_deploy_that_changes_the_heartbeat_evicts_nobody
    }
}

// A trigger on MySQL cannot skip a row.
cases! {
    [postgres: PostgresTarget, sqlite: SqliteTarget]
    ignored {
        an_ignored_completion_is_reported_and_not_repeated
        an_ignored_failure_is_reported_and_not_repeated
        an_ignored_transactional_completion_is_reported
    }
}

cases! {
    [postgres: PostgresTarget]
    ignored {
        row_level_security_enabled_later_degrades_health
    }
    locked_rows {
        transactions_remember_a_locked_held_record
        transactions_remember_a_lock_on_the_lanes
        a_shared_run_remembers_a_locked_held_record
        a_shared_run_remembers_a_lock_on_the_lanes
        a_lock_on_all_records_is_not_blamed_on_the_lanes
        a_lock_on_the_archive_is_not_blamed_on_the_lanes
        a_slow_completion_puts_off_no_other_key
    }
    migrating {
        a_migration_waits_for_a_database_that_wakes_up
        a_migration_finishes_beside_producers_of_either_order
        the_documented_statement_lets_a_script_run_beside_producers
        half_of_migration_9_is_completed
    }
    archived_errors {
        a_large_archive_is_indexed_while_producers_and_workers_go_on
    }
    slow_statements {
        a_completion_planned_on_an_empty_table_is_planned_again
    }
}

cases! {
    [sqlite: SqliteTarget]
    archived_errors {
        a_large_archive_is_left_without_indexes_until_they_are_created
    }
}

cases! {
    [mariadb: MariaDbTarget]
    locked_rows {
        retries_pass_a_lock_that_blocks_no_completion
    }
    migrating {
        index_builds_are_bounded
        a_reader_costs_no_second_build_of_the_archives_index
    }
    pool {
        slow_reads_that_time_out_leave_the_pool_usable
    }
}

cases! {
    [mariadb: MariaDbTarget, mysql: MySqlTarget]
    locked_rows {
        a_deadlocked_repair_of_retrying_records_is_repeated
        a_deadlocked_repair_of_failed_records_is_repeated
        a_deadlocked_discard_of_a_backlog_is_repeated
    }
    sql_producers {
        a_producer_keeps_its_grants_and_runs_through_migration_10
    }
    mysql_family {
        an_open_sql_producer_does_not_block_a_start
        a_new_handler_does_not_block_sql_producers
        a_migration_names_the_missing_privilege_and_resumes
        an_interrupted_migration_resumes
        a_table_without_transactions_is_refused
        a_deadlock_on_the_auto_increment_lock_costs_no_attempt
    }
}

cases! {
    [postgres: PostgresTarget, mariadb: MariaDbTarget, mysql: MySqlTarget, sqlite: SqliteTarget, memory: MemoryTarget]
    testing {
        running_until_idle_skips_backoff_but_not_delays
        running_until_idle_works_in_claimed_mode
    }
    backlogs {
        a_backlog_is_discarded_in_every_state
        a_group_resumes_in_order_after_the_backlog_of_a_member
        a_backlog_is_discarded_in_claimed_mode
        a_discarded_backlog_leaves_dead_letters_and_the_stop_of_another_member
        an_interrupted_discard_continues_and_spares_newer_records
    }
    retired_types {
        a_type_is_discarded_in_every_state
        a_type_is_discarded_in_claimed_mode
        a_type_is_discarded_under_traffic
    }
    handles {
        handles_print_no_url_or_payload
    }
    held {
        records_of_a_removed_handler_are_discarded
        an_undecodable_record_is_corrected_in_its_place
        a_handover_does_not_restart_the_wait_of_an_undecodable_record
    }
    monitoring {
        an_alarm_shows_everywhere_and_leaves_readiness_alone
        a_pause_holds_one_group_across_restarts
        every_reason_is_explained
        every_reason_is_explained_in_claimed_mode
        a_replay_merges_kept_and_archived_records_in_order
        an_event_scheduled_by_a_handler_inherits_its_trace
    }
    dedup_keys {
        an_erasure_deletes_only_the_dedup_keys_of_its_key
        a_shared_dedup_key_is_freed_with_its_last_event
    }
    erasure {
        erasures_evict_no_live_worker
        a_handler_erases_any_key_but_its_own
    }
    repairs {
        bulk_repairs_reach_an_undecodable_record
        discarded_records_leave_the_memory_of_their_worker
    }
    copies {
        every_waiting_copy_is_corrected_and_no_other_record
        copies_are_corrected_in_claimed_mode
        a_scheduled_copy_keeps_its_time_and_a_due_one_its_payload
    }
    histories {
        a_history_shows_each_outcome
        a_history_is_paged_by_whole_events
        a_history_has_the_error_that_ended_a_record
    }
    searches {
        records_are_found_by_event_stage_and_held_count
        retries_are_found_beside_many_delayed_records
    }
    replays {
        a_replay_leaves_out_what_a_fallback_has_completed
        a_replay_repeats_each_kept_delivery_once_in_order
        a_replay_repeats_each_archived_delivery_once_in_order
    }
    stalls {
        a_failing_target_is_an_alarm_until_it_recovers
        an_open_circuit_is_an_alarm_at_once
        a_pause_is_no_alarm
        records_held_behind_a_failed_one_are_an_alarm
    }
}
