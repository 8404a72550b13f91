//! Interrupted migrations on MySQL and MariaDB, where each DDL statement commits by itself.

use sqlx::{AssertSqlSafe, migrate::Migrator};

use super::{
    connection::cause::lacks_table,
    driver::{Driver, Kind},
    index_build::keyed_indexes,
    statements::{Statements, safe},
};
use crate::store::StoreError;

/// The errors of a statement that has run before: the column or the index exists.
const APPLIED: [&str; 2] = ["1060", "1061"];

/// Whether a migration has failed on a statement that has run before.
pub(super) fn is_applied<D: Driver>(error: &StoreError) -> bool {
    let server = error.cause.downcast_ref().and_then(sqlx::Error::as_database_error);
    server.is_some_and(|server| APPLIED.contains(&&*D::code_of(server)))
}

/// Completes the migrations that have begun and not ended. The caller holds the migration lock.
pub(super) async fn resume<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    pending: &Migrator,
) -> Result<(), sqlx::Error> {
    let (Some(find), Some(mark)) = (&sql.interrupted_migrations, &sql.resumed_migration) else {
        return Ok(());
    };
    let interrupted = match D::query_text(conn, safe(find), &[Kind::Int]).await {
        Err(error) if lacks_table::<D>(&error) => return Ok(()),
        rows => rows?,
    };
    for version in interrupted.iter().map(|row| row.int(0)) {
        // If it is not pending, it has written its version, or a DBA has completed it.
        let migration = pending.iter().find(|migration| migration.version == version);
        let mut statements = migration.map(|migration| split(migration.sql.as_str())).unwrap_or_default();
        // Once the new index has the name of the old one, no error would show that it has been built.
        if version == 8
            && matches!(&keyed_indexes::<D>(conn, sql, "record").await?[..], [only] if only.ends_with("pending"))
        {
            statements.retain(|statement| !statement.contains("record_keyed"));
        }
        for statement in statements {
            match D::script(conn, AssertSqlSafe(statement.into())).await {
                Err(sqlx::Error::Database(error)) if APPLIED.contains(&&*D::code_of(&*error)) => {}
                done => done?,
            }
        }
        D::execute(conn, safe(mark), vec![version.into()]).await?;
    }
    Ok(())
}

/// The statements of a migration. Each ends with its line, and a procedure with an unindented `END;`.
fn split(script: &str) -> Vec<String> {
    let (mut statements, mut current) = (Vec::new(), String::new());
    for line in script.lines().filter(|line| !line.is_empty() && !line.trim_start().starts_with("--")) {
        current.extend([line, "\n"]);
        if line == "END;" || line.ends_with(';') && !current.starts_with("CREATE PROCEDURE") {
            statements.push(std::mem::take(&mut current));
        }
    }
    statements
}
