//! The cases of handler groups, large payloads and distant databases.

macro_rules! workloads {
    ($target:ident) => {
        stamp! { $target;
            groups {
                members_of_every_form_keep_one_order_through_retries
                a_retry_of_the_second_member_does_not_rerun_the_first
                a_blocked_group_is_one_lane_and_resumes_in_order_after_a_restart
                a_group_is_adopted_while_two_members_are_blocked
                a_member_that_is_renamed_while_its_group_is_adopted_keeps_its_order
                a_worker_without_the_group_returns_all_its_held_records
                a_member_of_the_next_version_is_not_overtaken
                a_renamed_handler_gets_each_event_once_and_in_order
            }
            isolation {
                a_hot_key_does_not_delay_its_partition
                interleaved_hot_keys_do_not_delay_their_partitions
                a_slow_member_delays_only_the_keys_of_its_backlog
                the_pause_of_a_removed_handler_does_not_stop_the_group
                a_paused_group_is_not_overtaken_by_a_member_of_the_next_version
                a_pause_takes_effect_between_the_calls_of_a_run
            }
            due_order {
                a_probe_is_the_first_due_event_of_its_key
                due_events_keep_their_order_beside_a_throttled_member
            }
            large {
                fetches_and_inserts_are_bounded_by_bytes
                claims_are_bounded_by_bytes
            }
        }
    };
    ($target:ident, remote) => {
        workloads!($target);
        stamp! { $target;
            distance {
                migrate_and_start_work_at_200_ms
                delivery_after_two_crashes_takes_no_round_trip_per_record
                many_keys_resume_without_a_round_trip_each
                fetches_grow_with_distance_unless_their_size_is_set
                a_burst_of_dead_letters_repeats_no_call
            }
        }
    };
}
