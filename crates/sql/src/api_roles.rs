//! Keeps the tables on PostgreSQL from the roles of an HTTP API.
//!
//! Released builds accept only version 1 of the tables, so this is a step of that version with a marker of its own.

use crate::{
    dialect::{Dialect, Family},
    tables::Tables,
};

const API_ROLES: &str = "'anon', 'authenticated', 'web_anon', 'anonymous'";

/// Whether the role `r` has a blanket grant on the table `c`, which shows in a privilege that no use of the tables needs:
/// `TRUNCATE`, or `DELETE` on `meta` if the role's default privileges stop short of `TRUNCATE`, as Neon's do.
const IS_BLANKET: &str = "\
    ((r.oid, 'TRUNCATE') IN (SELECT grantee, privilege_type FROM aclexplode(c.relacl)) OR \
     (r.oid, 'DELETE') IN (SELECT grantee, privilege_type FROM pg_class m, aclexplode(m.relacl) WHERE m.oid = '{meta}'::regclass) AND \
     (SELECT bool_or(privilege_type = 'DELETE') AND NOT bool_or(privilege_type = 'TRUNCATE') FROM pg_default_acl, aclexplode(defaclacl) \
      WHERE grantee = r.oid AND defaclrole = c.relowner AND defaclnamespace IN (0, c.relnamespace)))";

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
        let own_and_api = format!(
            "c.oid IN ({}) AND r.oid <> c.relowner AND r.rolname IN ({API_ROLES})",
            created.join(", ")
        );
        let is_blanket = IS_BLANKET.replace("{meta}", &meta);
        let is_done = format!(
            "{is_revoked} AND NOT EXISTS (SELECT FROM pg_class c, pg_roles r WHERE {own_and_api} AND {is_blanket})"
        );
        let script = include_str!("api_roles.sql")
            .replace("{is_revoked}", &is_revoked)
            .replace("{marker}", &marker)
            .replace("{meta}", &meta)
            .replace("{own_and_api}", &own_and_api)
            .replace("{is_blanket}", &is_blanket);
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
