//! MariaDB's `innodb_snapshot_isolation`, in transactions of the user.
//!
//! With it, a write fails with error 1020 if the row has changed since the transaction's snapshot. The outbox
//! writes such rows on purpose: a key that another producer has locked, a record whose lease was renewed. Its
//! statements therefore turn the check off, each for itself, and those of the user keep it.

use super::{
    dialect::Family,
    driver::Driver,
    insert::Producer,
    statements::{Statements, Unchecked},
    wire::{Native, Wire},
};

/// The variable came in patch releases of several series, so the version does not tell.
const HAS_VARIABLE: &str = "SHOW VARIABLES LIKE 'innodb_snapshot_isolation'";
const UNCHECKED: &str = "SET STATEMENT innodb_snapshot_isolation = OFF FOR ";

/// The statements for this server. Only the first call asks it.
pub(super) async fn unchecked<'a, D: Driver>(
    conn: &mut D::Connection,
    plain: &'a Statements,
    known: &'a Unchecked,
) -> Result<&'a Statements, sqlx::Error> {
    unchecked_on::<D>(&mut Native::<D>(conn), plain, known).await
}

async fn unchecked_on<'a, D: Driver>(
    conn: &mut dyn Wire,
    plain: &'a Statements,
    known: &'a Unchecked,
) -> Result<&'a Statements, sqlx::Error> {
    if D::FAMILY == Family::MySql && known.get().is_none() {
        let found = conn.query(HAS_VARIABLE.into(), Vec::new(), &[]).await?;
        known.get_or_init(|| (!found.is_empty()).then(|| Box::new(plain.prefixed(UNCHECKED))));
    }
    Ok(known.get().and_then(Option::as_deref).unwrap_or(plain))
}

impl Producer {
    pub(super) async fn statements<D: Driver>(
        &self,
        conn: &mut dyn Wire,
    ) -> Result<&Statements, sqlx::Error> {
        unchecked_on::<D>(conn, &self.sql, &self.unchecked).await
    }
}
