//! Draws a token in the caller's transaction on MySQL and MariaDB, within a time limit.
//!
//! No session variable is changed, because a dropped call could not restore it.

use std::time::Duration;

use keylane_sql::{TransactionManager, Value};

use crate::{
    database::LockDatabase,
    error::LockError,
    row_wait,
    shared::{Shared, persist},
    statements::LimitedDraw,
    ticket,
};

/// `None` if the row stayed locked. `limit` is the same for all calls of a client.
pub(super) async fn draw<DB: LockDatabase>(
    shared: &Shared<DB>,
    conn: &mut DB::Connection,
    resource: &str,
    limit: Duration,
) -> Result<Option<i64>, LockError> {
    let sql = statements(shared, conn, limit).await.map_err(LockError::of::<DB>("isolation"))?;
    if sql.lock.is_some() {
        persist(|| shared.limited("draw", create_row(shared, resource))).await?;
    }
    let drawn = async {
        if let Some(lock) = &sql.lock {
            DB::query(conn, lock, vec![Value::Exact(resource.to_owned())], &[], true).await?;
        }
        ticket::draw::<DB>(conn, &sql.draw, resource, true).await
    };
    match drawn.await {
        Err(sqlx::Error::Database(error)) if matches!(&*DB::code_of(&*error), "1969" | "3024") => Ok(None),
        drawn => drawn.map(Some).map_err(LockError::of::<DB>("draw")),
    }
}

async fn statements<'s, DB: LockDatabase>(
    shared: &'s Shared<DB>,
    conn: &mut DB::Connection,
    limit: Duration,
) -> Result<&'s LimitedDraw, sqlx::Error> {
    if let Some(known) = shared.draw_in.get() {
        return Ok(known);
    }
    let statements = match has_variable::<DB>(conn, "max_statement_time").await? {
        true => {
            shared.sql.draw_on_mariadb(limit, has_variable::<DB>(conn, "innodb_snapshot_isolation").await?)
        }
        false => shared.sql.draw_on_mysql(limit),
    };
    Ok(shared.draw_in.get_or_init(|| statements))
}

async fn has_variable<DB: LockDatabase>(conn: &mut DB::Connection, name: &str) -> Result<bool, sqlx::Error> {
    let found = DB::query(conn, &format!("SHOW VARIABLES LIKE '{name}'"), Vec::new(), &[], true).await?;
    Ok(!found.is_empty())
}

/// Commits the resource's row if it is missing. Locking a missing row would lock its gap, and block other resources.
async fn create_row<DB: LockDatabase>(shared: &Shared<DB>, resource: &str) -> Result<(), sqlx::Error> {
    let (mut lent, _) = shared.connections.acquire(None).await?;
    let (conn, sql) = (lent.conn(), &shared.sql);
    match DB::query(conn, &sql.resource, vec![Value::Exact(resource.to_owned())], &[], true).await {
        Ok(rows) if rows.is_empty() => {}
        found => return lent.finish(found.map(drop)).await,
    }
    let restore = row_wait::limit::<DB>(conn, Some(Duration::ZERO)).await?;
    let created = async {
        row_wait::begin::<DB>(conn, sql, resource, Some(Duration::ZERO)).await?;
        ticket::draw::<DB>(conn, &sql.draw, resource, true).await?;
        DB::TransactionManager::commit(conn).await
    };
    let created = created.await;
    restore.finish(lent, created).await
}
