//! Database servers for one test alone.

use std::{env, fs, path::PathBuf, process::Command};

use sqlx::{AssertSqlSafe, Connection, MySqlConnection, PgConnection, Row};

use crate::keylane::url;

/// Dropping it stops the server and deletes its data.
pub(crate) struct Server {
    name: &'static str,
    pub(crate) folder: PathBuf,
    port_base: u16,
}

impl Server {
    /// `name` is `pg` or `mariadb`.
    pub(crate) async fn start(name: &'static str, port_base: u16) -> Self {
        let server = Self::new(name, port_base);
        server.run("start").await;
        server
    }

    fn new(name: &'static str, port_base: u16) -> Self {
        Self {
            name,
            folder: env::temp_dir().join(format!("kl-cli-{port_base}-{}", std::process::id())),
            port_base,
        }
    }

    /// A streaming standby of this PostgreSQL server.
    pub(crate) async fn standby(&self, port_base: u16) -> Self {
        self.run("copy").await;
        let standby = Self::new("pg", port_base);
        let data = standby.folder.join("data/pg");
        fs::create_dir_all(data.parent().unwrap()).unwrap();
        assert!(
            Command::new("mv").arg(self.folder.join("data/pg.copy")).arg(&data).status().unwrap().success()
        );
        fs::write(data.join("standby.signal"), "").unwrap();
        fs::write(data.join("postgresql.auto.conf"), format!("primary_conninfo = '{}'\n", self.url()))
            .unwrap();
        standby.run("start").await;
        standby
    }

    pub(crate) async fn run(&self, action: &str) {
        let output = tokio::process::Command::from(self.services(action)).output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    /// Sends a signal to MariaDB, which is one process.
    pub(crate) fn signal(&self, signal: &str) {
        assert!(Command::new("kill").args(["-s", signal, &self.read("pid")]).status().unwrap().success());
    }

    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.read("port"))
    }

    pub(crate) fn url(&self) -> String {
        match self.name {
            "pg" => format!("postgres://postgres@{}/postgres", self.address()),
            _ => format!("mysql://keylane:keylane@{}/keylane_test", self.address()),
        }
    }

    pub(crate) async fn sql(&self, text: &str) -> Vec<String> {
        sql(&self.url(), text).await
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.folder.join(self.name).join(file)).unwrap().trim().to_owned()
    }

    fn services(&self, action: &str) -> Command {
        let mut command = Command::new(url("KEYLANE_SERVICES_COMMAND"));
        command.args([action, self.name]).env("KEYLANE_SERVICES", &self.folder);
        // A starting MariaDB deletes the temporary tables of any other in the same folder.
        command.env("TMPDIR", &self.folder);
        command.env("KEYLANE_PORT_BASE", self.port_base.to_string());
        command
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        for action in ["kill", "wipe"] {
            drop(self.services(action).output());
        }
        drop(fs::remove_dir_all(&self.folder));
    }
}

/// Runs statements on a new connection, and returns the first column as text.
pub(crate) async fn sql(url: &str, text: &str) -> Vec<String> {
    let statements = sqlx::raw_sql(AssertSqlSafe(text));
    if url.starts_with("postgres") {
        let rows = statements.fetch_all(&mut PgConnection::connect(url).await.unwrap()).await.expect(text);
        return rows.iter().filter_map(|row| row.try_get_unchecked(0).ok()).collect();
    }
    let rows = statements.fetch_all(&mut MySqlConnection::connect(url).await.unwrap()).await.expect(text);
    rows.iter().filter_map(|row| row.try_get_unchecked(0).ok()).collect()
}
