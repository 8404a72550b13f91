//! Keeps the roles of an HTTP API on PostgreSQL to the privileges of a producer.
//!
//! Nothing relies on a new table, so the step that creates one revokes everything. A role with any further privilege has a
//! *blanket grant*, as default privileges also add to a restored dump, and each `migrate` revokes all that it has. Released
//! migrations are immutable, so both are added here.

use std::collections::BTreeSet;

use super::{
    SqlStore,
    connection::cause::lacks_right,
    dialect::Family,
    driver::{Driver, Kind},
    script::named,
    statements::safe,
};
use crate::store::{ErrorClass, StoreError};

/// The query for the privileges to revoke: each table, role and list.
const BLANKET_GRANTS: &str = include_str!("scripts/blanket_grants.sql");

/// The migration that cuts a blanket grant down to the privileges of a producer, whether or not a trigger needs them. The next
/// one revokes those for the last time, so that a later grant stays.
const LEAVES_PRODUCERS: i64 = 11;

/// The migration with its revocations. A table with `IF NOT EXISTS` does not count as new, because it may have later grants.
pub(super) fn with_revocation(family: Family, number: i64, migration: &str) -> String {
    if family != Family::Postgres {
        return migration.to_owned();
    }
    if number == LEAVES_PRODUCERS || number == LEAVES_PRODUCERS + 1 {
        return format!("{}\n{migration}", blanket_revocation());
    }
    let created = Vec::from_iter(migration.lines().filter_map(|line| {
        let rest = line.strip_prefix("CREATE TABLE ").or_else(|| line.strip_prefix("CREATE SEQUENCE "))?;
        rest.split(' ').next().filter(|name| *name != "IF")
    }));
    if created.is_empty() {
        return migration.to_owned();
    }
    let revocation = include_str!("scripts/api_roles.sql").replace("{created}", &created.join(", "));
    format!("{migration}\n{revocation}")
}

fn blanket_revocation() -> String {
    include_str!("scripts/revoke_blanket_grants.sql").replace("{find}\n", BLANKET_GRANTS)
}

impl<D: Driver> SqlStore<D> {
    /// Only logs what it cannot revoke, because a service may call `migrate` at every start, as a user who owns nothing.
    pub(super) async fn revoke_blanket_grants(&self) -> Result<(), StoreError> {
        let found = self.blanket_grants().await?;
        if found.is_empty() {
            return Ok(());
        }
        let script = named::<D>(&blanket_revocation(), &self.settings.tables);
        match self.write("revoke", &script.into(), Vec::new()).await {
            Err(error) if !lacks_right::<D>(&error) && error.class != ErrorClass::WrongNode => {
                return Err(error);
            }
            _ => {}
        }
        // Another user's REVOKE can succeed and change nothing.
        let left = self.blanket_grants().await?;
        if let Some((tables, roles)) = names(found.difference(&left)) {
            tracing::warn!(target: "keylane", tables, roles, "revoked the privileges of API roles that had more than a producer's: apply `keylane grants producer` to one that schedules, and give workers a role of their own");
        }
        if let Some((tables, roles)) = names(left.iter()) {
            tracing::warn!(target: "keylane", tables, roles, "API roles have more than a producer's privileges: to revoke them, run `keylane migrate` as the owner of the tables");
        }
        Ok(())
    }

    async fn blanket_grants(&self) -> Result<BTreeSet<Grant>, StoreError> {
        if D::FAMILY != Family::Postgres {
            return Ok(BTreeSet::new());
        }
        let find = named::<D>(BLANKET_GRANTS, &self.settings.tables);
        let rows = self.read("revoke", safe(&find.into()), Vec::new(), &[Kind::Text; 2]).await?;
        Ok(rows.iter().map(|row| Grant { table: row.text(0), role: row.text(1) }).collect())
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Grant {
    table: String,
    role: String,
}

/// The tables and the roles of these grants, if there are any.
fn names<'a>(grants: impl Iterator<Item = &'a Grant>) -> Option<(String, String)> {
    let (tables, roles): (BTreeSet<_>, BTreeSet<_>) =
        grants.map(|grant| (&*grant.table, &*grant.role)).unzip();
    (!tables.is_empty()).then(|| (Vec::from_iter(tables).join(", "), Vec::from_iter(roles).join(", ")))
}
