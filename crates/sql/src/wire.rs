//! A connection of any client, so that a sequence of statements is written once.

use crate::{
    database::{Answer, SqlDatabase},
    value::{Executed, Kind, Row, Value},
};

/// The verbs of [`SqlDatabase`] as methods of a connection.
pub trait Wire: Send {
    /// See [`SqlDatabase::execute`].
    fn execute(&mut self, sql: &str, values: Vec<Value>, named: bool) -> Answer<'_, Executed>;

    /// See [`SqlDatabase::query`].
    fn query(
        &mut self,
        sql: &str,
        values: Vec<Value>,
        kinds: &'static [Kind],
        named: bool,
    ) -> Answer<'_, Vec<Row>>;

    /// Runs statements without parameters as text.
    fn script(&mut self, sql: &str) -> Answer<'_, ()>;

    /// Whether [`Executed::last_insert_id`] is filled in.
    fn reports_insert_id(&self) -> bool;
}

impl<C: sqlx::Connection<Database: SqlDatabase<Connection = C>>> Wire for C {
    fn execute(&mut self, sql: &str, values: Vec<Value>, named: bool) -> Answer<'_, Executed> {
        C::Database::execute(self, sql, values, named)
    }

    fn query(
        &mut self,
        sql: &str,
        values: Vec<Value>,
        kinds: &'static [Kind],
        named: bool,
    ) -> Answer<'_, Vec<Row>> {
        C::Database::query(self, sql, values, kinds, named)
    }

    fn script(&mut self, sql: &str) -> Answer<'_, ()> {
        C::Database::script(self, sql)
    }

    fn reports_insert_id(&self) -> bool {
        true
    }
}
