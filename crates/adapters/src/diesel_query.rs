//! Statements, rows and errors of Diesel, blocking or async, on any backend.

use ::diesel::{
    QueryResult,
    backend::Backend,
    deserialize::FromSql,
    expression::QueryMetadata,
    query_builder::{AstPass, QueryFragment, QueryId},
    result::{DatabaseErrorInformation, DatabaseErrorKind, Error},
    row::{Field, Row},
    serialize::ToSql,
    sql_types::{BigInt, Binary, Nullable, Text, Untyped},
};
use keylane::sql::{Cell, ClientError, Column, Family, Query};

/// A backend of Diesel that has integers, texts and bytes, as all of Diesel's own do.
pub trait AnyBackend: Backend + QueryMetadata<Untyped> {
    #[doc(hidden)]
    fn bind<'b>(cell: &'b Cell, pass: &mut AstPass<'_, 'b, Self>) -> QueryResult<()>;
    #[doc(hidden)]
    fn read(value: Self::RawValue<'_>, column: Column) -> ::diesel::deserialize::Result<Cell>;
}

impl<B: Backend + QueryMetadata<Untyped>> AnyBackend for B
where
    i64: ToSql<BigInt, B> + FromSql<BigInt, B>,
    String: ToSql<Text, B>,
    Option<String>: ToSql<Nullable<Text>, B>,
    Vec<u8>: ToSql<Binary, B> + FromSql<Binary, B>,
{
    fn bind<'b>(cell: &'b Cell, pass: &mut AstPass<'_, 'b, Self>) -> QueryResult<()> {
        match cell {
            Cell::Null => pass.push_bind_param::<Nullable<Text>, Option<String>>(&None),
            Cell::Int(number) => pass.push_bind_param::<BigInt, _>(number),
            Cell::Text(text) => pass.push_bind_param::<Text, _>(text),
            Cell::Bytes(bytes) => pass.push_bind_param::<Binary, _>(bytes),
        }
    }

    fn read(value: Self::RawValue<'_>, column: Column) -> ::diesel::deserialize::Result<Cell> {
        match column {
            Column::Int => <i64 as FromSql<BigInt, B>>::from_sql(value).map(Cell::Int),
            Column::Text => <Vec<u8> as FromSql<Binary, B>>::from_sql(value).map(Cell::Bytes),
        }
    }
}

/// A statement that Diesel may keep prepared, which it never does for `sql_query`. It owns its text because
/// diesel-async moves the statements of SQLite to another thread.
pub(crate) struct Fragment {
    /// The text between the placeholders, which Diesel writes itself.
    parts: Vec<String>,
    parameters: Vec<Cell>,
    reusable: bool,
}

impl From<Query<'_>> for Fragment {
    fn from(query: Query<'_>) -> Self {
        let parts = query.text.splitn(query.parameters.len() + 1, ['$', '?']);
        let parts =
            parts.map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit()).to_owned()).collect();
        Self { parts, parameters: query.parameters, reusable: query.reusable }
    }
}

impl<B: AnyBackend> QueryFragment<B> for Fragment {
    fn walk_ast<'b>(&'b self, mut pass: AstPass<'_, 'b, B>) -> QueryResult<()> {
        if !self.reusable {
            pass.unsafe_to_cache_prepared();
        }
        let mut parameters = self.parameters.iter();
        for part in &self.parts {
            pass.push_sql(part);
            parameters.next().map_or(Ok(()), |cell| B::bind(cell, &mut pass))?;
        }
        Ok(())
    }
}

impl QueryId for Fragment {
    type QueryId = ();
    const HAS_STATIC_QUERY_ID: bool = false;
}

impl ::diesel::query_builder::Query for Fragment {
    type SqlType = Untyped;
}

pub(crate) fn cells<'a, B: AnyBackend>(row: &impl Row<'a, B>, columns: &[Column]) -> QueryResult<Vec<Cell>> {
    let cell = |(at, column): (usize, &Column)| {
        let field = row.get(at).ok_or(::diesel::result::UnexpectedEndOfRow)?;
        field.value().map_or(Ok(Cell::Null), |value| B::read(value, *column))
    };
    columns.iter().enumerate().map(cell).collect::<Result<_, _>>().map_err(Error::DeserializationError)
}

pub(crate) fn failed(family: Family, error: Error) -> ClientError {
    let Error::DatabaseError(kind, about) = &error else { return ClientError::setup(error) };
    match code(family, *kind, &**about) {
        Some(code) => ClientError::server(code, about.message().to_owned(), error),
        None => ClientError::connection(error),
    }
}

/// The server's code, or `None` if the connection has failed. Diesel passes on neither MySQL's error numbers nor
/// SQLite's result codes, so the common ones are recognized by their SQLSTATE or text.
fn code(family: Family, kind: DatabaseErrorKind, about: &dyn DatabaseErrorInformation) -> Option<String> {
    if matches!(kind, DatabaseErrorKind::ClosedConnection | DatabaseErrorKind::UnableToSendCommand) {
        return None;
    }
    let (state, starts) = (about.sqlstate(), |text| about.message().starts_with(text));
    let code = match (family, state.as_ref().map(|state| state.as_str())) {
        (Family::Sqlite, _) if starts("database is locked") || starts("database table is locked") => "5",
        (Family::Sqlite, _) if starts("attempt to write a readonly") => "8",
        (Family::Sqlite, _) if starts("database or disk is full") => "13",
        (Family::Sqlite, _) => "1",
        (_, None) => return None,
        (Family::MySql, Some(state)) => match state {
            _ if starts("Lock wait timeout") => "1205",
            _ if starts("Record has changed since last read") => "1020",
            _ if starts("Failed to read auto-increment value") => "1467",
            _ if starts("Lost connection") || about.message().ends_with("has gone away") => return None,
            _ if about.message().contains("command denied to user") => "1142",
            _ if kind == DatabaseErrorKind::ReadOnlyTransaction => "1792",
            "40001" => "1213",
            "42S02" => "1146",
            // MySQL's number for an unknown error.
            _ => "1105",
        },
        (_, Some(state)) => state,
    };
    Some(code.to_owned())
}
