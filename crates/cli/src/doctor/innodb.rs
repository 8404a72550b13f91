//! Open transactions from the InnoDB monitor, for when MySQL cannot list them.
//!
//! `information_schema.innodb_trx` holds each transaction's statement as `utf8mb3`. Any query of that table fails
//! while one statement contains binary data or an emoji, and scheduling an event sends binary data.

use std::{cmp::Reverse, time::Duration};

use keylane::sqlx::{self, mysql::MySqlDatabaseError};

use crate::database::AnyOutbox;

const ER_CANNOT_CONVERT_STRING: u16 = 3854;

pub(super) fn is_unlistable(error: &sqlx::Error) -> bool {
    let error = error.as_database_error().and_then(|error| error.try_downcast_ref::<MySqlDatabaseError>());
    error.is_some_and(|error| error.number() == ER_CANNOT_CONVERT_STRING)
}

/// A line for each of the five oldest transactions that have been open for longer than `longest`.
pub(super) async fn long_transactions(
    outbox: &dyn AnyOutbox,
    longest: Duration,
) -> Result<Vec<String>, sqlx::Error> {
    let mut open = transactions(&outbox.texts("SHOW ENGINE INNODB STATUS".to_owned()).await?.concat());
    open.retain(|(_, age)| Duration::from_secs(*age) > longest);
    open.sort_unstable_by_key(|(_, age)| Reverse(*age));
    let line = |(id, age): &(u64, u64)| format!("connection {id} has had a transaction open for {age}s");
    Ok(open.iter().take(5).map(line).collect())
}

/// The connection id and the age in seconds of each active transaction. Only numbers leave this function, because
/// the status quotes statements and their payloads.
fn transactions(status: &str) -> Vec<(u64, u64)> {
    let parse = |entry: &str| {
        let (before_unit, _) = entry.lines().next()?.split_once(" sec")?;
        let age = before_unit.rsplit(' ').next()?.parse().ok()?;
        // A prepared transaction can outlive its connection; `innodb_trx` shows 0 then.
        let thread = entry.lines().find_map(|line| line.strip_prefix("MySQL thread id "));
        Some((thread.and_then(|thread| thread.split(',').next()?.parse().ok()).unwrap_or(0), age))
    };
    status.split("\n---TRANSACTION ").skip(1).filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_active_transactions_are_read() {
        let status = "\
*** (1) TRANSACTION:
TRANSACTION 1200, ACTIVE 900 sec starting index read
MySQL thread id 3, OS thread handle 140157431969472, query id 4 127.0.0.1 app updating
LIST OF TRANSACTIONS FOR EACH SESSION:
---TRANSACTION 375300276948976, not started
0 lock struct(s), heap size 1128, 0 row lock(s)
---TRANSACTION 1559, ACTIVE 71 sec inserting
1 lock struct(s), heap size 1128, 0 row lock(s), undo log entries 1
MySQL thread id 10, OS thread handle 140157431969472, query id 10 127.0.0.1 app update
INSERT INTO notes VALUES ('---TRANSACTION 1, ACTIVE 5 sec')
---TRANSACTION 1400, ACTIVE (PREPARED) 300 sec recovered trx
1 lock struct(s), heap size 1128, 0 row lock(s), undo log entries 1
";
        assert_eq!(transactions(status), [(10, 71), (0, 300)]);
    }
}
