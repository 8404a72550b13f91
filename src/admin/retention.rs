//! Says which records leave a history. The workers decide that, and a command may lack their settings.

use std::{collections::BTreeSet, time::Duration};

use humantime_serde::re::humantime::format_duration;

use super::{Admin, fleet::members};
use crate::{store::StoreError, telemetry::report::RetentionReport};

const DAY_MS: u64 = 86_400_000;

impl Admin {
    pub(super) async fn describe_retention(&self) -> Result<String, StoreError> {
        let members = members(&*self.store, self.stale_after).await?;
        let live = members.iter().filter(|member| member.live);
        Ok(describe(&live.filter_map(|member| member.report.retention).collect(), self.retention.report()))
    }
}

fn describe(of_workers: &BTreeSet<RetentionReport>, own: RetentionReport) -> String {
    let delivered = match Vec::from_iter(of_workers.iter().copied().map(fate)).as_slice() {
        [] => format!(
            "No live worker reports its retention. By the settings here, delivered records are {}",
            fate(own)
        ),
        [only] => format!("Delivered records are {only}"),
        several => format!("Depending on the worker, delivered records are {}", several.join(", or ")),
    };
    format!("{delivered} (retention.completed). Discarded, cancelled and erased records leave no trace.")
}

fn fate(retention: RetentionReport) -> String {
    match retention.kept_for_ms {
        None => "deleted at once".to_owned(),
        Some(DAY_MS) => "kept for 1 day".to_owned(),
        Some(ms) if ms.is_multiple_of(DAY_MS) => format!("kept for {} days", ms / DAY_MS),
        Some(ms) => format!("kept for {}", format_duration(Duration::from_millis(ms))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_that_disagree_are_all_named() {
        let all =
            [None, Some(90 * DAY_MS), Some(7_200_000)].map(|kept_for_ms| RetentionReport { kept_for_ms });
        let said = describe(&all.into(), all[0]);
        assert!(said.contains("are deleted at once, or kept for 2h, or kept for 90 days ("), "{said}");
    }
}
