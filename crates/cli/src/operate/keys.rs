//! `keylane keys`.

use keylane::admin::{Admin, Filter, LaneCursor};
use serde_json::json;

use super::Outcome;
use crate::output::{Format, seconds};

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
    #[command(flatten)]
    format: Format,
}

impl Keys {
    pub(super) async fn run(self, admin: &Admin) -> Outcome {
        let filter = self.handler.iter().fold(Filter::all(), |filter, id| filter.handler(id.as_str()));
        let (lanes, next) = admin.waiting_lanes(&filter, self.after, self.limit.into()).await?;
        let rows = Vec::from_iter(lanes.iter().map(|stop| json!({
            "key": stop.lane.key.as_str(), "handler": stop.lane.handler.as_str(), "reason": stop.reason.as_str(),
            "record": stop.record, "held": stop.held, "since_seconds": seconds(stop.since), "error": stop.last_error,
        })));
        self.format.print(&rows, "key handler reason record held since_seconds error")?;
        if let Some(next) = next {
            eprintln!("there are more: --after {next}");
        }
        Ok(())
    }
}
