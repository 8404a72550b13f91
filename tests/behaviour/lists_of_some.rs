//! The cases that run on some of the stores.

/// Cases with rows that only SQL can write.
macro_rules! by_sql {
    ($target:ident) => {
        stamp! { $target;
            messages {
                schedule_before_migrate_says_what_to_do
                an_error_tells_its_cause_and_no_value
            }
            nested {
                a_handler_that_ends_its_transaction_is_found_out
            }
            transaction_ends {
                calls_that_may_have_committed_never_run_again
            }
            triggers {
                an_outcome_that_is_refused_keeps_its_own_key_waiting
            }
            stopping {
                partitions_that_were_moved_by_hand_have_one_owner
            }
            quarantine {
                a_record_in_a_wrong_partition_is_set_aside
            }
            refusals {
                a_connection_in_no_transaction_is_refused
                a_transaction_that_was_begun_by_hand_is_recognised
            }
            starting {
                a_schema_that_was_not_migrated_is_told
                a_newer_schema_is_told
                another_hash_is_told
                missing_partition_rows_are_told
            }
        }
    };
}

/// Cases with handwritten statements, for databases without the function.
macro_rules! by_hand {
    ($target:ident) => {
        stamp! { $target;
            rights {
                the_insert_of_the_page_writes_one_row_for_each_handler
            }
        }
    };
}

/// Cases on servers that ask for a password.
macro_rules! with_passwords {
    ($target:ident) => {
        stamp! { $target;
            mistakes {
                a_wrong_password_is_told
            }
        }
    };
}

/// Cases with connections that can be cut.
macro_rules! on_servers {
    ($target:ident) => {
        stamp! { $target;
            connections {
                a_shutdown_closes_its_connections
                an_idle_process_holds_few_connections
                a_busy_worker_needs_four_connections
                delivery_continues_when_connections_are_refused
                new_credentials_of_the_pool_are_taken_up
            }
            mistakes {
                a_database_that_is_not_there_is_told
                a_user_without_rights_is_told
            }
            transaction_ends {
                a_call_that_waits_for_a_lock_fails_no_other
                a_timeout_in_a_nested_begin_fails_no_other
                a_cancelled_call_releases_its_locks
                a_deadlock_in_the_handler_counts_no_attempt
                a_deadlock_reported_as_text_is_an_ordinary_failure
            }
            operating { ages_do_not_count_from_scheduling }
            on_connect {
                workers_run_what_the_pool_runs_after_it_has_connected
                a_pool_that_leads_elsewhere_is_reported
                a_statement_that_cannot_run_is_told_at_the_start
            }
            rights {
                each_role_does_its_work_with_the_rights_of_its_script
            }
            outages {
                start_waits_until_the_database_is_there
                an_outage_is_a_line_at_each_end
                an_outage_is_told_by_the_health_of_the_workers
                an_outage_in_the_middle_loses_and_repeats_nothing
            }
        }
    };
}

/// Cases with several open transactions. SQLite has one writer, and MySQL behaves as MariaDB here.
macro_rules! several_writers {
    ($target:ident) => {
        stamp! { $target;
            crossing {
                fetches_of_ten_pass_over_nothing
                large_fetches_pass_over_nothing
                a_handover_between_fetches_passes_over_nothing
            }
        }
    };
}

/// Cases with triggers that sleep.
macro_rules! slow_writes {
    ($target:ident) => {
        stamp! { $target;
            crowds {
                a_settle_that_times_out_shrinks
                a_write_of_claims_that_times_out_shrinks
                a_repair_or_purge_that_times_out_shrinks
            }
        }
    };
}
