//! Order, leases and takeover: `docs/guarantees.md` and `docs/cluster.md`.

mod crossing;
mod durability;
mod early_takeover;
mod ejection;
mod faults;
mod hanging_connections;
mod last_report;
pub(crate) mod leases;
mod ordering;
mod rejoining;
mod replicas;
mod skipped_fallbacks;
mod split_settles;

cases! { everywhere;
    ordering {
        nothing_overtakes_what_fails_once
        order_holds_across_restarts
        instances_that_join_and_leave_lose_and_repeat_nothing
        a_key_takes_up_where_another_instance_has_stopped
        a_slow_key_does_not_starve_the_others
        a_slow_handler_does_not_starve_the_others
    }
}

cases! { several_writers;
    crossing {
        fetches_of_ten_pass_over_nothing
        large_fetches_pass_over_nothing
        a_handover_between_fetches_passes_over_nothing
    }
}
