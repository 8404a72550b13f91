//! `keylane handlers retire --discard`: removes a handler that no worker has, with its records.

use std::time::Duration;

use keylane::admin::{Admin, Filter};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::Outcome;
use crate::output::{Format, plain, progress};

/// How long the workers get to set the remaining records aside.
const PATIENCE: Duration = Duration::from_secs(60);
const ROUND: Duration = Duration::from_millis(500);

/// Producers keep scheduling for the handler for `route_refresh`, so this keeps discarding at least that long.
pub(super) async fn with_records(
    admin: &Admin,
    id: &str,
    route_refresh: Duration,
    format: Format,
) -> Outcome {
    let overview = admin.overview().await?;
    let mut workers = overview.workers.iter().filter(|worker| worker.live);
    if let Some(worker) = workers.find(|worker| worker.handlers.iter().any(|handler| handler.as_str() == id))
    {
        let name = plain(&worker.instance.name);
        return Err(format!(
            "the worker {name} still has the handler {id:?}: stop it, or leave out --discard"
        )
        .into());
    }
    if !overview.handlers.iter().any(|handler| handler.id.as_str() == id) {
        return Err(format!("no handler {id:?} is published or has records: see `keylane handlers`").into());
    }
    admin.retire_handler(id).await?;
    let (filter, bar, unlisted) = (Filter::all().handler(id), progress(), Instant::now() + route_refresh);
    let mut deadline = unlisted + PATIENCE;
    let left = loop {
        let (before, mut after) = (bar.position(), Some(0));
        admin.discard_all_held_with(&filter, |count| bar.inc(count as u64)).await?;
        while let Some(from) = after {
            let step = admin.discard_all(&filter, from).await?;
            bar.inc(step.changed as u64);
            after = step.next;
        }
        if bar.position() > before {
            deadline = deadline.max(Instant::now() + PATIENCE);
        }
        let handlers = admin.overview().await?.handlers;
        let left = handlers.iter().find(|of| of.id.as_str() == id).map(|of| of.backlog).unwrap_or_default();
        let is_clear = left.pending.value + left.held.value == 0;
        if Instant::now() >= if is_clear { unlisted } else { deadline } {
            break left.counts().iter().map(|(_, count)| count.value).sum::<u64>();
        }
        sleep(ROUND).await;
    };
    let discarded = bar.position();
    bar.finish_and_clear();
    match format.json {
        true => println!("{}", json!({ "id": id, "state": "retired", "discarded": discarded, "left": left })),
        false => println!("{} is retired; records discarded: {discarded}", plain(id)),
    }
    match left {
        0 => Ok(()),
        _ => Err(format!(
            "records that are not due or that no worker has fetched: {left}; run this again later"
        )
        .into()),
    }
}
