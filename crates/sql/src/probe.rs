//! Asks the server whether a transaction is open.
//!
//! A client's own count can be wrong. InnoDB rolls back the whole transaction of a deadlock's victim, and SQLite does so after
//! some errors. The session then commits each later statement by itself.

use crate::{database::Answer, dialect::Family, wire::Wire};

const SAVEPOINT: &str = "keylane_asks";
/// Without a transaction, a savepoint is refused, or ends with its statement.
const ASK: &str = "SAVEPOINT keylane_asks; RELEASE SAVEPOINT keylane_asks";

/// A connection that runs statements as text.
pub trait Probe: Send {
    /// Runs one statement or, on a server, two.
    fn run(&mut self, sql: &'static str) -> Answer<'_, ()>;

    /// Whether a transaction is open, in one round trip.
    fn has_transaction(&mut self, family: Family) -> Answer<'_, bool> {
        Box::pin(async move {
            if family == Family::Sqlite {
                return match self.run("BEGIN").await {
                    Ok(()) => self.run("ROLLBACK").await.map(|()| false),
                    Err(sqlx::Error::Database(_)) => Ok(true),
                    Err(error) => Err(error),
                };
            }
            match self.run(ASK).await {
                // Not every client passes on MySQL's error numbers.
                Err(sqlx::Error::Database(error))
                    if error.code().as_deref() == Some("25P01") || error.message().contains(SAVEPOINT) =>
                {
                    Ok(false)
                }
                asked => asked.map(|()| true),
            }
        })
    }

    /// Whether the server has ended the transaction that the client counts as open. PostgreSQL never does: it refuses
    /// further statements instead.
    fn has_lost_transaction(&mut self, family: Family) -> Answer<'_, bool> {
        Box::pin(async move { Ok(family != Family::Postgres && !self.has_transaction(family).await?) })
    }
}

impl<W: Wire> Probe for W {
    fn run(&mut self, sql: &'static str) -> Answer<'_, ()> {
        self.script(sql)
    }
}
