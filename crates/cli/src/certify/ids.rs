//! What producers rely on: transactions, and ids in the order of inserts.

use std::error::Error;

use keylane::{StoreError, sqlx};

use super::{
    process::Process,
    report::{Checked, Verdict, require},
};

const ROUNDS: usize = 40;
/// A large insert takes longest to reach another server, whose next id is then too low.
const BATCH: usize = 200;
const KEYS: &str = "SELECT record_key FROM {outbox}record ORDER BY id";

pub(super) async fn atomicity([mut one, mut other]: [Process; 2]) -> Checked {
    one.sql("BEGIN").await?;
    one.insert(["rolled back"]).await?;
    require(other.store.unfinished(1).await?.is_empty(), "a worker saw an uncommitted record")?;
    one.sql("ROLLBACK").await?;
    require(one.sql(KEYS).await?.is_empty(), "a record survived the rollback of its transaction")?;
    one.schedule(&mut other).await?;
    Ok(Verdict::Holds("a record exists only once its transaction commits".to_owned()))
}

pub(super) async fn order([mut one, mut other]: [Process; 2]) -> Checked {
    let total = ROUNDS * (BATCH + 1);
    for first in (0..total).step_by(BATCH + 1) {
        // The later insert is in the older transaction, as when it has waited for the lock of a business row.
        other.sql("BEGIN").await?;
        one.insert(first..first + BATCH).await?;
        let later = async {
            other.insert([first + BATCH]).await?;
            other.sql("COMMIT").await
        };
        if let Err(error) = later.await {
            require(
                !is_conflict(&*error),
                "two connections were given the same id, so one transaction failed",
            )?;
            return Err(error);
        }
    }
    let keys = one.until_rows(KEYS, total).await?;
    let numbers = keys.iter().map(|key| key.parse()).collect::<Result<Vec<usize>, _>>()?;
    let inversions = numbers.windows(2).filter(|pair| pair[0] > pair[1]).count();
    require(
        inversions == 0,
        format!("{inversions} inversions in {total} ids, so keys would be delivered out of order"),
    )?;
    Ok(Verdict::Holds(format!("{total} ids follow the order of commits across connections")))
}

/// Two new records can conflict only in their ids. A cluster reports that as a serialization failure.
fn is_conflict(error: &(dyn Error + 'static)) -> bool {
    let cause = error.downcast_ref::<StoreError>().and_then(|error| error.cause.downcast_ref());
    let server = cause.or(error.downcast_ref()).and_then(sqlx::Error::as_database_error);
    server
        .is_some_and(|error| error.is_unique_violation() || error.code().is_some_and(|code| code == "40001"))
}
