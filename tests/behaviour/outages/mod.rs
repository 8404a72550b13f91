//! Outages of a handler's target: `docs/outages.md`.

mod asked_delays;
mod breaker;
mod evidence;
mod history;
mod late_retries;
mod limit;
mod partial;
mod policy;
mod service;
mod two_members;
mod unavailable;

cases! { everywhere;
    breaker {
        an_outage_costs_few_calls_and_ends_by_itself
        an_outage_of_a_batch_handler_ends_by_itself
        an_outage_in_claimed_mode_ends_by_itself
        an_outage_of_a_transactional_handler_leaves_each_effect_once
        an_open_circuit_stops_only_its_own_keys_of_a_group
        a_probe_needs_no_free_memory
        one_tenant_cannot_hold_the_circuit_open
        errors_of_the_records_do_not_open_the_circuit
    }
    limit {
        the_wait_of_a_record_survives_restarts
        the_wait_of_a_claimed_record_survives_restarts
    }
    unavailable {
        an_unavailable_target_counts_no_attempt
        a_target_that_is_away_for_long_raises_an_alarm_until_it_is_back
        a_deferred_record_is_pending_and_an_unavailable_one_is_retrying
    }
}
