//! The hosts of MySQL and MariaDB.

use std::sync::Arc;

use futures::future::BoxFuture;
use sqlx::{MySql, MySqlConnection, Row, mysql::MySqlConnectOptions};

use super::host::Replicated;
use crate::store::{
    StoreError,
    sql::{connection::files, store_error, url::ParseUrl},
};

/// `super_read_only` implies `read_only`. As text, a switch is a number on MySQL and a word on MariaDB.
const WRITER: &str = "SELECT CASE WHEN concat(@@global.read_only) IN ('0', 'OFF') \
    AND concat(@@global.innodb_read_only) IN ('0', 'OFF') \
    THEN concat_ws(' ', @@hostname, @@port, @@server_id) END";

impl Replicated for MySql {
    fn parse_host(url: &str) -> Result<(String, MySqlConnectOptions), sqlx::Error> {
        let options = MySqlConnectOptions::parse_url(url)?;
        let host = options.get_host().to_owned();
        // sqlx would look up an IPv6 address with its brackets.
        Ok((format!("{host}:{}", options.get_port()), options.host(host.trim_matches(['[', ']']))))
    }

    fn redirect(options: &MySqlConnectOptions, host: &MySqlConnectOptions) -> MySqlConnectOptions {
        options.clone().host(host.get_host()).port(host.get_port())
    }

    fn renewed(options: &Arc<MySqlConnectOptions>) -> MySqlConnectOptions {
        files::renewed(options)
    }

    fn writer(conn: &mut MySqlConnection) -> BoxFuture<'_, Result<Option<String>, sqlx::Error>> {
        Box::pin(async {
            let rows = sqlx::raw_sql(WRITER).fetch_all(conn).await?;
            rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get_unchecked(0)
        })
    }

    fn connect_error(error: sqlx::Error) -> StoreError {
        store_error::<Self>("connect", error)
    }
}
