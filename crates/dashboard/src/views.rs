//! The template data of the types that several pages show.

use keylane::admin::{Activity, Backlog, DeadLetter, Explanation, Reason, RecordDetail, Status};
use serde_json::{Value, json};

use crate::{format, selection::Group};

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
        "delivered": format::number(activity.delivered),
        "errors": format::number(activity.errors),
        "average": activity.average.map(format::duration),
        "max": activity.max.map(format::duration),
    })
}

pub(crate) fn explanation(explanation: &Explanation) -> Value {
    let reason = explanation.reason;
    let repairable = matches!(reason, Reason::Failed | Reason::Unroutable | Reason::Undecodable);
    json!({
        "record": explanation.record,
        "handler": explanation.handler.as_deref(),
        "reason": reason.as_str().replace('_', " "),
        "tone": match reason {
            _ if repairable => "bad",
            Reason::NoOwner | Reason::DeadLetter => "bad",
            Reason::BehindFailed | Reason::Retrying | Reason::Rollout | Reason::Paused => "warn",
            Reason::Delivered => "good",
            _ => "info",
        },
        "repairable": repairable && explanation.blocked_by == explanation.record,
        "blocked_by": explanation.blocked_by,
        "error": explanation.error,
        "message": explanation.message,
        "remedy": explanation.remedy,
    })
}

pub(crate) fn group(group: &Group<'_>) -> Value {
    json!({
        "id": group.id,
        "error": group.first.error,
        "handler": &*group.first.lane.handler,
        "age": format::duration(group.first.age),
        "count": group.count,
        "varies": group.varies,
    })
}

/// Omits the payload and the headers, which need a permission.
pub(crate) fn record(RecordDetail { record, status, .. }: &RecordDetail) -> Value {
    json!({
        "id": record.id,
        "dead": false,
        "status": status.to_string(),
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
    })
}

/// Has the fields of [`record`], and the target.
pub(crate) fn dead_letter(letter: &DeadLetter) -> Value {
    json!({
        "id": letter.id,
        "dead": true,
        "status": "dead letter",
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
        "target": letter.target,
    })
}
