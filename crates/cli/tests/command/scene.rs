//! Outboxes with failed and held records, on any database, and the command as a shell runs it.

use std::{process::Output, time::Duration};

use keylane::{
    Completed, Config, HandlerError, Outbox, RawEvent, Record, RecordTypes, Registration, ScheduleOptions,
    admin::Status,
    database::{Database, Pool},
    handler::GenericHandler,
};
use keylane_testkit::outbox::stage::until_count;
use sqlx::{AssertSqlSafe, Connection, MySqlPool, PgPool, Row, SqliteConnection, SqlitePool};
use tokio::process::Command;

use crate::{keylane::File, server};

/// Fails permanently if the payload is a JSON string, with that string as the error.
struct Echo;

impl GenericHandler for Echo {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        serde_json::from_slice::<String>(&record.payload)
            .map_or(Ok(()), |text| Err(HandlerError::permanent(text)))
    }
}

/// Delivers these events to the handler `mail`, and archives the delivered ones. Each is a key and its error, or "".
pub(crate) async fn deliver(url: &str, prefix: &str, events: &[(&str, &str)]) {
    match url.split(':').next().unwrap() {
        "postgres" => deliver_on(PgPool::connect_lazy(url).unwrap(), prefix, events).await,
        "mysql" => deliver_on(MySqlPool::connect_lazy(url).unwrap(), prefix, events).await,
        _ => deliver_on(SqlitePool::connect_lazy(url).unwrap(), prefix, events).await,
    }
}

async fn deliver_on<P: Pool<Database: Database<Pool = P>>>(pool: P, prefix: &str, events: &[(&str, &str)]) {
    let mut config = Config::default().table_prefix(prefix);
    config.delivery.poll_interval = Duration::from_millis(50);
    config.retention.completed = Completed::Archive;
    let handler = Registration::generic("mail", RecordTypes::types(["t"]), Echo);
    let outbox = Outbox::builder(pool).config(config).handler(handler).build().await.unwrap();
    outbox.migrate().await.unwrap();
    for (key, error) in events {
        let payload = if error.is_empty() { "1".to_owned() } else { format!("{error:?}") };
        let event = RawEvent::new("t", *key, payload);
        outbox
            .transaction(async |tx| outbox.schedule_raw(tx, event, ScheduleOptions::new()).await)
            .await
            .unwrap();
    }
    let running = outbox.start().await.unwrap();
    until_count(&outbox, Status::Pending, 0).await;
    running.shutdown().await;
}

/// Runs statements on a new connection, and returns the first column as text.
pub(crate) async fn sql(url: &str, text: &str) -> Vec<String> {
    if !url.starts_with("sqlite") {
        return server::sql(url, text).await;
    }
    let mut conn = SqliteConnection::connect(url).await.unwrap();
    let rows = sqlx::raw_sql(AssertSqlSafe(text)).fetch_all(&mut conn).await.expect(text);
    rows.iter().filter_map(|row| row.try_get_unchecked(0).ok()).collect()
}

/// The result of a command.
#[derive(Debug)]
pub(crate) struct Said {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Said {
    /// Asserts the exit code, and that either stream has the text.
    #[track_caller]
    pub(crate) fn has(&self, code: i32, text: &str) -> &Self {
        let has_text = self.out.contains(text) || self.err.contains(text);
        assert!(self.code == code && has_text, "expected {code} and {text:?}: {self:#?}");
        self
    }

    #[track_caller]
    pub(crate) fn lacks(&self, text: &str) -> &Self {
        assert!(!self.out.contains(text) && !self.err.contains(text), "unexpected {text:?}: {self:#?}");
        self
    }
}

/// A shell in an empty folder, with the command on its path.
pub(crate) struct Shell {
    pub(crate) folder: File,
    pub(crate) database_url: Option<String>,
}

impl Shell {
    pub(crate) fn new(database_url: &str) -> Self {
        Self { folder: File::new("shell"), database_url: Some(database_url.to_owned()) }
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.folder.0.join(name), text).unwrap();
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let programs = std::path::Path::new(env!("CARGO_BIN_EXE_keylane")).parent().unwrap();
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        let mut command = Command::new("sh");
        command.args(["-c", line]).current_dir(&self.folder.0).env("PATH", path).kill_on_drop(true);
        command.env_remove("DATABASE_URL").envs(self.database_url.iter().map(|url| ("DATABASE_URL", url)));
        command
    }

    pub(crate) async fn run(&self, line: &str) -> Said {
        let Output { status, stdout, stderr } = self.command(line).output().await.unwrap();
        let [out, err] = [stdout, stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        Said { code: status.code().unwrap(), out, err }
    }
}

/// A relay whose only route leads to a closed port on loopback.
pub(crate) const RELAY: &str = "
    [relay]
    health = '127.0.0.1:0'
    log = 'json'
    [relay.webhook]
    unsigned = true
    allow_http = true
    allow_networks = ['127.0.0.1']
    [[relay.route]]
    events = ['t']
    to = 'http://127.0.0.1:1/'
";

/// Defines a test on each database for `async fn $case(url: &str)`.
macro_rules! on_every_database {
    ($($(#[$on_sqlite:meta])? $case:ident)*) => {$(
        mod $case {
            use crate::keylane::{File, on_mariadb, on_mysql, on_postgres};

            /// MySQL limits the length of a database's name.
            fn name() -> String {
                stringify!($case).chars().take(40).collect()
            }

            #[tokio::test]
            $(#[$on_sqlite])?
            async fn sqlite() {
                super::$case(&File::new(&name()).url()).await;
            }

            #[tokio::test]
            #[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
            async fn postgres() {
                on_postgres(&name(), super::$case).await;
            }

            #[tokio::test]
            #[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
            async fn mariadb() {
                on_mariadb(&name(), super::$case).await;
            }

            #[tokio::test]
            #[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
            async fn mysql() {
                on_mysql(&name(), super::$case).await;
            }
        }
    )*};
}

pub(crate) use on_every_database;
