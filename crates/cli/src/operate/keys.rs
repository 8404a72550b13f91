//! `keylane keys`.

use keylane::admin::{Admin, Filter, LaneCursor};
use serde_json::json;

use super::Outcome;
use crate::{
    handler_names::warn_if_unknown,
    output::{Format, seconds, time_ago},
};

#[derive(Debug, clap::Args)]
pub(crate) struct Keys {
    /// Only of this handler.
    #[arg(long, value_name = "ID")]
    handler: Option<String>,
    /// The size of the page, 1 to 10000.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    limit: u16,
    /// The position that the previous page has printed.
    #[arg(long, value_name = "POSITION", default_value_t)]
    after: LaneCursor,
    /// Sorts by the number of held records instead of by age, and prints only the first page.
    #[arg(long, conflicts_with = "after")]
    most_held: bool,
    #[command(flatten)]
    format: Format,
}

impl Keys {
    pub(super) async fn run(self, admin: &Admin) -> Outcome {
        let filter = self.handler.iter().fold(Filter::all(), |filter, id| filter.handler(id.as_str()));
        let (lanes, next) = if self.most_held {
            let found = admin.most_held(&filter, self.limit.into()).await?;
            found.limitation.iter().for_each(|limitation| eprintln!("{limitation}"));
            (found.items, None)
        } else {
            admin.waiting_lanes(&filter, self.after, self.limit.into()).await?
        };
        warn_if_unknown(admin, self.handler.as_deref().filter(|_| lanes.is_empty())).await;
        let rows = Vec::from_iter(lanes.iter().map(|stop| json!({
            "key": stop.lane.key.as_str(), "handler": stop.lane.handler.as_str(), "reason": stop.reason.as_str(),
            "record": stop.record, "held": stop.held, "since_seconds": seconds(stop.since), "error": stop.last_error,
            "since": time_ago(stop.since),
        })));
        self.format.print(&rows, "key handler reason record held since_seconds error");
        if let Some(next) = next {
            eprintln!("there are more: --after {next}");
        }
        Ok(())
    }
}
