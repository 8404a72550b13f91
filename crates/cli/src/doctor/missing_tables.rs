//! Missing tables, which usually mean that the command lacks the settings of the workers.

use std::collections::HashSet;

use tokio::time::timeout;

use super::finding::{Finding, LIMIT, bad};
use crate::database::{AnyOutbox, Family};

const REMEDY: &str = "if the workers set `schema` or `table_prefix`, pass the same settings with --config; \
                      for a new outbox, run `keylane migrate`";
const MAX_NAMED: usize = 3;

pub(super) async fn missing_tables(outbox: &dyn AnyOutbox) -> Finding {
    let tables = timeout(LIMIT, outbox.texts(catalog_query(outbox.family()))).await;
    let others = outboxes(&tables.ok().and_then(Result::ok).unwrap_or_default());
    if others.is_empty() {
        return bad("schema", "the tables are missing", REMEDY);
    }
    let others = others.join(", and with ");
    bad("schema", format!("the tables are missing, but an outbox exists with {others}"), REMEDY)
}

/// Lists candidates as `schema.table`, those of the default schema first.
fn catalog_query(family: Family) -> String {
    let (qualified, source, table, order) = match family {
        Family::Postgres => {
            ("schemaname || '.' || tablename", "pg_tables", "tablename", "schemaname <> current_schema(), 1")
        }
        Family::MySql => (
            "CAST(CONCAT(table_schema, '.', table_name) AS CHAR)",
            "information_schema.tables",
            "table_name",
            "NOT table_schema <=> DATABASE(), 1",
        ),
        Family::Sqlite => ("'.' || name", "sqlite_schema", "name", "1"),
    };
    format!(
        "SELECT {qualified} FROM {source} WHERE {table} LIKE '%partition' OR {table} LIKE '%instance' ORDER BY {order}"
    )
}

/// The settings that select each outbox among these tables.
fn outboxes(tables: &[String]) -> Vec<String> {
    let all = HashSet::<&str>::from_iter(tables.iter().map(String::as_str));
    let stems = tables.iter().filter_map(|table| table.strip_suffix("partition"));
    let settings = stems.filter(|stem| all.contains(&*format!("{stem}instance"))).filter_map(|stem| {
        Some(match stem.rsplit_once('.')? {
            ("", prefix) => format!("table_prefix = {prefix:?}"),
            (schema, prefix) => format!("schema = {schema:?} and table_prefix = {prefix:?}"),
        })
    });
    settings.take(MAX_NAMED).collect()
}
