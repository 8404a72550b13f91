//! What `replace` says about the records that the event has for its other handlers.

use keylane::{
    RecordId,
    admin::{Copies, HistoryRecord, RecordOutcome},
};

use super::Answer;
use crate::output::plain;

/// Reports `--all-copies`. Fails if an undelivered copy keeps the old payload, or if none was replaced.
pub(super) fn report(copies: &Copies) -> Answer {
    print("replaced", &copies.replaced);
    print("not changed", &copies.unchanged);
    print_finished(copies);
    let is_letter = |copy: &HistoryRecord| copy.outcome == RecordOutcome::DeadLetter;
    let mut problems = Vec::new();
    if let Some(busy) = copies.unchanged.iter().find(|copy| !is_letter(copy)) {
        problems.push(format!(
            "a copy that is due or in a call keeps the old payload: if its attempt fails, repeat this with the id {}",
            busy.id
        ));
    }
    if copies.unchanged.iter().any(is_letter) {
        problems.push(
            "a dead letter keeps the old payload: retry it only if that is still right for its handler"
                .to_owned(),
        );
    }
    if problems.is_empty() && copies.replaced.is_empty() {
        problems.push("nothing was replaced, because every copy is completed".to_owned());
    }
    if problems.is_empty() { Ok(()) } else { Err(problems.join("; ").into()) }
}

/// Refuses to correct a record alone while a copy could be corrected too. The repair would release that with the old payload.
pub(super) fn check_alone(id: RecordId, others: Copies) -> Result<Copies, String> {
    let waiting = others.unchanged.iter().filter(|copy| copy.outcome != RecordOutcome::DeadLetter);
    match Vec::from_iter(waiting.map(describe)).join(", ") {
        waiting if waiting.is_empty() => Ok(others),
        waiting => Err(format!(
            "record {id} is unchanged, because its event has other undelivered copies: {waiting}; add --all-copies to correct \
             them too, or --only-this to leave them the old payload"
        )),
    }
}

/// Names the copies that a plain `replace` has left.
pub(super) fn name_others(others: &Copies) {
    print("not changed", &others.unchanged);
    print_finished(others);
    // The replaced record may be delivered by now, so the command needs another id.
    if let Some(copy) = others.unchanged.iter().find(|copy| copy.outcome != RecordOutcome::DeadLetter) {
        println!(
            "to correct those that are still waiting, repeat this with the id {} and --all-copies",
            copy.id
        );
    }
}

fn print_finished(copies: &Copies) {
    print("already completed", &copies.completed);
    for handler in &copies.without_record {
        println!("already delivered or discarded: {} (no record is left)", plain(handler));
    }
}

fn print(label: &str, copies: &[HistoryRecord]) {
    copies.iter().for_each(|copy| println!("{label}: {}", describe(copy)));
}

fn describe(HistoryRecord { id, handler, outcome, .. }: &HistoryRecord) -> String {
    format!("{} (record {id}, {})", plain(handler), outcome.as_str().replace('_', " "))
}
