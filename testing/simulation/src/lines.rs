//! Within a replica, a handler and a tenant, an account's turn goes to the record that has waited longest.
//!
//! Several records are woken together, and may ask in any order. So a record may be passed, but only by a few.

use std::{collections::BTreeMap, time::Duration};

use keylane::{Delivery, RecordId};
use keylane_checker::{Invariant, Violation, What};

use crate::{
    node::{Process, lock},
    plan::Plan,
};

/// A worker may take this long to recover from a fault.
const RECOVERS_WITHIN: Duration = Duration::from_secs(3);
/// The most later records that may get a turn before one.
const MOST_PASSES: usize = 12;

/// The instance, the account, the handler and the tenant.
type Line = (String, &'static str, String, Option<String>);

/// A record that was refused a turn.
#[derive(Debug)]
struct Waiting {
    since: u64,
    /// The generation of its partition, and its attempt. With others, it has joined anew.
    stay: (i64, u32),
    passes: usize,
}

#[derive(Debug)]
pub(crate) struct Lines {
    /// A real machine stalls without a trace, and claimed mode has no lasting lines.
    are_judged: bool,
    lines: BTreeMap<Line, BTreeMap<RecordId, Waiting>>,
}

impl Lines {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self { are_judged: plan.server.is_none() && !plan.is_claimed(), lines: BTreeMap::new() }
    }
}

/// A call has got a turn of this account, or was refused one.
pub(crate) fn judge_turn(process: &Process, account: &'static str, delivery: &Delivery, is_granted: bool) {
    let world = &process.world;
    let (now, mut lines) = (world.time.now(), lock(&world.lines));
    if !lines.are_judged {
        return;
    }
    let tenant = delivery.tenant.as_ref().map(ToString::to_string);
    let line =
        lines.lines.entry((process.identity.instance(), account, delivery.handler.to_string(), tenant));
    let (line, stay) = (line.or_default(), (delivery.generation.0, delivery.attempt));
    let waited = line.remove(&delivery.id).filter(|waiting| waiting.stay == stay);
    if !is_granted {
        line.insert(delivery.id, waited.unwrap_or(Waiting { since: now, stay, passes: 0 }));
        return;
    }
    let since = waited.as_ref().map_or(now, |waiting| waiting.since);
    line.values_mut().filter(|other| other.since < since).for_each(|other| other.passes += 1);
    let calm_from = lock(&world.ticks).disturbed_at + RECOVERS_WITHIN.as_nanos() as u64;
    let Some(Waiting { passes, .. }) = waited.filter(|waiting| waiting.since > calm_from) else { return };
    world.recorder.note("world", What::Saw { what: "turn after a wait in line".to_owned() });
    if passes > MOST_PASSES {
        let text = format!(
            "record {} has waited for {account} since {since}, and {passes} later ones have passed it",
            delivery.id
        );
        world.recorder.object(Violation { invariant: Invariant::Bounds, text, excerpt: Vec::new() });
    }
}
