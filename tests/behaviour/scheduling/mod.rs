//! Scheduling events: `docs/scheduling.md`.

mod cancelling;
mod cancelling_types;
mod codecs;
mod commits;
mod delayed;
mod due_order;
mod expiring;
mod first_service;
mod follow_ups;
mod handler_list;
mod options;
mod payloads;
mod refusals;
mod routing;
mod settled;
mod under_test;
mod without_wake;

cases! { everywhere;
    cancelling {
        a_cancelled_event_is_not_delivered
    }
    cancelling_types {
        a_type_is_cancelled_only_under_its_key_and_before_it_is_due
        concurrent_replacements_leave_at_most_one_event_each
    }
    codecs {
        an_event_arrives_as_its_codec_wrote_it
    }
    delayed {
        a_delayed_event_is_not_early_and_holds_nothing_back
        an_event_for_a_time_is_not_early
        a_due_event_waits_for_the_older_records_of_its_key
        a_delayed_event_survives_a_restart
        many_that_are_due_at_once_are_all_delivered
    }
    due_order {
        a_probe_is_the_first_due_event_of_its_key
        due_events_keep_their_order_beside_a_throttled_member
    }
    expiring {
        what_has_expired_is_not_called
        what_has_expired_blocks_its_key_until_a_person_retries_it
        a_deadline_ends_retries
        a_deadline_ends_a_pause_between_retries
        what_expires_in_a_batch_leaves_it_at_its_place
        what_expires_in_a_transactional_run_leaves_it_at_its_place
    }
    first_service {
        an_option_replaces_the_key_of_an_event
    }
    options {
        a_dedup_key_schedules_once
        a_dedup_key_that_was_rolled_back_was_not_used
        an_event_id_that_is_given_is_kept
        headers_go_to_every_handler_as_given
    }
    refusals {
        a_refusal_leaves_the_transaction_as_it_was
        one_bad_event_of_many_writes_none
        an_event_that_is_no_json_is_refused
        a_due_time_out_of_range_is_refused
        too_many_keys_for_the_strict_order_are_refused
    }
    routing {
        a_process_without_handlers_schedules_for_another
        a_handler_of_a_pattern_is_given_what_is_of_it
        the_first_event_goes_to_the_handlers_of_others_too
        a_list_that_is_too_old_is_read_again
        producers_meet_all_new_handlers_or_none
        workers_learn_of_new_handlers_by_their_polls
        a_new_build_schedules_for_its_handlers_before_its_start
        a_retired_handler_gets_nothing_more
        handlers_of_the_macros_are_called
    }
    settled {
        a_key_settles_after_its_earlier_records_only
        a_key_does_not_settle_before_a_retry
        a_blocked_or_paused_key_gives_its_reason
        a_key_behind_a_long_backlog_is_not_taken_for_settled
    }
    under_test {
        scheduled_events_show_their_key_headers_and_delay
        events_that_are_made_due_keep_their_order
        an_event_that_is_made_due_keeps_its_deadline
    }
}

cases! { on_servers;
    cancelling_types {
        dedup_keys_are_freed_although_another_cancel_came_first
    }
}

cases! { by_sql;
    commits {
        work_that_was_rolled_back_is_an_error
        an_ignored_failure_is_an_error_unless_the_rest_commits
        nothing_is_scheduled_after_the_server_has_rolled_back
    }
    refusals {
        a_connection_in_no_transaction_is_refused
        a_transaction_that_was_begun_by_hand_is_recognised
    }
}

cases! { on_mysql_family;
    commits {
        a_session_keeps_its_autocommit
        only_what_precedes_a_truncate_is_stored
    }
}
