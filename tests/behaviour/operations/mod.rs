//! Starting, stopping and administering workers: `docs/operations.md`.

mod admin;
mod beside_a_pause;
mod finishing;
pub(crate) mod health;
mod operating;
mod redaction;
mod settings;
mod starting;
mod stopping;

cases! { everywhere;
    admin {
        a_drained_instance_hands_over_and_stays_away
        the_only_instance_can_be_drained
        what_has_failed_is_repaired_in_steps
    }
    operating {
        waiting_and_delayed_records_are_retried_or_discarded_now
        no_call_starts_after_an_erasure_during_a_drain
        a_retry_probes_an_open_circuit
        a_record_that_was_not_sent_is_reported_as_skipped
    }
    redaction {
        payloads_and_keys_are_never_logged
    }
    starting {
        a_worker_pool_of_the_same_tables_is_taken
        a_thousand_handlers_are_published_as_they_start
    }
    stopping {
        a_shutdown_finishes_what_is_in_flight
        handlers_that_hang_are_cancelled_and_reported
        dropped_workers_stop_at_once_and_others_take_over
        an_evicted_instance_joins_again_under_a_new_identity
        evictions_lose_nothing_and_invert_nothing
        two_outboxes_in_one_database_do_not_meet
        polls_tell_of_changes_in_the_cluster
    }
}

cases! { by_sql;
    starting {
        a_schema_that_was_not_migrated_is_told
        a_newer_schema_is_told
        another_hash_is_told
        missing_partition_rows_are_told
    }
    stopping {
        partitions_that_were_moved_by_hand_have_one_owner
    }
}

cases! { on_servers;
    operating {
        ages_do_not_count_from_scheduling
    }
}
