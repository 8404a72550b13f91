//! The hosts of PostgreSQL.

use std::sync::Arc;

use futures::future::BoxFuture;
use sqlx::{PgConnection, Postgres, Row, postgres::PgConnectOptions};

use super::host::Replicated;
use crate::store::{
    StoreError,
    sql::{connection::files, store_error, url::ParseUrl},
};

/// A standby shares the system identifier of its primary, but not its start time.
const WRITER: &str = "SELECT CASE WHEN current_setting('transaction_read_only') = 'off' \
    THEN extract(epoch FROM pg_postmaster_start_time())::text END";

impl Replicated for Postgres {
    fn parse_host(url: &str) -> Result<(String, PgConnectOptions), sqlx::Error> {
        let options = PgConnectOptions::parse_url(url)?;
        let host = options.get_host().to_owned();
        let socket = options.get_socket().map(|directory| directory.display().to_string());
        let address = format!("{}:{}", socket.as_ref().unwrap_or(&host), options.get_port());
        // sqlx would look up an IPv6 address with its brackets.
        Ok((address, options.host(host.trim_matches(['[', ']']))))
    }

    fn redirect(options: &PgConnectOptions, host: &PgConnectOptions) -> PgConnectOptions {
        let moved = options.clone().host(host.get_host()).port(host.get_port());
        match (options.get_socket(), host.get_socket()) {
            (_, Some(directory)) => moved.socket(directory),
            (None, None) => moved,
            // sqlx cannot remove a socket from options, and prefers it to the host.
            (Some(_), None) => host.clone(),
        }
    }

    fn renewed(options: &Arc<PgConnectOptions>) -> PgConnectOptions {
        files::renewed(options)
    }

    fn writer(conn: &mut PgConnection) -> BoxFuture<'_, Result<Option<String>, sqlx::Error>> {
        Box::pin(async {
            let rows = sqlx::raw_sql(WRITER).fetch_all(conn).await?;
            rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get_unchecked(0)
        })
    }

    fn connect_error(error: sqlx::Error) -> StoreError {
        store_error::<Self>("connect", error)
    }
}
