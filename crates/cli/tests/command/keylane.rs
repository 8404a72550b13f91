//! The command as it is run by a test, on a database that no other test uses.

use std::{
    env, fs,
    path::PathBuf,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use sqlx::{AssertSqlSafe, Connection, MySqlConnection, PgConnection};

/// An address out of the environment: missing is a failure, never a skip.
pub(crate) fn url(variable: &str) -> String {
    env::var(variable)
        .unwrap_or_else(|_| panic!("{variable} is not set: run `eval \"$(dev/services env)\"` first"))
}

/// A PostgreSQL database of a test's own.
pub(crate) async fn on_postgres(name: &str, test: impl AsyncFnOnce(&str)) {
    let server = url("KEYLANE_TEST_POSTGRES_URL");
    let name = format!("keylane_command_{name}");
    let mut conn = PgConnection::connect(&server).await.unwrap();
    let mut execute = async |sql: String| {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut conn).await.unwrap();
    };
    // That of a run that was killed.
    execute(format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)")).await;
    execute(format!("CREATE DATABASE {name}")).await;
    let (host, _) = server.rsplit_once('/').unwrap();
    test(&format!("{host}/{name}")).await;
    execute(format!("DROP DATABASE {name} WITH (FORCE)")).await;
}

/// A MariaDB database of a test's own.
pub(crate) async fn on_mariadb(name: &str, test: impl AsyncFnOnce(&str)) {
    on_server(&url("KEYLANE_TEST_MARIADB_URL"), name, test).await;
}

/// A MySQL database of a test's own. Where MySQL cannot be had, it says so.
pub(crate) async fn on_mysql(name: &str, test: impl AsyncFnOnce(&str)) {
    match env::var("KEYLANE_TEST_MYSQL_SKIP") {
        Ok(reason) => eprintln!("MySQL is skipped: {reason}"),
        Err(_) => on_server(&url("KEYLANE_TEST_MYSQL_URL"), name, test).await,
    }
}

async fn on_server(server: &str, name: &str, test: impl AsyncFnOnce(&str)) {
    let name = format!("keylane_command_{name}");
    let mut conn = MySqlConnection::connect(server).await.unwrap();
    let mut execute = async |sql: String| {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut conn).await.unwrap();
    };
    // That of a run that was killed.
    execute(format!("DROP DATABASE IF EXISTS {name}")).await;
    execute(format!("CREATE DATABASE {name}")).await;
    let (host, _) = server.rsplit_once('/').unwrap();
    test(&format!("{host}/{name}")).await;
    execute(format!("DROP DATABASE {name}")).await;
}

/// Two tests that choose the same name have two folders.
static FILES: AtomicU32 = AtomicU32::new(0);

/// A database file of a test's own, taken away in the end.
pub(crate) struct File(pub(crate) PathBuf);

impl File {
    pub(crate) fn new(name: &str) -> Self {
        let number = FILES.fetch_add(1, Relaxed);
        let folder = env::temp_dir().join(format!("keylane-command-{name}-{}-{number}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        Self(folder)
    }

    pub(crate) fn url(&self) -> String {
        format!("sqlite://{}?mode=rwc", self.0.join("bench.sqlite").display())
    }
}

impl Drop for File {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}
