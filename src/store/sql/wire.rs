//! The user's connection as two verbs, so that a sequence of statements is written once for sqlx and other clients.

use std::sync::Arc;

use sqlx::AssertSqlSafe;

use super::driver::{Driver, DriverResult, Kind, Row, Value};

/// A connection of the user. A statement without values is used once, and is not kept prepared.
pub(super) trait Wire: Send {
    fn execute(&mut self, sql: Arc<str>, values: Vec<Value>) -> DriverResult<'_, u64>;
    fn query(
        &mut self,
        sql: Arc<str>,
        values: Vec<Value>,
        kinds: &'static [Kind],
    ) -> DriverResult<'_, Vec<Row>>;
}

/// A connection of sqlx.
pub(super) struct Native<'a, D: Driver>(pub(super) &'a mut D::Connection);

impl<D: Driver> Wire for Native<'_, D> {
    fn execute(&mut self, sql: Arc<str>, values: Vec<Value>) -> DriverResult<'_, u64> {
        D::execute(self.0, AssertSqlSafe(sql), values)
    }

    fn query(
        &mut self,
        sql: Arc<str>,
        values: Vec<Value>,
        kinds: &'static [Kind],
    ) -> DriverResult<'_, Vec<Row>> {
        match values.is_empty() {
            true => D::query_text(self.0, AssertSqlSafe(sql), kinds),
            false => D::query(self.0, AssertSqlSafe(sql), values, kinds),
        }
    }
}
