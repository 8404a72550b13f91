//! A window that moves over the stopped lanes, so that an audit reads a limited number of them however many there are.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use super::{
    driver::{Driver, Kind},
    statements::{Statements, fill},
};
use crate::model::record::RecordId;

const STOPS: i64 = 5_000;

/// The stopping record after which the window begins.
#[derive(Default)]
pub(super) struct Window(AtomicI64);

impl Window {
    /// The condition that a lane `l` is in the window, and where the next window begins: at 0 after the last one.
    pub(super) async fn read<D: Driver>(
        &self,
        conn: &mut D::Connection,
        sql: &Statements,
    ) -> Result<(String, RecordId), sqlx::Error> {
        let from = self.0.load(Relaxed);
        let values = [("{from}", from.to_string()), ("{limit}", STOPS.to_string())];
        let rows = D::query_text(conn, fill(&sql.lane_window, &values), &[Kind::Int; 2]).await?;
        let (count, last) = rows.first().map_or((0, 0), |row| (row.int(0), row.int(1)));
        Ok((format!("l.record_id > {from} AND l.record_id <= {last}"), if count < STOPS { 0 } else { last }))
    }

    pub(super) fn move_to(&self, from: RecordId) {
        self.0.store(from, Relaxed);
    }
}
