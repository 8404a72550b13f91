//! What Keylane asks of a database client other than its own sqlx.

use std::{borrow::Cow, error::Error, fmt};

use futures::future::BoxFuture;
use sqlx::error::{DatabaseError, ErrorKind};

use super::record::BoxedError;

/// Runs statements in a transaction of another database client. The crate `keylane-adapters` implements it for SeaORM,
/// Diesel, tokio-postgres and sqlx 0.8. For any other client, implement it and call
/// [`Outbox::through`](crate::Outbox::through).
pub trait Client: Send {
    /// Set this if the methods block their thread instead of awaiting. Keylane then never awaits anything else either,
    /// so its futures finish in their first poll and need no runtime.
    const BLOCKING: bool = false;

    /// Whether a transaction is open. A client that cannot tell returns `true`.
    fn in_transaction(&mut self) -> bool;

    /// Sends statements as plain text, without preparing them, and fails if any does. On MySQL and MariaDB the text may have two,
    /// separated by a semicolon.
    fn command(&mut self, query: Query<'_>) -> impl Future<Output = Result<(), ClientError>> + Send;

    /// Runs a statement and returns the number of rows it wrote.
    fn execute(&mut self, query: Query<'_>) -> impl Future<Output = Result<u64, ClientError>> + Send;

    /// Runs a query and returns the first `columns.len()` cells of each row.
    fn query(
        &mut self,
        query: Query<'_>,
        columns: &[Column],
    ) -> impl Future<Output = Result<Vec<Vec<Cell>>, ClientError>> + Send;
}

/// The families of databases that share statements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Family {
    /// PostgreSQL.
    Postgres,
    /// MySQL and MariaDB.
    MySql,
    /// SQLite.
    Sqlite,
}

/// One statement for a [`Client`]. It has no `Debug`, because its parameters include payloads.
#[non_exhaustive]
pub struct Query<'a> {
    /// The database that the text is written for.
    pub family: Family,
    /// The text, with a placeholder for each parameter, in order: `$1`, `$2`, … or `?`. A numbered one may recur after
    /// the last. Neither character occurs elsewhere in a text with parameters.
    pub text: &'a str,
    /// The values of the placeholders.
    pub parameters: Vec<Cell>,
    /// Whether the client may keep the statement prepared. The number of such texts is bounded.
    pub reusable: bool,
}

impl<'a> Query<'a> {
    #[doc(hidden)]
    pub fn new(family: Family, text: &'a str, parameters: Vec<Cell>, reusable: bool) -> Self {
        Self { family, text, parameters, reusable }
    }
}

/// A parameter, or a value of a result.
#[derive(Clone, PartialEq, Eq)]
pub enum Cell {
    /// NULL. As a parameter, it has the type of a text.
    Null,
    /// `BIGINT`.
    Int(i64),
    /// `TEXT`.
    Text(String),
    /// `bytea`, `VARBINARY` or `BLOB`.
    Bytes(Vec<u8>),
}

/// How to read a column of a result. Any column may be NULL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Column {
    /// As [`Cell::Int`].
    Int,
    /// As [`Cell::Text`] or [`Cell::Bytes`], whichever the client offers: MySQL keeps some texts as bytes.
    Text,
}

/// Why a [`Client`] could not run a statement. Neither `Display` nor `Debug` shows a message of the server, which may
/// quote a payload.
pub struct ClientError {
    cause: BoxedError,
    origin: Origin,
}

enum Origin {
    Server { code: String, message: String },
    Connection,
    Setup,
}

impl ClientError {
    /// The server rejected the statement. `code` is the SQLSTATE on PostgreSQL, the error number on MySQL and MariaDB,
    /// and the result code on SQLite. It determines the [`ErrorClass`](crate::database::ErrorClass).
    pub fn server(code: impl Into<String>, message: impl Into<String>, cause: impl Into<BoxedError>) -> Self {
        Self { cause: cause.into(), origin: Origin::Server { code: code.into(), message: message.into() } }
    }

    /// The connection failed. The text of `cause` is shown.
    pub fn connection(cause: impl Into<BoxedError>) -> Self {
        Self { cause: cause.into(), origin: Origin::Connection }
    }

    /// The client cannot run the statement, and a retry would not help. The text of `cause` is shown.
    pub fn setup(cause: impl Into<BoxedError>) -> Self {
        Self { cause: cause.into(), origin: Origin::Setup }
    }
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.origin {
            Origin::Server { code, .. } => write!(f, "the server rejected the statement: code {code}"),
            Origin::Connection | Origin::Setup => fmt::Display::fmt(&self.cause, f),
        }
    }
}

impl fmt::Debug for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Error for ClientError {}

/// In this form, the tables that classify and redact the errors of sqlx serve every client.
impl From<ClientError> for sqlx::Error {
    fn from(ClientError { cause, origin }: ClientError) -> Self {
        match origin {
            Origin::Server { code, message } => Self::Database(Box::new(Rejection { code, message, cause })),
            Origin::Connection => Self::Io(std::io::Error::other(cause)),
            Origin::Setup => Self::Configuration(cause),
        }
    }
}

/// An error of the server that another client has received.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Rejection {
    code: String,
    message: String,
    #[source]
    pub(crate) cause: BoxedError,
}

impl DatabaseError for Rejection {
    fn message(&self) -> &str {
        &self.message
    }

    fn code(&self) -> Option<Cow<'_, str>> {
        Some(self.code.as_str().into())
    }

    fn as_error(&self) -> &(dyn Error + Send + Sync + 'static) {
        self
    }

    fn as_error_mut(&mut self) -> &mut (dyn Error + Send + Sync + 'static) {
        self
    }

    fn into_error(self: Box<Self>) -> BoxedError {
        self
    }

    fn kind(&self) -> ErrorKind {
        ErrorKind::Other
    }
}

/// The object-safe form of [`Client`].
pub trait AnyClient: Send {
    fn in_transaction(&mut self) -> bool;
    fn command<'a>(&'a mut self, query: Query<'a>) -> BoxFuture<'a, Result<(), ClientError>>;
    fn execute<'a>(&'a mut self, query: Query<'a>) -> BoxFuture<'a, Result<u64, ClientError>>;
    fn query<'a>(
        &'a mut self,
        query: Query<'a>,
        columns: &'a [Column],
    ) -> BoxFuture<'a, Result<Vec<Vec<Cell>>, ClientError>>;
}

impl<C: Client> AnyClient for C {
    fn in_transaction(&mut self) -> bool {
        Client::in_transaction(self)
    }

    fn command<'a>(&'a mut self, query: Query<'a>) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(Client::command(self, query))
    }

    fn execute<'a>(&'a mut self, query: Query<'a>) -> BoxFuture<'a, Result<u64, ClientError>> {
        Box::pin(Client::execute(self, query))
    }

    fn query<'a>(
        &'a mut self,
        query: Query<'a>,
        columns: &'a [Column],
    ) -> BoxFuture<'a, Result<Vec<Vec<Cell>>, ClientError>> {
        Box::pin(Client::query(self, query, columns))
    }
}
