//! Retries, blocked keys and fallbacks: `docs/lifecycle.md`.

mod blocked;
mod dead_letters;
pub(crate) mod fallbacks;
mod manual_fallback;
mod many_stopped_keys;
mod quarantine;
pub(crate) mod retrying;
mod suspects;
mod unroutable;

cases! { everywhere;
    blocked {
        a_blocked_lane_is_listed_with_what_waits_behind
        a_record_repaired_behind_a_lane_that_went_on_is_found
        retry_lets_a_lane_go_on_in_order
        replace_payload_delivers_another_payload
        discard_lets_a_lane_go_on_without_the_record
        another_process_lets_lanes_go_on
        what_is_scheduled_meanwhile_comes_after
        a_blocked_lane_stays_blocked_across_a_restart
        thousands_behind_a_blocked_key_cost_the_others_nothing
        a_large_backlog_returns_in_order_whatever_happens_meanwhile
    }
    dead_letters {
        what_fails_goes_to_the_table_and_its_key_goes_on
    }
    fallbacks {
        a_fallback_takes_over_what_is_spent
        the_default_takes_what_has_none_of_its_own
        a_fallback_that_fails_leaves_the_record_failed
        a_fallback_is_told_what_ended_the_attempt
        a_fallback_that_hangs_or_panics_has_failed
        a_fallback_whose_target_is_away_is_called_again
    }
    many_stopped_keys {
        repairs_are_noticed_among_many_blocked_keys
    }
    retrying {
        delays_grow_and_are_kept
        a_spent_record_fails_and_blocks_its_key_only
        on_failure_continue_lets_the_key_go_on
        without_a_stop_later_records_pass
        without_a_stop_a_spent_record_blocks_nothing
        a_handlers_own_rules_are_stronger
        a_permanent_error_is_not_retried
        only_listed_classes_are_retried
        excluded_classes_are_not_retried
        an_exclusion_is_stronger_than_a_list
        a_wish_to_wait_is_kept_up_to_the_longest_delay
        a_panic_is_a_failure_with_its_text
        a_call_that_takes_too_long_is_a_failure
        a_long_error_is_cut
        an_error_is_kept_with_its_causes_in_one_line
        a_payload_that_does_not_fit_fails_at_once
    }
    unroutable {
        a_record_of_an_unknown_handler_waits_and_counts_no_attempt
        an_instance_that_knows_the_handler_takes_the_lane_up
        a_type_that_its_handler_does_not_know_waits
        unroutable_records_of_many_keys_cost_the_others_nothing
        a_payload_of_a_later_version_waits_for_a_build_that_reads_it
    }
}

cases! { by_sql;
    quarantine {
        a_record_in_a_wrong_partition_is_set_aside
    }
}

cases! { slow_writes;
    many_stopped_keys {
        a_settle_that_times_out_shrinks
        a_write_of_claims_that_times_out_shrinks
        a_repair_or_purge_that_times_out_shrinks
    }
}
