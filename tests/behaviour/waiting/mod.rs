//! Why a record waits, what follows from that, and the place that it keeps meanwhile.

mod alarms;
mod order;
mod table;

cases! { everywhere;
    table {
        each_way_to_wait_is_shown_repaired_and_watched
    }
}

cases! { by_sql;
    order {
        the_records_of_a_type_that_returns_come_first_beside_many_reminders
    }
}
