//! The xids of transactions of PostgreSQL.

use sqlx::PgConnection;

use crate::{
    rules::fetch::{
        horizon::{Bystanders, Server},
        witnesses::{Snapshot, Witness},
    },
    store::sql::statements::{Statements, safe, together},
};

/// Reads the last id, then allocates an xid. `None` if two different servers have answered.
pub(super) async fn allocate_xid(
    conn: &mut PgConnection,
    sql: &Statements,
) -> Result<Option<(Witness, Server)>, sqlx::Error> {
    let Some(allocate) = &sql.allocate_xid else { return Ok(None) };
    // The server runs them in order, so the id is read before the xid is assigned.
    let rows =
        sqlx::raw_sql(together([sql.last_id.to_string(), allocate.to_string()])).fetch_all(conn).await?;
    let [last, allocated] = &rows[..] else { return Err(sqlx::Error::RowNotFound) };
    let (last_id, before): (i64, i64) = sqlx::FromRow::from_row(last)?;
    let (xid, server): (i64, i64) = sqlx::FromRow::from_row(allocated)?;
    Ok((before == server).then_some((Witness { last_id, xid }, Server(server))))
}

/// Parses the text `end of the resolved part:end:open,open`.
pub(super) fn snapshot(text: &str) -> Result<Snapshot, sqlx::Error> {
    let parsed = || {
        let mut parts = text.splitn(3, ':').skip(1);
        let end = parts.next()?.parse().ok()?;
        let open = parts.next()?.split(',').filter(|xid| !xid.is_empty());
        let mut open: Vec<i64> = open.map(|xid| xid.parse().ok()).collect::<Option<_>>()?;
        open.sort_unstable();
        Some(Snapshot { end, open })
    };
    parsed().ok_or_else(|| sqlx::Error::Decode(format!("no snapshot: {text:?}").into()))
}

/// Those of the given transactions that have written no record. `None` if sessions allocate ids in advance,
/// because such ids are used in any order.
pub(super) async fn find_bystanders(
    conn: &mut PgConnection,
    sql: &Statements,
    given: &[i64],
) -> Result<Option<Bystanders>, sqlx::Error> {
    let Some(bystanders) = &sql.bystanders else { return Ok(None) };
    let (last_id, server): (i64, i64) = sqlx::query_as(safe(&sql.last_id)).fetch_one(&mut *conn).await?;
    let xids = sqlx::query_scalar(safe(bystanders)).bind(given).fetch_all(conn).await?;
    Ok((last_id > 0).then_some(Bystanders { server: Server(server), last_id, xids }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_read_from_its_text() {
        let of = |text| snapshot(text).ok().map(|Snapshot { end, open }| (end, open));
        assert_eq!(of("795:799:795,797"), Some((799, vec![795, 797])));
        assert_eq!(of("800:800:"), Some((800, vec![])));
        assert_eq!(of("4294967295:4294967300:4294967295"), Some((4_294_967_300, vec![4_294_967_295])));
        assert_eq!(["", "1:2", "1:2:x"].map(of), [None, None, None]);
    }
}
