//! `keylane explain`.

use std::{
    io::{self, Write},
    time::{Duration, SystemTime},
};

use keylane::{
    RecordId,
    admin::{Admin, Explanation},
};
use serde_json::json;

use super::Outcome;
use crate::output::{Format, plain};

/// RFC 3339 ends with the year 9999.
const FARTHEST: Duration = Duration::from_secs(1_000 * 365 * 24 * 3_600);

#[derive(Debug, clap::Args)]
pub(crate) struct Explain {
    /// A record key. A number is also looked up as a record id.
    #[arg(required_unless_present = "record")]
    key: Option<String>,
    /// Only the record with this id.
    #[arg(long, value_name = "ID", conflicts_with = "key")]
    record: Option<RecordId>,
    #[command(flatten)]
    format: Format,
}

impl Explain {
    pub(super) async fn run(self, admin: &Admin) -> Outcome {
        let mut found = match &self.key {
            Some(key) => admin.explain_key(key).await?,
            None => Vec::new(),
        };
        if let Some(id) = self.record.or_else(|| self.key?.parse().ok())
            && let Some(record) = admin.explain_record(id).await?
        {
            found.retain(|of_key| of_key.record.is_some_and(|other| other != id));
            found.insert(0, record);
        }
        if found.is_empty() && !self.format.json {
            println!(
                "Nothing is waiting: it was delivered or discarded, is not committed, or is in `keylane dead-letters list`."
            );
        }
        Ok(found.iter().try_for_each(|explanation| print(explanation, self.format))?)
    }
}

fn print(explanation: &Explanation, format: Format) -> io::Result<()> {
    let Explanation { record, key, handler, reason, blocked_by, due_in, error, message, remedy, .. } =
        explanation;
    let due_at = due_in.filter(|wait| *wait < FARTHEST).map(|wait| SystemTime::now() + wait);
    let due_at = due_at.map(|time| humantime::format_rfc3339_seconds(time).to_string());
    let mut out = io::stdout().lock();
    if format.json {
        let row = json!({
            "record": record, "key": key.as_str(), "handler": handler.as_deref(), "reason": reason.as_str(),
            "blocked_by": blocked_by, "due_at": due_at, "error": error, "message": message, "remedy": remedy,
        });
        return writeln!(out, "{row}");
    }
    write!(out, "key {:?}", key.as_str())?;
    if let Some((record, handler)) = record.zip(handler.as_deref()) {
        write!(out, ", handler {}, record {record}", plain(handler))?;
    }
    writeln!(out, ": {}\n  {}", reason.as_str().replace('_', " "), plain(message))?;
    for (label, text) in [("due:", &due_at), ("error:", error), ("run:", remedy)] {
        text.iter().try_for_each(|text| writeln!(out, "  {label:<6} {}", plain(text)))?;
    }
    Ok(())
}
