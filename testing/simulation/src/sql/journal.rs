//! Triggers that write a line of JSON for each change. A line commits or rolls back with its change.

use std::time::{SystemTime, UNIX_EPOCH};

use serde::Deserialize;
use uuid::Uuid;

/// The fragments that differ between databases. `@` is the argument.
pub(super) struct Syntax {
    trigger: &'static str,
    object: &'static str,
    now: &'static str,
    statement_start: &'static str,
    /// A time in microseconds since 1970.
    micros: &'static str,
    session: &'static str,
    uuid: &'static str,
    text: &'static str,
}

pub(super) const POSTGRES: Syntax = Syntax {
    trigger: "CREATE FUNCTION {outbox}{name}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN @; RETURN NULL; END $$; \
              CREATE TRIGGER {name} {when} EXECUTE FUNCTION {outbox}{name}()",
    object: "json_build_object(@)",
    now: "(extract(epoch FROM clock_timestamp()) * 1000000)::int8",
    statement_start: "(extract(epoch FROM statement_timestamp()) * 1000000)::int8",
    micros: "(extract(epoch FROM @) * 1000000)::int8",
    session: "pg_backend_pid()",
    uuid: "@",
    text: "@",
};

pub(super) const MYSQL: Syntax = Syntax {
    trigger: "CREATE TRIGGER {outbox}{name} {when} @",
    object: "JSON_OBJECT(@)",
    now: "CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED)",
    statement_start: "CAST(UNIX_TIMESTAMP(NOW(6)) * 1000000 AS SIGNED)",
    micros: "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', @)",
    session: "CONNECTION_ID()",
    uuid: "HEX(@)",
    text: "CAST(@ AS CHAR)",
};

pub(super) const SQLITE: Syntax = Syntax {
    trigger: "CREATE TRIGGER {outbox}{name} {when} BEGIN @; END",
    object: "json_object(@)",
    now: "CAST(round(unixepoch('subsec') * 1000) AS INTEGER) * 1000",
    statement_start: "CAST(round(unixepoch('subsec') * 1000) AS INTEGER) * 1000",
    micros: "@",
    session: "0",
    uuid: "iif(typeof(@) = 'blob', hex(@), @)",
    text: "@",
};

#[derive(Deserialize)]
pub(super) struct Entry {
    /// When the row was written, which is before its commit.
    pub(super) at: u64,
    pub(super) session: i64,
    #[serde(flatten)]
    pub(super) write: Write,
}

#[derive(Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum Write {
    Stored { id: i64, event: Uuid, handler: String, key: String, partition: u16, status: u8 },
    Changed(Change),
    Partition { partition: u16, owner: Option<String>, generation: i64 },
    Instance { instance: String, state: String },
    Fence { instance: String, counter: i64 },
}

#[derive(Deserialize)]
pub(super) struct Change {
    pub(super) id: i64,
    pub(super) old_status: u8,
    /// `None` if the row was deleted.
    pub(super) status: Option<u8>,
    pub(super) attempts: u32,
    /// The claim before and after, in claimed mode.
    pub(super) old_owner: Option<String>,
    pub(super) old_token: Option<i64>,
    pub(super) owner: Option<String>,
    pub(super) token: Option<i64>,
    pub(super) until: Option<u64>,
}

/// Creates the journal, its triggers and the table of effects.
pub(super) fn statements(syntax: &Syntax) -> Vec<String> {
    let (event, key) = (syntax.uuid.replace('@', "NEW.event_id"), syntax.text.replace('@', "NEW.record_key"));
    let stored = format!(
        "'stored', 'id', NEW.id, 'event', {event}, 'handler', NEW.handler, 'key', {key}, \
         'partition', NEW.partition_no, 'status', NEW.status"
    );
    let old = "'changed', 'id', OLD.id, 'old_status', OLD.status, 'old_owner', OLD.lock_owner, 'old_token', OLD.lock_token";
    let updated = format!(
        "{old}, 'status', NEW.status, 'attempts', NEW.attempts, 'owner', NEW.lock_owner, 'token', NEW.lock_token, \
         'until', {}",
        syntax.micros.replace('@', "NEW.next_attempt_at")
    );
    let deleted = format!("{old}, 'attempts', OLD.attempts");
    let partition =
        "'partition', 'partition', NEW.partition_no, 'owner', NEW.owner, 'generation', NEW.generation";
    let instance = "'instance', 'instance', NEW.instance_id, 'state', NEW.state";
    // A statement that only sets `waiting_since` precedes the change of status that the checker is to judge.
    let is_change = "OLD.status <> 1 AND (NEW.status <> OLD.status OR NEW.attempts <> OLD.attempts \
                     OR coalesce(NEW.lock_token, 0) <> coalesce(OLD.lock_token, 0) \
                     OR NEW.next_attempt_at <> OLD.next_attempt_at \
                     OR NEW.waiting_since IS NULL OR (NEW.waiting_since = OLD.waiting_since) IS TRUE)";
    let triggers = [
        ("insert", "record", "TRUE", stored.as_str()),
        ("update", "record", is_change, &updated),
        ("delete", "record", "TRUE", &deleted),
        ("update", "partition", "NEW.generation <> OLD.generation OR NEW.owner IS NULL", partition),
        ("insert", "instance", "TRUE", instance),
        ("update", "instance", "NEW.state <> OLD.state", instance),
        (
            "update",
            "fence",
            "OLD.counter >= 0",
            "'fence', 'instance', NEW.instance_id, 'counter', NEW.counter",
        ),
    ];
    // A claim is one statement, which checks its instance once. An eviction between two of its rows follows all of them.
    let of_partition =
        format!("CASE WHEN NEW.owner IS NULL THEN {} ELSE {} END", syntax.now, syntax.statement_start);
    let triggers = triggers.map(|(verb, table, condition, fields)| {
        let at = if table == "partition" { &of_partition } else { syntax.now };
        let fields = format!("'at', {at}, 'session', {}, 'kind', {fields}", syntax.session);
        let line = syntax.object.replace('@', &fields);
        let insert =
            format!("INSERT INTO {{outbox}}journal SELECT {line} FROM (SELECT 1) one WHERE {condition}");
        let when = format!("AFTER {verb} ON {{outbox}}{table} FOR EACH ROW");
        syntax
            .trigger
            .replace('@', &insert)
            .replace("{name}", &format!("{verb}_{table}"))
            .replace("{when}", &when)
    });
    let tables = ["journal", "effect"].map(|table| format!("CREATE TABLE {{outbox}}{table} (line text)"));
    tables.into_iter().chain(triggers).collect()
}

/// The entries in order, with their times in nanoseconds since `epoch`.
pub(super) fn parse(lines: &[String], epoch: SystemTime) -> serde_json::Result<Vec<Entry>> {
    let epoch = epoch.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
    let since = |micros: u64| (micros * 1_000).saturating_sub(epoch);
    let mut entries =
        lines.iter().map(|line| serde_json::from_str(line)).collect::<Result<Vec<Entry>, _>>()?;
    for entry in &mut entries {
        entry.at = since(entry.at);
        if let Write::Changed(change) = &mut entry.write {
            change.until = change.until.map(since);
        }
    }
    entries.sort_by_key(|entry| entry.at);
    Ok(entries)
}
