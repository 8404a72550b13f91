//! The template data of the partition map.

use std::time::Duration;

use keylane::{
    Mode,
    admin::{InstanceId, PartitionStatus, Worker},
};
use serde_json::{Value, json};

use crate::{
    format,
    monitor::{MARKED_KEYS, Sample},
};

/// The number of `owner-N` classes in the stylesheet.
const COLOURS: usize = 8;
/// Lag reveals a crashed or stuck owner well before its heartbeat counts as stale.
const LAGGING: Duration = Duration::from_secs(5);

/// Null in claimed mode, where partitions have no owners.
pub(super) fn view(sample: &Sample) -> Value {
    let overview = &sample.overview;
    if overview.mode == Mode::Claimed {
        return Value::Null;
    }
    let mut workers: Vec<_> = overview.workers.iter().collect();
    workers.sort_by_key(|worker| sample.slots.get(&worker.instance.id));
    json!({
        "cells": overview.partitions.iter().map(|partition| cell(sample, partition)).collect::<Value>(),
        "owners": workers.into_iter().map(|worker| owner(sample, worker)).collect::<Value>(),
        "unowned": overview.partitions.iter().filter(|partition| partition.owner.is_none()).count(),
        "lagging": overview.partitions.iter().any(is_lagging).then_some(LAGGING.as_secs()),
        "blocked": !sample.blocked.is_empty(),
        "crowd": (overview.blocked_keys.value > MARKED_KEYS as u64)
            .then(|| json!({ "marked": MARKED_KEYS, "keys": format::count(overview.blocked_keys) })),
    })
}

pub(super) fn cell(sample: &Sample, status: &PartitionStatus) -> Value {
    json!({
        "number": status.partition.number(),
        "owner": status.owner.and_then(|id| worker(sample, id)).map(|worker| owner(sample, worker)),
        "lag": status.lag.map(format::duration),
        "lagging": is_lagging(status),
        "blocked": sample.blocked.contains(status.partition),
    })
}

fn is_lagging(status: &PartitionStatus) -> bool {
    status.owner.is_some() && status.lag > Some(LAGGING)
}

pub(super) fn worker(sample: &Sample, id: InstanceId) -> Option<&Worker> {
    sample.overview.workers.iter().find(|worker| worker.instance.id == id)
}

pub(super) fn owner(sample: &Sample, worker: &Worker) -> Value {
    let slot = sample.slots.get(&worker.instance.id).copied().unwrap_or_default();
    json!({
        "name": worker.instance.name,
        "letter": ('A'..='Z').nth(slot).map_or_else(|| (slot + 1).to_string(), String::from),
        "colour": slot % COLOURS,
        "state": if worker.live { worker.instance.state.as_str().to_lowercase() } else { "unresponsive".into() },
        "partitions": worker.instance.partitions,
    })
}
