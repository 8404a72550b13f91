//! One suite for all stores: each case runs on PostgreSQL, MariaDB, MySQL, SQLite and in memory,
//! under a name such as `postgres::fence_refuses_an_evicted_instance`.
//!
//! The servers are those of `dev/services`; their addresses come from the environment. To add a
//! case, write it in the module of its theme and name it in one of the lists.
//!
//! | list | not on | because |
//! | --- | --- | --- |
//! | [`everywhere`] | – | – |
//! | [`several_writers`] | SQLite | one writer at a time: a second transaction that writes waits for the first |
//! | [`by_sql`] | memory | it has no schema that could be missing, old or damaged |
//! | [`on_servers`] | SQLite | as above: the two transactions of the case cannot both be open |
//! | | memory | a settle is one critical section: there is no open settle to wait for, no deadlock, and no commit in two phases |
//! | [`on_a_file`] | all but SQLite | about the one file and its one writer |
//! | [`from_sql`] | SQLite | it has a view instead of routines: [`sql_sqlite`] |
//! | | memory | it has no SQL |
//! | [`by_numbers`] | all but PostgreSQL | numbers of transactions that SQL can draw and ask for |
//! | [`likeness`] | memory | all others are compared with it |
//! | [`late_below`] | all but MariaDB and MySQL | the others need no fetch below: by numbers, or by one writer; and lock no rows for keys |

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a case fails by panicking")]

#[macro_use]
mod lists;
#[macro_use]
mod lists_of_some;

mod below;
mod cancelling;
mod claim_locks;
mod claimed;
mod claims;
mod content;
mod contention;
mod crashes;
mod dead_letters;
mod dedup;
mod expiring;
mod failing;
mod fence;
mod fetcher;
mod fetching;
mod from_sql;
mod interleaving;
mod lanes;
mod likeness;
mod looking_ahead;
mod lost_reply;
mod membership;
mod numbers;
mod open_writers;
mod order;
mod outbox;
mod overview;
mod paging;
mod passing;
mod patience;
mod plans;
mod probing;
mod purging;
mod raw_events;
mod releasing;
mod repairing;
mod routes;
mod scanning;
mod schema;
mod settling;
mod sql_postgres;
mod sql_sqlite;
mod statements;
mod strict;
mod time;
mod transactional;
mod unroutable;
mod workload;

use keylane_testkit::outbox::target;

mod postgres {
    everywhere!(PostgresTarget);
    several_writers!(PostgresTarget);
    by_sql!(PostgresTarget);
    likeness!(PostgresTarget);
    on_servers!(PostgresTarget);
    from_sql!(PostgresTarget);
    raw_events!(PostgresTarget);
    by_numbers!(PostgresTarget);
    stamp! { PostgresTarget;
        sql_postgres {
            json_jsonb_and_untyped_arguments_mix
            untyped_parameters_are_inferred_as_jsonb
            any_granted_role_schedules_whatever_its_session
            the_hash_ignores_how_a_session_reads_backslashes
            the_order_of_handlers_ignores_the_collation
            a_wake_up_from_sql_reaches_the_workers
            a_json_payload_may_have_an_escaped_nul
            json_with_options_keeps_its_backslashes
            routines_follow_their_schema_when_it_is_renamed
            routines_follow_their_schema_through_a_dump
            a_large_table_gets_the_key_index_without_blocking_producers
            an_upgrade_stays_in_the_schema_of_the_tables
            an_upgrade_keeps_grants_and_a_security_definer
        }
    }
}

mod mariadb {
    everywhere!(MariaDbTarget);
    several_writers!(MariaDbTarget);
    by_sql!(MariaDbTarget);
    likeness!(MariaDbTarget);
    on_servers!(MariaDbTarget);
    from_sql!(MariaDbTarget);
    raw_events!(MariaDbTarget);
    late_below!(MariaDbTarget);
    stamp! { MariaDbTarget; plans { heads_are_found_without_a_sort } }
    stamp! { MariaDbTarget;
        raw_events {
            the_limit_on_nesting_is_named
            no_procedure_names_its_database
        }
    }
}

mod mysql {
    everywhere!(MySqlTarget);
    several_writers!(MySqlTarget);
    by_sql!(MySqlTarget);
    likeness!(MySqlTarget);
    on_servers!(MySqlTarget);
    from_sql!(MySqlTarget);
    raw_events!(MySqlTarget);
    late_below!(MySqlTarget);
    stamp! { MySqlTarget; plans { heads_are_found_without_a_sort } }
}

mod sqlite {
    everywhere!(SqliteTarget);
    by_sql!(SqliteTarget);
    likeness!(SqliteTarget);
    on_a_file!(SqliteTarget);
    raw_events!(SqliteTarget);
    stamp! { SqliteTarget;
        sql_sqlite {
            the_documented_insert_works_from_python
            an_event_id_is_kept_or_generated_once_per_event
            the_view_refuses_what_workers_could_not_read
        }
    }
}

mod memory {
    everywhere!(MemoryTarget);
    several_writers!(MemoryTarget);
}
