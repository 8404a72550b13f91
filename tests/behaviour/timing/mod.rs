//! Periodic events, shared rates, debouncing, and time in users' tests.

mod accounts;
#[cfg(feature = "cron")]
mod cron;
mod debouncing;
mod lines;
mod misuse;
mod periodic;
mod reservations;
mod shared_rates;
mod under_test;

cases! { everywhere;
    accounts {
        two_replicas_keep_the_limit_and_the_order
        a_throttled_retry_keeps_its_error
        a_waiting_record_is_explained_raises_no_alarm_and_can_be_repaired
    }
    debouncing {
        a_burst_leaves_one_event_of_its_key_and_type
        steady_changes_are_sent_within_the_longest_wait
        a_rollback_keeps_the_waiting_event
    }
    lines {
        a_build_without_the_limit_drains_the_line
        records_are_woken_in_both_modes_but_not_by_a_stranger
    }
    periodic {
        three_replicas_schedule_each_tick_once
        one_tick_covers_a_stop_of_all
    }
    shared_rates {
        reservations_follow_each_other
        two_replicas_keep_one_limit
        an_unused_daily_limit_lets_a_few_calls_start_at_once
        reservations_of_a_clock_that_was_ahead_are_dropped
    }
    under_test {
        the_first_reminder_comes_without_the_second
        a_target_is_down_and_then_up
        a_tick_is_scheduled_only_on_request
        a_breaker_keeps_a_record_for_a_day
    }
}

cases! { on_servers;
    debouncing {
        opposite_orders_neither_wait_nor_deadlock
    }
    reservations {
        a_locked_row_stalls_other_accounts_once
    }
    shared_rates {
        a_blocked_tick_delays_no_reservation
    }
}

cases! { by_sql;
    reservations {
        idle_rows_are_purged
    }
}
