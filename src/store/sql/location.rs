//! Asks a connection where it finds the tables, without needing them or any privilege.

use std::sync::Arc;

use super::{
    connection::cause::lacks_table,
    dialect::Family,
    driver::{Driver, Kind},
    statements::Statements,
    wire::Wire,
};
use crate::store::{
    Tables,
    location::{Elsewhere, Location},
};

pub(super) async fn locate<D: Driver>(
    conn: &mut impl Wire,
    tables: &Tables,
) -> Result<Location, sqlx::Error> {
    let (sql, kinds): (String, &[Kind]) = match D::FAMILY {
        Family::Postgres => {
            (include_str!("scripts/location.sql").replace("{index}", tables.prefix()), &[Kind::Text; 3])
        }
        Family::MySql => ("SELECT '', DATABASE(), ''".to_owned(), &[Kind::Text; 3]),
        // Unlike a SELECT, it takes no snapshot that a later write would have to upgrade.
        Family::Sqlite => ("PRAGMA database_list".to_owned(), &[Kind::Int, Kind::Text, Kind::Text]),
    };
    let rows = conn.query(sql.into(), Vec::new(), kinds).await?;
    let row = rows.first().ok_or(sqlx::Error::RowNotFound)?;
    Ok(match D::FAMILY {
        Family::Sqlite => Location { database: row.text(2), ..Location::default() },
        _ => Location {
            database: row.text(0),
            schema: tables.schema().map_or_else(|| row.text(1), str::to_owned),
            path: row.text(2).lines().map(str::to_owned).collect(),
        },
    })
}

pub(super) async fn compare<D: Driver>(
    conn: &mut impl Wire,
    tables: &Tables,
    sql: &Statements,
    workers: &Location,
) -> Result<Option<Elsewhere>, sqlx::Error> {
    let location = locate::<D>(conn, tables).await?;
    if (&location.database, &location.schema) == (&workers.database, &workers.schema) {
        return Ok(None);
    }
    let routes = match conn.query(Arc::clone(&sql.routes), Vec::new(), &[]).await {
        Err(error) if lacks_table::<D>(&error) => None,
        rows => Some(rows?.len()),
    };
    Ok(Some(Elsewhere { location, routes }))
}
