//! One host, its role, and the choice of the primary.

use std::{fmt, io, sync::Arc, time::Duration};

use futures::future::{BoxFuture, join_all};
use sqlx::{ConnectOptions, Connection};

use crate::{
    database::sealed::Sealed,
    store::{ErrorClass, StoreError},
};

/// `PgConnectOptions` or `MySqlConnectOptions`.
pub type Options<DB> = <<DB as sqlx::Database>::Connection as Connection>::Options;

/// A database with replicas: `sqlx::Postgres` or `sqlx::MySql`. Sealed.
pub trait Replicated: sqlx::Database + Sealed {
    /// The address and the options of a URL with one host.
    #[doc(hidden)]
    fn parse_host(url: &str) -> Result<(String, Options<Self>), sqlx::Error>;
    /// `options` with the address of `host`.
    #[doc(hidden)]
    fn redirect(options: &Options<Self>, host: &Options<Self>) -> Options<Self>;
    /// The options for a new connection, which uses the TLS files as they are now.
    #[doc(hidden)]
    fn renewed(options: &Arc<Options<Self>>) -> Options<Self>;
    /// The identity of the server, if it accepts writes. Prepares no statement, so it works behind a pooler.
    #[doc(hidden)]
    fn writer(conn: &mut Self::Connection) -> BoxFuture<'_, Result<Option<String>, sqlx::Error>>;
    #[doc(hidden)]
    fn connect_error(error: sqlx::Error) -> StoreError;
}

/// Why there is no pool. The texts name hosts, but no passwords.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum FailoverError {
    /// The URL is malformed.
    #[error("invalid database URL: {0}")]
    Url(String),
    /// Every host is read-only or unavailable, as during a failover. Try again.
    #[error("no host accepts writes: {0}")]
    NoPrimary(String),
    /// Different servers accept writes, so processes could disagree about the primary.
    #[error(
        "several servers accept writes ({0}): make all but one read-only, or connect through a proxy that picks one"
    )]
    SeveralPrimaries(String),
    /// Every host rejects the credentials, the database name or the TLS settings.
    #[error("every host rejects the connection: {0}")]
    Rejected(String),
    /// The pool could not open its first connections.
    #[error(transparent)]
    Pool(sqlx::Error),
}

impl From<sqlx::Error> for FailoverError {
    fn from(error: sqlx::Error) -> Self {
        Self::Pool(crate::store::sql::url::explain_cleartext(error))
    }
}

crate::support::report::debug_as_display!(FailoverError);

/// One host of a URL.
pub struct Host<DB: Replicated> {
    /// `host:port`.
    pub address: String,
    /// The options for a connection to this host.
    pub options: Options<DB>,
    /// The same options, shared with its clones, so that they read renewed TLS files only once.
    shared: Arc<Options<DB>>,
    url: String,
}

/// What a host reports about itself.
#[derive(Debug)]
#[non_exhaustive]
pub enum Role {
    /// It accepts writes.
    Primary {
        /// Equal for two addresses of the same running server.
        identity: String,
    },
    /// It is a standby, or was made read-only.
    ReadOnly,
    /// It could not be asked.
    Unavailable(StoreError),
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Primary { .. } => f.write_str("writable"),
            Self::ReadOnly => f.write_str("read-only"),
            Self::Unavailable(error) => write!(f, "unavailable ({})", error.line),
        }
    }
}

impl<DB: Replicated> Clone for Host<DB> {
    fn clone(&self) -> Self {
        Self {
            address: self.address.clone(),
            options: self.options.clone(),
            shared: Arc::clone(&self.shared),
            url: self.url.clone(),
        }
    }
}

impl<DB: Replicated> fmt::Debug for Host<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

impl<DB: Replicated> Host<DB> {
    pub(super) fn parse(url: String) -> Result<Self, FailoverError> {
        let (address, options) =
            DB::parse_host(&url).map_err(|error| FailoverError::Url(error.to_string()))?;
        Ok(Self { address, shared: Arc::new(options.clone()), options, url })
    }

    pub(super) fn set_options(&mut self, options: Options<DB>) {
        self.shared = Arc::new(options.clone());
        self.options = options;
    }

    /// The URL with this host alone, including any password.
    pub fn url(&self) -> &str {
        &self.url
    }

    pub(super) fn renewed_options(&self) -> Options<DB> {
        DB::renewed(&self.shared)
    }

    async fn role(&self) -> Result<Role, sqlx::Error> {
        let mut conn = self.renewed_options().connect().await?;
        let writer = DB::writer(&mut conn).await?;
        // Servers log, and MySQL counts, connections that end without notice.
        drop(conn.close().await);
        Ok(writer.map_or(Role::ReadOnly, |identity| Role::Primary { identity }))
    }
}

/// Waits for every host, because the first writable one may not be the only one.
pub(super) async fn roles<DB: Replicated>(hosts: &[Host<DB>], timeout: Duration) -> Vec<(&Host<DB>, Role)> {
    let roles = join_all(hosts.iter().map(|host| within(timeout, host.role()))).await;
    let unavailable = |error| Role::Unavailable(DB::connect_error(error));
    hosts.iter().zip(roles.into_iter().map(|role| role.unwrap_or_else(unavailable))).collect()
}

/// The first address of the only writable server.
pub(super) fn choose<DB: Replicated>(roles: Vec<(&Host<DB>, Role)>) -> Result<&Host<DB>, FailoverError> {
    let summary =
        Vec::from_iter(roles.iter().map(|(host, role)| format!("{} is {role}", host.address))).join(", ");
    let mut writers = roles.iter().filter_map(|(host, role)| match role {
        Role::Primary { identity } => Some((*host, identity)),
        _ => None,
    });
    let rejects = |role: &Role| matches!(role, Role::Unavailable(error) if error.class == ErrorClass::Setup);
    match writers.next() {
        Some((host, identity)) if writers.all(|(_, other)| other == identity) => Ok(host),
        Some(_) => Err(FailoverError::SeveralPrimaries(summary)),
        None if roles.iter().all(|(_, role)| rejects(role)) => Err(FailoverError::Rejected(summary)),
        None => Err(FailoverError::NoPrimary(summary)),
    }
}

pub(super) async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, sqlx::Error>>,
) -> Result<T, sqlx::Error> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no response within {limit:?}"));
    tokio::time::timeout(limit, work).await.map_err(late)?
}
