//! The inbox's `once` over a [`Client`].

use std::marker::PhantomData;

use keylane::sql::{Cell, Client, Column, Family, Query};
use keylane_inbox::{Inbox, InboxDatabase, Once, OnceError, OpenMessage};
use keylane_sql::{Answer, Executed, Kind, Row, Value, Wire, by_family, fill};

/// Runs `work` in the client's transaction unless the message was consumed before. The effect and the message's row
/// commit together, so the effect happens exactly once.
///
/// The work runs within a savepoint. If it returns an error, its effects are rolled back and the rest of the
/// transaction is kept. On SQLite, begin the transaction with `BEGIN IMMEDIATE`.
///
/// # Errors
/// [`OnceError`], except [`OnceError::Commit`].
///
/// # Cancel safety
/// If the call is dropped or the work panics, roll the transaction back: it may hold a part of the effect.
pub async fn once<DB: InboxDatabase, C: Client, T, E>(
    inbox: &Inbox<DB>,
    client: &mut C,
    event_id: &str,
    group: &str,
    work: impl AsyncFnOnce(&mut C) -> Result<T, E>,
) -> Result<Once<T>, OnceError<E>> {
    let Some(message) = begin(inbox, client, event_id, group).await? else { return Ok(Once::Seen) };
    let done = work(client).await;
    end(message, client, done).await
}

/// The first half of [`once`]. Adapters call the halves themselves, because the compiler cannot prove that an async
/// closure wrapped in another is `Send`.
pub(crate) async fn begin<'a, DB: InboxDatabase, E>(
    inbox: &'a Inbox<DB>,
    client: &mut impl Client,
    event_id: &str,
    group: &'a str,
) -> Result<Option<OpenMessage<'a, DB>>, OnceError<E>> {
    if !client.in_transaction() {
        return Err(OnceError::NoTransaction);
    }
    OpenMessage::begin(inbox, &mut Bridge::<DB, _>(client, PhantomData), event_id, group).await
}

pub(crate) async fn end<DB: InboxDatabase, T, E>(
    message: OpenMessage<'_, DB>,
    client: &mut impl Client,
    done: Result<T, E>,
) -> Result<Once<T>, OnceError<E>> {
    message.end(&mut Bridge::<DB, _>(client, PhantomData), done).await
}

/// A client in the form that the inbox takes.
struct Bridge<'a, DB, C>(&'a mut C, PhantomData<fn() -> DB>);

impl<DB: InboxDatabase, C: Client> Wire for Bridge<'_, DB, C> {
    fn execute(&mut self, sql: &str, values: Vec<Value>, named: bool) -> Answer<'_, Executed> {
        let (text, reusable) = text(sql, &values, named);
        Box::pin(async move {
            let query = Query::new(family::<DB>(), &text, parameters(family::<DB>(), values)?, reusable);
            Ok(Executed::of_rows(self.0.execute(query).await?))
        })
    }

    fn query(
        &mut self,
        sql: &str,
        values: Vec<Value>,
        kinds: &'static [Kind],
        named: bool,
    ) -> Answer<'_, Vec<Row>> {
        let (text, reusable) = text(sql, &values, named);
        let column = |kind: &Kind| if *kind == Kind::Int { Column::Int } else { Column::Text };
        let columns: Vec<Column> = kinds.iter().map(column).collect();
        let cell = |cell| match cell {
            Cell::Null => keylane_sql::Cell::Null,
            Cell::Int(number) => keylane_sql::Cell::Int(number),
            Cell::Text(text) => keylane_sql::Cell::Text(text),
            Cell::Bytes(bytes) => keylane_sql::Cell::Text(String::from_utf8_lossy(&bytes).into_owned()),
        };
        Box::pin(async move {
            let query = Query::new(family::<DB>(), &text, parameters(family::<DB>(), values)?, reusable);
            let rows = self.0.query(query, &columns).await?;
            Ok(rows.into_iter().map(|row| row.into_iter().map(cell).collect()).collect())
        })
    }

    fn script(&mut self, sql: &str) -> Answer<'_, ()> {
        let text = sql.to_owned();
        Box::pin(
            async move { Ok(self.0.command(Query::new(family::<DB>(), &text, Vec::new(), false)).await?) },
        )
    }

    fn reports_insert_id(&self) -> bool {
        false
    }
}

fn family<DB: InboxDatabase>() -> Family {
    by_family::<DB, _>(Family::Postgres, Family::MySql, Family::Sqlite)
}

/// The text, and whether it may stay prepared. PostgreSQL's arrays are sent as text.
fn text(sql: &str, values: &[Value], named: bool) -> (String, bool) {
    let (text, named) = fill(sql, values, named);
    (text.replace("::text[]", "::text::text[]"), named && !values.is_empty())
}

fn parameters(family: Family, values: Vec<Value>) -> Result<Vec<Cell>, keylane::sqlx::Error> {
    let exact = |text: String| {
        if family == Family::MySql { Cell::Bytes(text.into_bytes()) } else { Cell::Text(text) }
    };
    let mut cells = Vec::with_capacity(values.len());
    for value in values {
        match value {
            Value::Int(number) => cells.push(Cell::Int(number)),
            Value::Text(text) => cells.push(Cell::Text(text)),
            Value::Exact(text) => cells.push(exact(text)),
            Value::Exacts(list) if family == Family::MySql => cells.extend(list.into_iter().map(exact)),
            Value::Exacts(list) => cells.push(Cell::Text(list_text(family, list))),
            _ => {
                return Err(keylane::sqlx::Error::Configuration(
                    "keylane-adapters is older than keylane-inbox".into(),
                ));
            }
        }
    }
    Ok(cells)
}

/// An array literal for PostgreSQL, or a JSON array for SQLite.
fn list_text(family: Family, list: Vec<String>) -> String {
    if family != Family::Postgres {
        return keylane::handler::JsonValue::from(list).to_string();
    }
    let quoted = list.iter().map(|text| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")));
    format!("{{{}}}", Vec::from_iter(quoted).join(","))
}
