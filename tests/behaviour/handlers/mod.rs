//! Handlers, groups and transactions: `docs/handlers.md`.

mod absences;
pub(crate) mod batches;
pub(crate) mod declarations;
mod default_group;
pub(crate) mod delivering;
mod groups;
mod hooks;
mod missing;
mod nested;
mod panics;
mod pauses;
mod rollouts;
mod shared_transactions;
mod shop;
mod transaction_ends;
mod transactional_batches;
pub(crate) mod transactions;

cases! { everywhere;
    batches {
        a_batch_is_a_run_of_one_key
        results_after_the_first_failure_do_not_count
        results_after_a_failure_for_good_do_not_count
        without_a_stop_each_result_counts
        records_without_a_result_come_again
        a_batch_that_returns_nothing_has_failed
        a_batch_that_panics_fails_its_first_record
        a_payload_that_does_not_fit_ends_its_batch
        a_mixed_batch_keeps_the_order_of_each_key
        a_mixed_batch_with_few_results_tries_the_others_again
        a_generic_batch_takes_records_of_all_types_and_keys
        a_generic_batch_whose_target_is_away_keeps_the_order_of_each_key
    }
    delivering {
        an_event_is_delivered_once_with_all_that_is_known_of_it
        headers_of_the_task_that_schedules_are_those_of_its_events
        a_rollback_delivers_nothing
        a_transaction_of_the_outbox_commits_and_wakes
        work_that_fails_is_rolled_back
        thousands_scheduled_at_once_are_delivered_in_order
        an_empty_list_schedules_nothing
        independent_handlers_of_a_type_have_a_lane_each
        a_generic_handler_takes_every_type
        a_generic_handler_takes_the_types_of_its_list
        a_raw_event_is_delivered_as_it_is
    }
    groups {
        members_of_every_form_keep_one_order_through_retries
        a_retry_of_the_second_member_does_not_rerun_the_first
        a_blocked_group_is_one_lane_and_resumes_in_order_after_a_restart
        a_group_is_adopted_while_two_members_are_blocked
        a_separately_blocked_member_delays_no_other_and_rejoins_after_an_erasure
        a_member_that_is_renamed_while_its_group_is_adopted_keeps_its_order
        a_worker_without_the_group_returns_all_its_held_records
        leaving_a_group_frees_the_keys_that_are_already_blocked
        leaving_a_group_frees_the_keys_behind_a_postponed_record
        a_member_of_the_next_version_is_not_overtaken
        a_renamed_handler_gets_each_event_once_and_in_order
    }
    hooks {
        a_hook_shares_the_transaction_and_the_tenant_is_passed_on
    }
    nested {
        a_transaction_within_a_handler_is_a_part_of_its_own
        a_transaction_that_is_left_open_within_fails
        a_handler_that_puts_another_transaction_in_place_is_found_out
        work_that_begins_within_is_taken_back_as_a_whole
    }
    panics {
        an_observer_that_blocks_stops_nothing
        a_handler_that_waits_and_blocks_stops_its_own_lane_only
        a_handler_that_blocks_among_short_calls_stops_its_own_lane_only
        a_handler_that_is_slow_and_blocks_stops_its_own_lane_only
        a_handler_that_wakes_the_workers_and_blocks_stops_its_own_lane_only
        an_error_whose_text_panics_fails_its_record
        a_future_that_panics_when_it_is_dropped_has_timed_out
        a_panic_before_the_future_is_a_failed_attempt
        an_observer_that_panics_stops_nothing
        what_has_ended_is_written_while_later_calls_run
        a_lane_released_by_another_process_goes_on_in_a_crowded_partition
    }
    shared_transactions {
        calls_share_a_transaction_but_not_their_hook_or_their_failure
        a_group_that_shares_transactions_keeps_its_order_across_a_pause
        a_rolling_deploy_turns_sharing_on_beside_delayed_records
    }
    transactional_batches {
        a_batch_is_committed_as_a_whole
        what_fails_in_a_batch_fails_alone
        every_second_of_a_batch_fails_once
        a_batch_of_one_key_is_a_run_of_it
        what_is_spent_in_a_batch_blocks_its_key
        a_payload_that_does_not_fit_fails_alone
    }
    transactions {
        effect_and_completion_are_committed_together
        a_failed_attempt_leaves_no_effect
        what_is_held_behind_an_unavailable_target_goes_on
        a_transaction_waits_for_the_end_of_the_record_before
        an_attempt_that_takes_too_long_leaves_no_effect
        what_is_spent_goes_to_the_fallback_without_an_effect
        an_abort_in_the_middle_leaves_one_effect
        an_evicted_handler_leaves_no_second_effect
        what_a_handler_schedules_is_an_effect_too
    }
}

cases! { by_sql;
    nested {
        a_handler_that_ends_its_transaction_is_found_out
    }
    transaction_ends {
        calls_that_may_have_committed_never_run_again
    }
}

cases! { on_servers;
    transaction_ends {
        a_call_that_waits_for_a_lock_fails_no_other
        a_timeout_in_a_nested_begin_fails_no_other
        a_cancelled_call_releases_its_locks
        a_deadlock_in_the_handler_counts_no_attempt
        a_deadlock_reported_as_text_is_an_ordinary_failure
    }
}

cases! { on_mysql_family;
    transaction_ends {
        nothing_is_stored_after_an_ignored_deadlock
    }
}
