//! Setups in which no statement fails, but rows are hidden, events are dropped or another outbox is used.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    SqlStore,
    driver::{Driver, Kind, Row},
    statements::safe,
};
use crate::store::{Completed, SchemaError, StoreError, Tables, Warning, WarningKind};

impl<D: Driver> SqlStore<D> {
    pub(super) async fn setup_warnings(&self) -> Result<Vec<Warning>, StoreError> {
        let mut warnings = self.location_warnings().await?;
        warnings.extend(self.policies().await?.iter().map(|row| Warning {
            kind: WarningKind::Policies,
            problem: restriction(row),
            remedy: format!("run `{}`", permit_all(row)),
        }));
        warnings.extend(self.routines_warning().await?);
        Ok(warnings)
    }

    async fn routines_warning(&self) -> Result<Option<Warning>, StoreError> {
        let tables = &self.settings.tables;
        let sql = self.in_database(&self.sql.lossy_routines);
        let Some(row) = self.read_catalog(&sql, &[Kind::Int]).await?.pop() else { return Ok(None) };
        let reset = format!("UPDATE {}meta SET schema_version", tables.quoted(D::DIALECT.quote));
        let (cause, repair) = match row.int(0) {
            version @ ..10 => (format!("schema {version} drops"), "run `keylane migrate`".to_owned()),
            // `migrate` would skip the migration if its history lists it.
            _ => (
                "migration 10 has not replaced the routines, which drop".to_owned(),
                format!(
                    "run `{reset} = 9`, pipe `keylane migrate --print --from 9 --to 10` into `mariadb --comments`, run \
                     `{reset} = {}`",
                    row.int(0)
                ),
            ),
        };
        Ok(Some(Warning {
            kind: WarningKind::Routines,
            problem: format!("on MariaDB, {cause} events that a trigger schedules with a dedup key"),
            remedy: format!("{repair}, then resend such events as in docs/upgrades.md"),
        }))
    }

    /// Rejects policies under which nothing can be delivered. Others may be deliberate, and are only warnings.
    pub(super) async fn check_policies(&self) -> Result<(), SchemaError> {
        let completes_by = if self.settings.completed == Completed::Keep { "UPDATE" } else { "DELETE" };
        let stops_delivery = |row: &&Row| match (&*row.text(0), row.text(3)) {
            ("record", denied) => denied.contains("SELECT") || denied.contains(completes_by),
            ("meta" | "partition", denied) => denied.contains("SELECT"),
            _ => false,
        };
        let rows = self.policies().await?;
        let (problems, repairs): (Vec<_>, Vec<_>) =
            rows.iter().filter(stops_delivery).map(|row| (restriction(row), permit_all(row))).unzip();
        match problems.is_empty() {
            true => Ok(()),
            false => {
                Err(SchemaError::Misconfigured { problem: problems.join("; "), repair: repairs.join("; ") })
            }
        }
    }

    /// Rejects tables that are found further down the search path, where tenants would handle each other's events.
    pub(super) async fn check_search_path(&self) -> Result<(), SchemaError> {
        if self.settings.tables.schema().is_some() {
            return Ok(());
        }
        match behind_first_schema(&self.schemas().await?) {
            Some((problem, remedy)) => Err(SchemaError::Location { problem, remedy }),
            None => Ok(()),
        }
    }

    /// A migration has succeeded even if this read fails.
    pub(super) async fn log_location(&self) {
        for warning in self.location_warnings().await.unwrap_or_default() {
            tracing::warn!(target: "keylane", "{warning}");
        }
    }

    async fn policies(&self) -> Result<Vec<Row>, StoreError> {
        self.read_catalog(&self.sql.policies, &[Kind::Text; 4]).await
    }

    async fn location_warnings(&self) -> Result<Vec<Warning>, StoreError> {
        Ok(misplaced(self.schemas().await?, &self.settings.tables))
    }

    async fn schemas(&self) -> Result<BTreeMap<String, String>, StoreError> {
        let rows = self.read_catalog(&self.sql.locations, &[Kind::Text; 2]).await?;
        Ok(rows.iter().map(|row| (row.text(0), row.text(1))).collect())
    }

    /// Restricts a query of MySQL's catalog to the database of the tables.
    pub(super) fn in_database(&self, sql: &Option<Arc<str>>) -> Option<Arc<str>> {
        let database =
            self.settings.tables.schema().map_or("database()".to_owned(), |name| format!("'{name}'"));
        sql.as_ref().map(|sql| sql.replace("{given}", &database).into())
    }

    pub(super) async fn read_catalog(
        &self,
        sql: &Option<Arc<str>>,
        kinds: &'static [Kind],
    ) -> Result<Vec<Row>, StoreError> {
        let Some(sql) = sql else { return Ok(Vec::new()) };
        self.call("audit", async {
            let mut conn = self.audit_link().borrow().await?;
            let rows = D::query_text(&mut conn, safe(sql), kinds).await?;
            conn.keep();
            Ok(rows)
        })
        .await
    }
}

fn restriction(row: &Row) -> String {
    let (table, user, denied) = (row.text(1), row.text(2), row.text(3));
    match denied.is_empty() {
        true => format!(
            "row-level security on {table} can hide rows from {user}, and hidden records are not delivered"
        ),
        false => format!("row-level security on {table} has no policy that permits {denied} for {user}"),
    }
}

fn permit_all(row: &Row) -> String {
    format!("ALTER TABLE {} DISABLE ROW LEVEL SECURITY", row.text(1))
}

/// The problem and its remedy, if the tables are not in the first schema of the search path.
fn behind_first_schema(schemas: &BTreeMap<String, String>) -> Option<(String, String)> {
    let (path, home) = (schemas.get("path")?, schemas.get("record")?);
    if path == home {
        return None;
    }
    Some((
        format!(
            "this connection uses the outbox tables in schema {home}, although its search_path begins with {path}"
        ),
        format!(
            "set schema = \"{path}\" and migrate for a separate outbox, or schema = \"{home}\" to share this one"
        ),
    ))
}

/// `schemas` are the rows of the statement `locations`.
fn misplaced(mut schemas: BTreeMap<String, String>, tables: &Tables) -> Vec<Warning> {
    let mut found = Vec::from_iter(behind_first_schema(&schemas).filter(|_| tables.schema().is_none()));
    let [_, routine, target] = ["path", "routine", "target"].map(|part| schemas.remove(part));
    let (Some(home), prefix) = (schemas.get("record"), tables.prefix()) else { return Vec::new() };
    for (table, schema) in schemas.iter().filter(|(_, schema)| *schema != home) {
        found.push((
            format!("{prefix}{table} is in schema {schema}, but {prefix}record is in schema {home}"),
            "move the tables of the outbox into one schema, and set `schema` to it".to_owned(),
        ));
    }
    // A function without a stated target writes to its own schema.
    let target = target.filter(|target| !target.is_empty()).or(routine);
    if let Some(target) = target.filter(|target| target != home) {
        found.push((
            format!("{prefix}schedule writes to schema {target}, but workers and commands use schema {home}"),
            format!(
                "run `keylane migrate`, and keep the functions and the domain {prefix}text in schema {home}"
            ),
        ));
    }
    found
        .into_iter()
        .map(|(problem, remedy)| Warning { kind: WarningKind::Location, problem, remedy })
        .collect()
}
