//! `groups`: failed records or dead letters by handler and error.

use keylane::admin::{Admin, ErrorGroup};
use serde_json::json;

use super::{Answer, filters::Filters, target::Target};
use crate::output::{Format, seconds, time_ago};

/// The most failures that are grouped.
const GROUPED: usize = 10_000;

#[derive(Debug, clap::Args)]
pub(crate) struct Groups {
    #[command(flatten)]
    filters: Filters,
    #[command(flatten)]
    format: Format,
}

impl Groups {
    pub(super) async fn print(self, admin: &Admin, target: Target) -> Answer {
        let target = self.filters.target(target)?;
        let failures = self.filters.matching((admin, target), 0, GROUPED, |failure| failure).await?;
        let mut rows = Vec::new();
        for ErrorGroup { id, label, first, records, .. } in ErrorGroup::of(&failures) {
            rows.push(json!({
                "group": id, "handler": first.lane.handler.as_str(), "records": records.len(),
                "held": target.held_behind(admin, &records).await?, "oldest_seconds": seconds(first.age),
                "oldest_at": time_ago(first.age), "error": label,
            }));
        }
        self.format.print(&rows, "group handler records held oldest_seconds error");
        if failures.len() == GROUPED {
            eprintln!("only the oldest {GROUPED} were grouped; --group also selects later ones");
        }
        Ok(())
    }
}
