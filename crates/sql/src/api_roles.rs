//! Keeps the tables on PostgreSQL from the roles of an HTTP API.
//!
//! Released builds accept only version 1 of the tables, so this is a step of that version with a marker of its own.

use crate::{
    dialect::{Dialect, Family},
    tables::Tables,
};

/// The query for the privileges to revoke: each table, its owner and the role.
const EXCESS: &str = include_str!("api_roles_excess.sql");

/// The step that follows the creation of the tables. It may be repeated, and succeeds for any user.
#[derive(Clone, Debug)]
pub(crate) struct Revocation {
    pub(crate) script: String,
    /// A query that returns 1 if the step has nothing to do.
    pub(crate) is_done: String,
}

impl Revocation {
    /// `script` creates the tables. `None` unless the database is PostgreSQL.
    pub(crate) fn new(dialect: &Dialect, tables: &Tables, script: &str) -> Option<Self> {
        if dialect.family != Family::Postgres {
            return None;
        }
        let names = dialect.names(tables);
        let (meta, marker) = (format!("{}meta", names.qualifier()), names.name("{index}api_roles_revoked"));
        let is_revoked = format!(
            "SELECT count(*) FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid \
             WHERE indrelid = '{meta}'::regclass AND relname = '{marker}'"
        );
        let created = Vec::from_iter(created_tables(script).map(|table| format!("'{table}'::regclass")));
        // SELECT on `meta`, and four privileges on each other table.
        let documented = 4 * created.len() - 3;
        let excess = EXCESS.trim_end().replace("{tables}", &created.join(", "));
        let excess = excess.replace("{documented}", &documented.to_string()).replace("{meta}", &meta);
        let is_done = format!("{is_revoked} AND NOT EXISTS ({})", excess.replace("{is_first}", "false"));
        let script = include_str!("api_roles.sql")
            .replace("{is_revoked}", &is_revoked)
            .replace("{marker}", &marker)
            .replace("{meta}", &meta)
            .replace("{excess}", &excess.replace("{is_first}", "is_first"));
        Some(Self { script, is_done })
    }

    /// The script that creates the tables, followed by this step if the database has it.
    pub(crate) fn append(revocation: Option<&Self>, script: String) -> String {
        match revocation {
            Some(revocation) => format!("{script}\n{}", revocation.script),
            None => script,
        }
    }
}

pub(crate) fn created_tables(script: &str) -> impl DoubleEndedIterator<Item = &str> {
    script
        .lines()
        .filter_map(|line| Some(line.strip_prefix("CREATE TABLE IF NOT EXISTS ")?.split_once(" (")?.0))
}
