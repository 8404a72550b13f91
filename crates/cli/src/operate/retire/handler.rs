//! Retires a whole handler.

use keylane::admin::{Admin, Retirement};
use serde_json::json;

use super::{Context, Retire, rounds::discard_in_rounds, warnings};
use crate::{
    operate::{Outcome, confirm},
    output::{plain, progress},
};

/// Fails if the retirement must be refused.
pub(super) async fn check(Retire { id, discard, .. }: &Retire, admin: &Admin) -> Outcome<Retirement> {
    let retirement = admin.preview_retirement(id, None).await?;
    if !discard {
        if retirement.record_types.is_empty() {
            return Err(format!("no handler {id:?} is published: see `keylane handlers`").into());
        }
        return Ok(retirement);
    }
    let overview = admin.overview().await?;
    let mut workers = overview.workers.iter().filter(|worker| worker.live);
    if let Some(worker) = workers.find(|worker| worker.handlers.iter().any(|handler| handler.as_str() == id))
    {
        let name = plain(&worker.instance.name);
        return Err(format!(
            "the worker {name} still has the handler {id:?}: stop it, or use --dry-run instead of --discard to preview \
             a retirement that keeps the records"
        )
        .into());
    }
    if !overview.handlers.iter().any(|handler| handler.id.as_str() == id) {
        return Err(format!("no handler {id:?} is published or has records: see `keylane handlers`").into());
    }
    Ok(retirement)
}

pub(super) async fn retire(
    Retire { id, discard, .. }: &Retire,
    retirement: &Retirement,
    context: Context<'_>,
) -> Outcome {
    let retired = context.admin.retire_handler(id).await;
    warnings::after_unpublishing(id, retirement, context).await;
    retired?;
    if *discard {
        return discard_records(id, context).await;
    }
    confirm(context.format, id, "retired");
    Ok(())
}

async fn discard_records(id: &str, Context { admin, shard, format, .. }: Context<'_>) -> Outcome {
    let bar = progress();
    let round = async || admin.discard_backlog(id, |count| bar.inc(count as u64)).await.map(drop);
    discard_in_rounds(admin, shard.config.schedule.route_refresh, round).await?;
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
