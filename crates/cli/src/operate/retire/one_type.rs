//! Retires one record type of a handler that stays.

use keylane::{
    RecordTypes,
    admin::{Retirement, TypeBacklog},
};
use serde_json::json;

use super::{Context, Retire, is_pattern, rounds::discard_in_rounds, warnings};
use crate::{
    operate::Outcome,
    output::{plain, progress},
    settings::Settings,
    suggestions::{Suggestions, quoted},
};

/// Fails if the retirement must be refused.
pub(super) async fn check(
    Retire { id: handler, discard, .. }: &Retire,
    record_type: &str,
    Context { admin, settings, .. }: Context<'_>,
) -> Outcome<Retirement> {
    let published = admin.published_types(handler).await?;
    let is_published = published.iter().any(|other| other == record_type);
    let is_skipped = check_routes(settings, handler, record_type, &published)?;
    // An entry that was published before the relay began to skip can still be removed.
    if is_skipped && (*discard || !is_published) {
        // A command in an error gets the other options when it is printed.
        let remedy = Suggestions::default().pinned(admin).await.apply(&failed_records(handler, record_type));
        let problem = format!(
            "relay.unrouted is \"skip\", so {handler} takes every type, and nothing was done: once reloaded without the route, \
             the relay drops all records of {record_type} except failed ones, which block their keys; {remedy}"
        );
        return Err(plain(&problem).into());
    }
    let retirement = admin.preview_retirement(handler, Some(record_type)).await?;
    if !is_published && admin.count_type(handler, record_type).await? == TypeBacklog::default() {
        return Err(format!(
            "the type {record_type:?} is neither published for {handler:?} nor has records: see `keylane handlers`"
        )
        .into());
    }
    Ok(retirement)
}

/// The advice for the failed records of a type that the relay skips.
fn failed_records(handler: &str, record_type: &str) -> String {
    let (handler, name) = (quoted(handler), quoted(record_type));
    // A discard by a pattern would also delete the failed records of the routes that stay.
    if is_pattern(record_type) {
        format!(
            "run `keylane failed list --handler {handler} --type {name}`, and discard only the types that no route takes"
        )
    } else {
        format!(
            "to count them before deleting them, run `keylane failed discard --handler {handler} --type {name}`"
        )
    }
}

/// The database does not know which route a record would take, and no relay may be running to say so. Returns whether
/// the relay skips the type.
#[cfg(feature = "relay")]
fn check_routes(
    settings: &Settings,
    handler: &str,
    record_type: &str,
    published: &[String],
) -> Result<bool, String> {
    crate::relay::check_retirement(settings, handler, record_type, published)
}

#[cfg(not(feature = "relay"))]
fn check_routes(settings: &Settings, _: &str, _: &str, _: &[String]) -> Result<bool, String> {
    if settings.relay.as_ref().is_some_and(|relay| relay.contains_key("route")) {
        return Err(
            "this binary cannot read the routes of the settings: install it with --features relay".to_owned()
        );
    }
    Ok(false)
}

pub(super) async fn retire(
    retire: &Retire,
    record_type: &str,
    retirement: &Retirement,
    context: Context<'_>,
) -> Outcome {
    let (handler, admin) = (&retire.id, context.admin);
    let retired = admin.retire_type(handler, record_type).await;
    warnings::after_unpublishing(handler, retirement, context).await;
    retired?;
    let bar = progress();
    if retire.discard {
        let round =
            async || admin.discard_type(handler, record_type, |count| bar.inc(count as u64)).await.map(drop);
        discard_in_rounds(admin, context.shard.config.schedule.route_refresh, round).await?;
    }
    let discarded = bar.position();
    bar.finish_and_clear();
    report(retire, record_type, discarded, context).await
}

async fn report(retire: &Retire, record_type: &str, discarded: u64, context: Context<'_>) -> Outcome {
    let (handler, discard) = (&retire.id, retire.discard);
    let TypeBacklog { retired: left, spared, .. } = context.admin.count_type(handler, record_type).await?;
    let published = context.admin.published_types(handler).await?;
    if published.iter().any(|other| other == record_type) {
        return Err(format!(
            "{record_type:?} was published again meanwhile, after {discarded} records were discarded: remove it from \
             the settings of every relay and migration, and run this again"
        )
        .into());
    }
    if context.format.json {
        let line = json!({
            "id": handler, "type": record_type, "state": "retired", "discarded": discarded, "spared": spared, "left": left,
        });
        println!("{line}");
    } else {
        let records = if discard { format!("discarded: {discarded}") } else { format!("kept: {left}") };
        println!(
            "{} is retired from {}; records {records}; spared: {spared}",
            plain(record_type),
            plain(handler)
        );
    }
    if let Some(wider) = wider_pattern(record_type, &published) {
        let mut warning = format!("{handler} is still published for {wider}, which includes {record_type}");
        if discard && spared > 0 {
            let (handler, wider) = (quoted(handler), quoted(wider));
            let preview = format!("keylane handlers retire {handler} --type {wider} --discard --dry-run");
            warning +=
                &format!("; to preview retiring that pattern, run `{}`", context.complete(&preview).await);
        }
        warnings::warn(&warning);
    }
    if discard && left > 0 {
        return Err(format!(
            "records that were scheduled meanwhile: {left}; stop the producers of the type, and run this again"
        )
        .into());
    }
    Ok(())
}

/// Another published pattern that includes the type, and so spares all of its records.
pub(super) fn wider_pattern<'a>(record_type: &str, published: &'a [String]) -> Option<&'a String> {
    published.iter().find(|other| *other != record_type && RecordTypes::types([*other]).takes(record_type))
}
