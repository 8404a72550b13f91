//! A migration as a script for a DBA. Whatever the client does after an error, the version changes only if the tables
//! had the previous one and every step has succeeded.

use super::{dialect::Family, driver::Driver, statements::filled};
use crate::store::Tables;

/// Wraps a migration. Like the migration, the result still has tokens for the names of the tables. `enter_schema` is that
/// statement, if the names are unqualified.
pub(super) fn guarded(family: Family, number: i64, migration: &str, enter_schema: Option<&str>) -> String {
    let template = match family {
        Family::Postgres => include_str!("scripts/postgres.sql"),
        Family::MySql => include_str!("scripts/mysql.sql"),
        Family::Sqlite => include_str!("scripts/sqlite.sql"),
    };
    // The first migration has no previous version, and no tables whose schema it could enter.
    let lines = template.lines().filter(|line| number > 1 || !line.contains("{previous}"));
    let template: String = lines.flat_map(|line| [line, "\n"]).collect();
    let enter =
        enter_schema.filter(|_| number > 1).map(|select| select.replacen("SELECT", "PERFORM", 1) + ";\n");
    let (steps, set_version) = split_off_version(migration);
    let (steps, set_version) = match family {
        Family::Postgres => (steps.to_owned(), set_version.to_owned()),
        Family::MySql => (for_mysql_client(steps), only_if(set_version, "@keylane_errors = 0")),
        Family::Sqlite => {
            (steps.to_owned(), only_if(set_version, "(SELECT max(succeeded) FROM keylane_steps)"))
        }
    };
    let values = [
        ("{number}", number.to_string()),
        ("{previous}", (number - 1).to_string()),
        ("{enter_schema}\n", enter.unwrap_or_default().replace("{given}", "true")),
        ("{effects}", steps.lines().filter_map(effect_on_sqlite).collect()),
        ("{set_version}", set_version),
        ("{steps}", steps),
    ];
    filled(&template, &values)
}

/// A guarded migration for a migration tool. Its driver knows no `DELIMITER`, and it may redo a step that it cannot revert.
pub(super) fn for_driver(number: i64, guarded: &str) -> String {
    let check = "IF (SELECT schema_version ";
    let skip = include_str!("scripts/postgres_redo.sql").replace("{number}", &number.to_string());
    let guarded = guarded.replacen(check, &(skip + check), 1);
    guarded.replace("DELIMITER //\n", "").replace("END//\nDELIMITER ;", "END;")
}

/// Drops whatever these migrations create, and their history.
pub(super) fn removal<'a>(family: Family, migrations: impl Iterator<Item = &'a str>) -> String {
    let created = |line: &'a str| {
        // The name follows the token for its prefix.
        let (words, rest) = line.trim_start().strip_prefix("CREATE ")?.split_once('}')?;
        let kind = words.split(' ').find(|word| ["TABLE", "VIEW", "PROCEDURE", "FUNCTION"].contains(word))?;
        Some((kind, rest.split([' ', '(']).next()?))
    };
    let mut objects = Vec::from_iter(migrations.flat_map(str::lines).filter_map(created));
    objects.push(("TABLE", "migration"));
    if family != Family::Postgres {
        let mut seen = std::collections::HashSet::new();
        objects.retain(|object| seen.insert(*object));
        return objects
            .iter()
            .rev()
            .map(|(kind, name)| {
                include_str!("scripts/drop.sql").replace("{kind}", kind).replace("{name}", name)
            })
            .collect();
    }
    objects.sort_unstable();
    objects.dedup();
    let names = |wanted| {
        let names =
            objects.iter().filter(|(kind, _)| *kind == wanted).map(|(_, name)| format!("'{{index}}{name}'"));
        Vec::from_iter(names).join(", ")
    };
    filled(
        include_str!("scripts/postgres_removal.sql"),
        &[("{functions}", names("FUNCTION")), ("{tables}", names("TABLE"))],
    )
}

/// The last line of a migration sets its version, except in the first one of a database with transactional DDL.
fn split_off_version(migration: &str) -> (&str, &str) {
    let last = migration.trim_end().rsplit_once('\n');
    last.filter(|(_, last)| last.contains("schema_version")).unwrap_or((migration, ""))
}

fn only_if(set_version: &str, condition: &str) -> String {
    let Some(statement) = set_version.strip_suffix(';') else { return set_version.to_owned() };
    match statement.strip_suffix(')').and_then(|insert| insert.split_once("VALUES (")) {
        Some((into, values)) => format!("{into}SELECT {values} FROM DUAL WHERE {condition};"),
        None => format!("{statement} AND {condition};"),
    }
}

/// Counts the errors of each statement, and adds delimiters for the client, which would split the body of a procedure.
fn for_mysql_client(steps: &str) -> String {
    const COUNT: &str = "SET @keylane_errors = @keylane_errors + @@error_count;\n";
    let (mut script, mut in_procedure) = (String::new(), false);
    for line in steps.lines() {
        if line.starts_with("CREATE PROCEDURE") {
            script.push_str("DELIMITER //\n");
            in_procedure = true;
        }
        if in_procedure && line == "END;" {
            script.extend(["END//\nDELIMITER ;\n", COUNT]);
            in_procedure = false;
            continue;
        }
        let ends_statement = !in_procedure && line.ends_with(';') && !line.trim_start().starts_with("--");
        script.extend([line, "\n", if ends_statement { COUNT } else { "" }]);
    }
    script
}

/// The condition that the statement which begins on this line has taken effect.
fn effect_on_sqlite(line: &str) -> Option<String> {
    let words =
        Vec::from_iter(line.split(' ').filter(|word| !["UNIQUE", "IF", "NOT", "EXISTS"].contains(word)));
    let (catalog, name) = match words[..] {
        ["CREATE", _, name, ..] => ("sqlite_schema".to_owned(), name),
        ["ALTER", "TABLE", table, "ADD", "COLUMN", column, ..] => {
            (format!("pragma_table_info('{table}')"), column)
        }
        _ => return None,
    };
    Some(format!("\n    AND EXISTS (SELECT 1 FROM {catalog} WHERE name = '{name}')"))
}

/// The version that adds the archive's last error, and the indexes for a key's history.
pub(super) const HISTORY_VERSION: i64 = 12;

/// Migration 12 of SQLite without its indexes.
pub(super) fn without_indexes(migration: &str) -> String {
    migration.lines().filter(|line| !line.starts_with("CREATE INDEX")).flat_map(|line| [line, "\n"]).collect()
}

/// A script with the names of these tables.
pub(super) fn named<D: Driver>(text: &str, tables: &Tables) -> String {
    let text = text.replace("{channel}", &tables.channel());
    text.replace("{outbox}", &tables.quoted(D::DIALECT.quote)).replace("{index}", tables.prefix())
}
