//! `keylane handlers retire --dry-run`. This is the only place that prints the command without that flag.

use keylane::admin::{Retirement, RetirementBacklog};
use serde_json::json;

use super::{
    Context, Retire, is_pattern,
    one_type::wider_pattern,
    warnings::{rename, warn},
};
use crate::{
    operate::Outcome,
    output::{plain, seconds, short},
    suggestions::quoted,
};

pub(super) async fn print(retire: &Retire, retirement: &Retirement, context: Context<'_>) -> Outcome {
    let Retire { id, record_type, discard, .. } = retire;
    let backlog = context.admin.count_retirement(id, record_type.as_deref()).await?;
    let published = context.admin.published_types(id).await?;
    let command = context.complete(&command(retire)).await;
    if context.format.json {
        let (discarded, left) = if *discard { (backlog.retired, 0) } else { (0, backlog.retired) };
        let renamed_to = Vec::from_iter(retirement.renamed_to.iter().map(|new| new.as_str()));
        let line = json!({
            "id": id, "type": record_type, "dry_run": true, "discarded": discarded, "spared": backlog.spared, "left": left,
            "newest_age_seconds": seconds(backlog.newest), "types_without_handler": retirement.types_without_handler,
            "renamed_to": renamed_to, "command": command,
        });
        println!("{line}");
    } else {
        println!("{}", counts(retire, &backlog));
    }
    if !retirement.types_without_handler.is_empty() {
        warn(&failing_producers(&retirement.types_without_handler));
    } else if !context.format.json {
        println!("no type would lose its last handler");
    }
    for new in &retirement.renamed_to {
        warn(&format!("this would complete {}", rename(id, new)));
    }
    if let Some(record_type) = record_type
        && let Some(wider) = wider_pattern(record_type, &published)
    {
        warn(&format!("{id} would still be published for {wider}, which includes {record_type}"));
    }
    if !context.format.json {
        // Two handlers that are both missing count as each other's remaining handler.
        println!(
            "any other retirement can change this preview: retire one at a time, and preview each just before"
        );
        println!("nothing was changed; {}, run `{}`", condition(retirement), plain(&command));
    }
    Ok(())
}

fn command(Retire { id, record_type, discard, .. }: &Retire) -> String {
    let mut command = format!("keylane handlers retire {}", quoted(id));
    if let Some(record_type) = record_type {
        command += &format!(" --type {}", quoted(record_type));
    }
    if *discard {
        command += " --discard";
    }
    command
}

fn counts(retire: &Retire, RetirementBacklog { retired, spared, newest, .. }: &RetirementBacklog) -> String {
    let mut text = match retire.discard {
        true => format!("records that would be deleted: {retired}; spared: {spared}"),
        false => format!("records that would be deleted: 0; kept: {retired}; spared: {spared}"),
    };
    if let Some(age) = newest {
        let which = if retire.discard { "to be deleted" } else { "to be kept" };
        text += &format!("\nthe newest record {which} is {} old", short(age.as_secs_f64()));
    }
    text
}

fn failing_producers(record_types: &[String]) -> String {
    // Other published types may still match a part of a pattern.
    let describe = |name: &String| match is_pattern(name) {
        true => format!("some or all types that match {name}"),
        false => name.clone(),
    };
    format!(
        "no handler would take {}; stop their producers first, or each transaction that schedules such an event fails",
        Vec::from_iter(record_types.iter().map(describe)).join(", ")
    )
}

/// Repeats the warnings in a few words, for a reader who sees only stdout.
fn condition(retirement: &Retirement) -> &'static str {
    match (retirement.types_without_handler.is_empty(), retirement.renamed_to.is_empty()) {
        (true, true) => "to do it",
        (false, true) => "once the producers have stopped",
        (true, false) => "once no rollback can follow",
        (false, false) => "once the producers have stopped and no rollback can follow",
    }
}
