//! `keylane handlers retire --discard`: removes a handler that no worker has, with its records.

use std::time::Duration;

use keylane::{StoreError, admin::Admin};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::Outcome;
use crate::output::{Format, plain, progress};

const ROUND: Duration = Duration::from_millis(500);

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
    let bar = progress();
    let round = async || admin.discard_backlog(id, |count| bar.inc(count as u64)).await.map(drop);
    discard_in_rounds(admin, route_refresh, round).await?;
    let left: u64 = admin.count_backlog(id).await?.counts().iter().map(|(_, count)| count.value).sum();
    let discarded = bar.position();
    bar.finish_and_clear();
    match format.json {
        true => println!("{}", json!({ "id": id, "state": "retired", "discarded": discarded, "left": left })),
        false => println!("{} is retired; records discarded: {discarded}", plain(id)),
    }
    match left {
        0 => Ok(()),
        _ => Err(format!(
            "records that were scheduled meanwhile: {left}; stop the producers that have the handler, and run this again"
        )
        .into()),
    }
}

/// Producers keep scheduling for `route_refresh` after a retirement, so this keeps discarding at least that long.
pub(super) async fn discard_in_rounds(
    admin: &Admin,
    route_refresh: Duration,
    round: impl AsyncFn() -> Result<(), StoreError>,
) -> Outcome {
    // Only workers report their setting, but they are usually the producers too.
    let workers = admin.overview().await?.workers;
    let route_refresh = workers.iter().map(|worker| worker.route_refresh).fold(route_refresh, Duration::max);
    let unlisted = Instant::now() + route_refresh;
    loop {
        let began = Instant::now();
        round().await?;
        if began >= unlisted {
            return Ok(());
        }
        // Each round reads the whole table.
        sleep(began.elapsed().min(route_refresh).max(ROUND)).await;
    }
}
