//! Creates missing procedures on MariaDB and MySQL, whose dumps omit them by default. Workers do not call them, so a
//! failure is only a warning.

use sqlx::AssertSqlSafe;

use super::{
    Role, Session, SqlStore,
    connection::connecting::connect,
    dialect::Family,
    driver::{Driver, Kind},
    lock_order::lock_timeout,
    schema::migrations,
    script::named,
};
use crate::store::StoreError;

/// The others call the first one.
const PROCEDURES: [&str; 4] = ["partition_of", "schedule", "schedule_raw", "schedule_event"];

impl<D: Driver> SqlStore<D> {
    pub(super) async fn restore_routines(&self) {
        if let Err(error) = self.create_missing_routines().await {
            tracing::warn!(
                target: "keylane", error = %error,
                "the procedures for SQL producers are missing, or hidden from this user; if they are missing, run \
                 `keylane migrate` as a user with CREATE ROUTINE, and then the output of `keylane grants`"
            );
        }
    }

    async fn create_missing_routines(&self) -> Result<(), StoreError> {
        for name in self.missing_routines().await? {
            match self.call("create procedure", self.create_routine(name)).await {
                Ok(()) => tracing::warn!(
                    target: "keylane",
                    "created the missing procedure {}{name}; restore its privileges with the output of `keylane grants`",
                    self.settings.tables.prefix()
                ),
                Err(error) if self.missing_routines().await?.contains(&name) => return Err(error),
                // Another replica was faster.
                Err(_) => {}
            }
        }
        Ok(())
    }

    async fn missing_routines(&self) -> Result<Vec<&'static str>, StoreError> {
        let found = self.read_catalog(&self.in_database(&self.sql.routines), &[Kind::Text]).await?;
        let prefix = self.settings.tables.prefix();
        let is_missing = |name: &&str| found.iter().all(|row| row.text(0) != format!("{prefix}{name}"));
        Ok(PROCEDURES.into_iter().filter(is_missing).collect())
    }

    async fn create_routine(&self, name: &str) -> Result<(), sqlx::Error> {
        // A procedure keeps the SQL mode of its creator, so the session is set up like that of a migration.
        let session =
            Session { role: Role::Control, timeout: self.settings.call_timeout, async_commit: false };
        let mut conn = connect::<D>(&self.pool, session, &self.settings.on_connect).await?;
        let version =
            D::query_text(&mut conn, AssertSqlSafe("SELECT version()".into()), &[Kind::Text]).await?;
        let is_mariadb = version.iter().any(|row| row.text(0).contains("MariaDB"));
        let tables = &self.settings.tables;
        let create = definition(name, is_mariadb).map(|text| {
            format!(
                "CREATE PROCEDURE {}{name}({}",
                tables.quoted(D::DIALECT.quote),
                named::<D>(&text, tables)
            )
        });
        for statement in [lock_timeout(D::FAMILY), create.as_deref()].into_iter().flatten() {
            D::script(&mut conn, AssertSqlSafe(statement.into())).await?;
        }
        D::close(conn).await
    }
}

/// What follows the opening parenthesis, in the last migration that defines the procedure on this server.
fn definition(name: &str, is_mariadb: bool) -> Option<String> {
    for (.., migration) in migrations(Family::MySql).into_iter().rev() {
        let mut lines = migration.lines();
        if is_mariadb
            && lines.any(|line| procedure_after("'CREATE OR REPLACE PROCEDURE ", line) == Some(name))
        {
            return Some(replacement(migration).split_once('(')?.1.to_owned());
        }
        if let Some(head) =
            migration.lines().find(|line| procedure_after("CREATE PROCEDURE ", line) == Some(name))
        {
            let (body, _) = migration.split_once(head)?.1.split_once("\nEND;")?;
            return Some(format!("{body}\nEND"));
        }
    }
    None
}

/// The name after these keywords, without the token for its prefix.
fn procedure_after<'a>(keywords: &str, line: &'a str) -> Option<&'a str> {
    line.split_once(keywords)?.1.split(['}', '(', '\'']).nth(1)
}

/// The text that only MariaDB executes. A migration has it as the arguments of `CONCAT_WS`, one literal per line.
fn replacement(migration: &str) -> String {
    let arguments = migration
        .lines()
        .skip_while(|line| !line.ends_with("CONCAT_WS(' ',"))
        .take_while(|line| *line != ");");
    let literals =
        arguments.filter_map(|line| line.trim().trim_end_matches(',').strip_prefix('\'')?.strip_suffix('\''));
    Vec::from_iter(literals).join(" ").replace("''", "'")
}
