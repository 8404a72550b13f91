//! The template data of the types that several pages show.

use keylane::admin::{
    Activity, Backlog, DeadLetter, ErrorGroup, Explanation, FailureSummary, HistoryRecord, Reason,
    RecordDetail, RecordOutcome, Repairable, Stage, Status,
};
use serde_json::{Value, json};

use crate::format;

pub(crate) fn backlog(backlog: &Backlog) -> Value {
    json!({
        "pending": format::count(backlog.pending),
        "retrying": format::count(backlog.retrying),
        "scheduled": format::count(backlog.scheduled),
        "claimed": format::count(backlog.claimed),
        "held": format::count(backlog.held),
        "failed": format::count(backlog.failed),
        "oldest_ready": backlog.oldest_ready.map(format::duration),
    })
}

pub(crate) fn activity(activity: &Activity) -> Value {
    json!({
        "per_second": format::rate(activity.per_second),
        "errors_per_second": format::rate(activity.errors_per_second),
        "skipped": format::number(activity.skipped),
        "delivered": format::number(activity.delivered),
        "errors": format::number(activity.errors),
        "average": activity.average.map(format::duration),
        "max": activity.max.map(format::duration),
    })
}

/// `options` complete its command.
pub(crate) fn explanation(explanation: &Explanation, options: &str) -> Value {
    let reason = explanation.reason;
    let repairable = matches!(reason, Reason::Failed | Reason::Unroutable | Reason::Undecodable);
    let waits = reason == Reason::Delayed
        || reason == Reason::Retrying && explanation.blocked_by == explanation.record;
    json!({
    "waits": waits,
           "record": explanation.record,
           "handler": explanation.handler.as_deref(),
           "reason": if reason == Reason::Delayed { "scheduled".to_owned() } else { reason.as_str().replace('_', " ") },
           "tone": match reason {
               _ if repairable => "bad",
               Reason::NoOwner | Reason::DeadLetter | Reason::WorkerInTrouble => "bad",
               Reason::Suspected | Reason::Fallback => "warn",
               Reason::BehindFailed | Reason::Retrying | Reason::Rollout | Reason::Paused => "warn",
               Reason::Delivered => "good",
               _ => "info",
           },
           "repairable": waits || repairable && explanation.blocked_by == explanation.record,
           "blocked_by": explanation.blocked_by,
           "error": explanation.error,
           "message": explanation.message,
           "remedy": explanation.remedy.as_ref().map(|remedy| format!("{remedy}{options}")),
           "key": &*explanation.key,
           "held": explanation.held,
           "scheduled_at": explanation.age.map(format::time_ago),
           "blocked_since": explanation.blocked_for.map(format::time_ago),
           "link": explanation.record.map(|id| format!("record?id={id}&dead={}", reason == Reason::DeadLetter)),
       })
}

pub(crate) fn group(group: &ErrorGroup) -> Value {
    json!({
        "id": group.id,
        "error": group.label,
        "example": (group.label != group.first.error).then_some(&group.first.error),
        "handler": &*group.first.lane.handler,
        "age": format::duration(group.first.age),
        "count": group.records.len(),
    })
}

pub(crate) fn summary(record: &FailureSummary) -> Value {
    json!({
        "id": record.id,
        "key": &*record.lane.key,
        "handler": &*record.lane.handler,
        "type": record.record_type,
        "attempts": record.attempts,
        "error": record.error,
        "due_in": record.due_in.map(format::duration),
        "due_at": record.due_in.map(format::time_in),
        "age": format::duration(record.age),
        "created": format::time_ago(record.age),
    })
}

/// Omits the payload and the headers, which need a permission.
pub(crate) fn record(detail @ RecordDetail { record, status, due_in, .. }: &RecordDetail) -> Value {
    json!({
        "id": record.id,
        "dead": false,
        "status": detail.state(),
        "due_at": due_in.map(format::time_in),
        "editable": matches!(status, Status::Failed | Status::Held),
        "event_id": record.event_id.to_string(),
        "key": &*record.lane.key,
        "handler": &*record.lane.handler,
        "partition": record.lane.partition.number(),
        "type": record.record_type,
        "content_type": record.content_type,
        "attempts": record.attempts,
        "error": record.last_error,
        "age": format::duration(record.age),
        "created": format::time_ago(record.age),
    })
}

/// Like [`record`], but tells an undecodable record from an unroutable one.
pub(crate) fn explained_record(detail: &RecordDetail, explanation: Option<&Explanation>) -> Value {
    let mut view = record(detail);
    if detail.repairable == Some(Repairable::Unroutable) {
        view["status"] = set_aside_as(explanation).into();
    }
    view
}

/// Unroutable and undecodable records are stored alike. Only a worker that takes up their key tells them apart.
pub(crate) fn set_aside_as(explanation: Option<&Explanation>) -> &'static str {
    match explanation.map(|explanation| explanation.reason) {
        Some(Reason::Undecodable) => "undecodable",
        Some(Reason::Unroutable | Reason::Rollout) => "unroutable",
        _ => "held",
    }
}

/// Has the fields of [`record`], and the target.
pub(crate) fn dead_letter(letter: &DeadLetter) -> Value {
    json!({
        "id": letter.id,
        "dead": true,
        "status": "dead letter",
        "due_at": null,
        "editable": false,
        "event_id": letter.event_id.to_string(),
        "key": &*letter.lane.key,
        "handler": &*letter.lane.handler,
        "partition": letter.lane.partition.number(),
        "type": letter.record_type,
        "content_type": letter.content_type,
        "attempts": letter.attempts,
        "error": letter.error,
        "age": format::duration(letter.age),
        "created": format::time_ago(letter.age),
        "failed_at": format::time_ago(letter.since),
        "target": letter.target,
    })
}

pub(crate) fn history_record(record: &HistoryRecord) -> Value {
    let id = record.id;
    json!({
        "id": id,
        "handler": &*record.handler,
        "outcome": record.outcome.as_str().replace('_', " "),
        "tone": match record.outcome {
            RecordOutcome::Delivered => "good",
            RecordOutcome::Undelivered(Stage::Failed) | RecordOutcome::DeadLetter => "bad",
            RecordOutcome::Undelivered(Stage::Retrying | Stage::Held) | RecordOutcome::Fallback => "warn",
            _ => "info",
        },
        "link": match record.outcome {
            RecordOutcome::DeadLetter => format!("record?id={id}&dead=true"),
            _ => format!("record?id={id}"),
        },
        "finished_at": record.finished.map(format::time_ago),
        "due_at": record.due_in.map(format::time_in),
        "attempts": record.attempts,
        "error": record.last_error,
    })
}
