//! What workers and producers need in order to start.

use keylane::{
    Config, SchemaError,
    admin::{Admin, WarningKind},
    database::ErrorClass,
};
use tokio::time::timeout;

use super::{
    finding::{Checked, Finding, LIMIT, bad, ok, warn},
    missing_tables::missing_tables,
};
use crate::{
    connections,
    database::{AnyOutbox, Family},
    rights,
};

const GRANT: &str = "run the output of `keylane grants worker --to USER`";

/// The checks of `Outbox::start`, which stop at the first problem.
pub(super) async fn startup(outbox: &dyn AnyOutbox) -> Vec<Finding> {
    let remedy = match outbox.family() {
        Family::Sqlite => "check the path in the URL; to create the file, add `?mode=rwc` and migrate",
        _ => "check the connection URL, the network and the server",
    };
    let unavailable = |error| vec![bad("database", error, remedy)];
    match timeout(LIMIT, outbox.connect()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => return unavailable(error.to_string()),
        Err(_) => return unavailable(format!("no response within {LIMIT:?}")),
    }
    let mut findings = vec![ok("database", "connected")];
    if let Ok(Ok(Some(problem))) = timeout(LIMIT, connections::shortage(outbox)).await {
        findings.push(warn("connections", problem, connections::REMEDY));
    }
    match outbox.check().await {
        Err(SchemaError::Missing) => findings.push(missing_tables(outbox).await),
        Err(error) => findings.push(refusal(&error)),
        Ok(()) => findings.extend([
            ok("pooler", "connections keep their sessions"),
            ok("schema", format!("the tables{} fit this version", place(outbox).await.unwrap_or_default())),
            ok("server", "supported and writable"),
            ok("sequence", "ids follow the order of inserts"),
        ]),
    }
    findings
}

/// On PostgreSQL, the search path decides which tables a name stands for.
async fn place(outbox: &dyn AnyOutbox) -> Option<String> {
    let table = rights::name(outbox, outbox.config(), "record");
    let sql = format!(
        "SELECT ' in schema ' || relnamespace::regnamespace FROM pg_class WHERE oid = '{table}'::regclass"
    );
    (outbox.family() == Family::Postgres).then_some(())?;
    timeout(LIMIT, outbox.texts(sql)).await.ok()?.ok()?.pop()
}

pub(super) async fn warnings(admin: &Admin) -> Vec<Finding> {
    let check = |kind| match kind {
        WarningKind::Policies => "policies",
        WarningKind::Index => "indexes",
        WarningKind::Routines => "routines",
        _ => "location",
    };
    match admin.warnings().await {
        Ok(all) => {
            all.into_iter().map(|found| warn(check(found.kind), found.problem, found.remedy)).collect()
        }
        Err(error) => vec![warn("policies", format!("not checked: {error}"), "run doctor again")],
    }
}

fn refusal(error: &SchemaError) -> Finding {
    let check = match error {
        SchemaError::Older { found, needed } => {
            return bad(
                "schema",
                format!("the schema is version {found}, but {needed} is needed"),
                "keylane migrate",
            );
        }
        SchemaError::Partitions { found } => {
            return bad(
                "schema",
                format!("the partition table has {found} rows instead of 256"),
                "keylane migrate",
            );
        }
        SchemaError::Misconfigured { problem, repair } if repair.contains("ROW LEVEL SECURITY") => {
            return bad("policies", problem, repair);
        }
        SchemaError::Misconfigured { problem, repair } => {
            return bad(if repair.contains("ENGINE") { "server" } else { "sequence" }, problem, repair);
        }
        SchemaError::Store(cause) if cause.class == ErrorClass::Setup => {
            return bad("privileges", error, GRANT);
        }
        SchemaError::Store(cause) if cause.class == ErrorClass::Resource => {
            return bad(
                "database",
                error,
                "free connections, memory or disk space on the server, or raise the limit",
            );
        }
        SchemaError::Store(_) => "database",
        SchemaError::Pooler { .. } => "pooler",
        SchemaError::IdStep { .. } => "sequence",
        SchemaError::ReadOnly | SchemaError::Engine { .. } | SchemaError::Server { .. } => "server",
        _ => "schema",
    };
    // These errors end with their remedy.
    let text = error.to_string();
    let (problem, remedy) =
        text.rsplit_once("; ").or(text.rsplit_once(": ")).unwrap_or((&text, "see docs/errors.md"));
    bad(check, problem, remedy)
}

pub(super) async fn indexes(outbox: &dyn AnyOutbox, config: &Config) -> Checked {
    let mut needed = vec!["pending", "delayed", "delayed_key", "held", "failed", "completed"];
    let sql = match outbox.family() {
        Family::Postgres => format!(
            "SELECT relname::text FROM pg_index JOIN pg_class c ON c.oid = indexrelid \
             WHERE indisvalid AND indrelid = '{}'::regclass",
            rights::name(outbox, config, "record")
        ),
        Family::MySql => {
            needed.truncate(1);
            format!(
                "SELECT CAST(index_name AS CHAR) FROM information_schema.statistics WHERE {}",
                is_record_table(config)
            )
        }
        Family::Sqlite => "SELECT name FROM sqlite_schema WHERE type = 'index'".to_owned(),
    };
    let found = outbox.texts(sql).await?;
    let needed = needed.iter().map(|index| format!("{}record_{index}", config.table_prefix));
    let missing = Vec::from_iter(needed.filter(|index| !found.contains(index))).join(", ");
    Ok(match missing.is_empty() {
        true => ok("indexes", "the record table has its indexes"),
        false => bad(
            "indexes",
            format!("missing or invalid: {missing}"),
            "create them as in `keylane migrate --print`",
        ),
    })
}

/// A condition for MySQL's information schema. The names were validated when the outbox was built.
pub(super) fn is_record_table(config: &Config) -> String {
    let schema = config.schema.as_ref().map_or("DATABASE()".to_owned(), |schema| format!("'{schema}'"));
    format!("table_schema = {schema} AND table_name = '{}record'", config.table_prefix)
}

/// Only a warning, like `privileges`: an operator's user needs neither.
pub(super) async fn routines(outbox: &dyn AnyOutbox, config: &Config) -> Checked {
    let remedy = rights::routines_remedy(outbox.family());
    Ok(match rights::routines(outbox, config).await {
        Ok(found) => ok("routines", found),
        Err(problem) => warn("routines", problem, remedy),
    })
}

pub(super) async fn privileges(outbox: &dyn AnyOutbox, config: &Config) -> Checked {
    Ok(match rights::missing(outbox, config).await? {
        None => ok("privileges", "this user can run workers"),
        Some(missing) if missing.stops_workers => {
            warn("privileges", format!("this user cannot run workers: {}", missing.text), GRANT)
        }
        Some(missing) => warn("privileges", format!("this user lacks {}", missing.text), GRANT),
    })
}
