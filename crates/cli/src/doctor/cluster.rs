//! Whether every partition and every handler has a live worker.

use std::{collections::BTreeSet, time::Duration};

use keylane::{
    Config, Mode,
    admin::{Admin, Filter, Overview, Unhandled},
    partition::Partition,
};
use tokio::time::{Instant, sleep};

use super::{
    finding::{Finding, Level, bad, ok, warn},
    rollout::partial_types,
};
use crate::suggestions::quoted;

const START: &str = "start the service or the relay, and read its log";

/// Whether `Outbox::start` would refuse the mode of the settings. Other checks report a database that cannot tell.
pub(super) async fn mode(admin: &Admin, config: &Config) -> Option<Finding> {
    let overview = admin.overview().await.ok()?;
    let (found, wanted) = (overview.mode.as_str(), config.mode.as_str());
    let remedy = match overview.mode {
        _ if found == wanted => return None,
        Mode::Claimed => "set mode = \"claimed\" for the workers, and pass their settings with --config",
        // The first worker in claimed mode converts tables that nothing else uses.
        _ if overview.workers.is_empty()
            && admin.stopped_lanes(&Filter::all(), 0, 1).await.ok()?.is_empty() =>
        {
            return None;
        }
        _ => "set the mode of the tables, or first stop all workers and resolve all `keylane keys`",
    };
    Some(bad(
        "mode",
        format!("the tables are in {found} mode, but the settings have mode = \"{wanted}\""),
        remedy,
    ))
}

/// A deploy leaves partitions unowned, and publishes handlers, a moment before a worker takes them. Such a problem
/// counts only if it lasts for the longest rebalance interval.
pub(super) async fn check(admin: &Admin, config: &Config, rollout: Duration) -> Vec<Finding> {
    let began = Instant::now();
    let mut unowned = BTreeSet::from_iter(Partition::all());
    loop {
        let overview = match admin.overview().await {
            Ok(overview) => overview,
            Err(error) => {
                return vec![bad("workers", format!("not checked: {error}"), "fix the findings above")];
            }
        };
        let live = overview.workers.iter().filter(|worker| worker.live).count();
        if live == 0 {
            return vec![bad("workers", "no worker is alive", START)];
        }
        for status in
            overview.partitions.iter().filter(|of| of.owner.is_some() || overview.mode == Mode::Claimed)
        {
            unowned.remove(&status.partition);
        }
        let workers = match unowned.len() {
            0 => ok("workers", format!("{live} alive")),
            count => bad(
                "workers",
                format!("partitions without a live owner: {count}"),
                "see `keylane instances`, and read the logs of stale and draining workers",
            ),
        };
        let findings = Vec::from_iter([workers].into_iter().chain(handlers(&overview, rollout)));
        let intervals =
            overview.workers.iter().filter(|worker| worker.live).map(|worker| worker.rebalance_interval);
        let limit = intervals.fold(config.cluster.rebalance_interval, Duration::max);
        let is_sound = overview.unhandled.is_empty() && findings.iter().all(|found| found.level < Level::Bad);
        if is_sound || began.elapsed() >= limit {
            return findings;
        }
        sleep(Duration::from_millis(250)).await;
    }
}

fn handlers(overview: &Overview, rollout: Duration) -> Vec<Finding> {
    let mut findings = Vec::from_iter(overview.unhandled.iter().map(|found| unhandled(found, overview)));
    findings.extend(strangers(overview));
    let is_rollout = overview.workers.iter().any(|worker| worker.live && worker.instance.started < rollout);
    if !is_rollout {
        findings.extend(partial_types(overview));
    }
    let others = partial_or_paused(overview, is_rollout);
    if findings.is_empty() || others.level > Level::Ok {
        findings.push(others);
    }
    findings
}

/// Workers that share no handler are almost never in a rollout, and each blocks the keys of the other.
fn strangers(overview: &Overview) -> Option<Finding> {
    let reported = || overview.workers.iter().filter(|worker| worker.live && !worker.handlers.is_empty());
    let mut pairs = reported().flat_map(|one| reported().map(move |other| (one, other)));
    let (one, other) =
        pairs.find(|(one, other)| one.handlers.iter().all(|id| !other.handlers.contains(id)))?;
    Some(bad(
        "handlers",
        format!("the workers {} and {} share no handler", one.instance.name, other.instance.name),
        "register the same handlers in all workers, or give each service its own outbox (table_prefix)",
    ))
}

fn unhandled(found: &Unhandled, overview: &Overview) -> Finding {
    let id = &found.handler;
    let is_published = overview.handlers.iter().any(|of| of.id == *id && !of.record_types.is_empty());
    let problem = match (&found.record_type, found.blocked_for) {
        (None, _) if is_published => format!("{id} is published, but no live worker has it"),
        (None, _) => format!("{id} has undelivered records, and no live worker has it"),
        (Some(name), None) => format!("{id} is published for {name}, but no live worker takes that type"),
        (Some(name), Some(_)) => {
            format!("{id} has waiting records of {name}, and no live worker takes that type")
        }
    };
    // A type that is no longer produced does no harm.
    if found.record_type.is_some() && found.blocked_for.is_none() {
        warn("handlers", problem, found.remedy())
    } else {
        bad("handlers", problem, found.remedy())
    }
}

fn partial_or_paused(overview: &Overview, is_rollout: bool) -> Finding {
    let live = || overview.workers.iter().filter(|worker| worker.live);
    let mut finding = ok("handlers", "every published handler has a worker");
    for handler in overview.handlers.iter().filter(|handler| !handler.record_types.is_empty()) {
        let id = &handler.id;
        // A worker that has not reported its handlers may have any.
        let lacking = live().filter(|worker| !worker.handlers.is_empty() && !worker.handlers.contains(id));
        let lacking = Vec::from_iter(lacking.map(|worker| worker.instance.name.as_str()));
        if lacking.len() == live().count() {
            continue;
        }
        if !lacking.is_empty() && !is_rollout {
            let remedy = "finish the rollout, or give each service its own outbox (table_prefix)";
            finding = warn("handlers", format!("{id} is missing on {}", lacking.join(", ")), remedy);
        } else if handler.paused && finding.level == Level::Ok {
            finding = warn(
                "handlers",
                format!("{id} is paused"),
                format!("keylane handlers resume {}", quoted(id)),
            );
        }
    }
    finding
}
