//! Backlogs, large payloads and distant databases: `docs/performance.md`.

pub(crate) mod distance;
mod isolation;
mod large;
mod left_out;
pub(crate) mod sharing;
mod stuck;

cases! { everywhere;
    isolation {
        a_hot_key_does_not_delay_its_partition
        interleaved_hot_keys_do_not_delay_their_partitions
        a_slow_member_delays_only_the_keys_of_its_backlog
        the_pause_of_a_removed_handler_does_not_stop_the_group
        a_paused_group_is_not_overtaken_by_a_member_of_the_next_version
        a_pause_takes_effect_between_the_calls_of_a_run
    }
    large {
        fetches_and_inserts_are_bounded_by_bytes
        claims_are_bounded_by_bytes
        headers_count_toward_the_byte_limit
    }
}

cases! { several_writers;
    left_out {
        a_commit_far_below_a_paused_backlog_is_neither_overtaken_nor_lost
    }
}

cases! { on_servers;
    distance {
        migrate_and_start_work_at_200_ms
        delivery_after_two_crashes_takes_no_round_trip_per_record
        many_keys_resume_without_a_round_trip_each
        a_burst_of_dead_letters_repeats_no_call
    }
}
