//! Handovers beside long calls: they end in time, evict nobody, and do not stall the other handlers.

use super::{
    Judge,
    line::{Line, violation},
    members::Membership,
    records::State,
};
use crate::{Invariant, Violation, What};

#[derive(Debug, Default)]
pub(super) struct Changes {
    joined_at: u64,
    left_at: u64,
}

impl Judge {
    pub(super) fn judge_joins(&mut self, line: &Line) -> Result<(), Violation> {
        let (Some(bounds), at) = (&self.expect.joins, line.event.at) else { return Ok(()) };
        // A shutdown starts no call, so it does stall its partitions.
        if self.members.live().any(|(_, member)| member.state == Membership::Draining) {
            self.changes.left_at = at;
        }
        let Changes { joined_at, left_at } = self.changes;
        match &line.event.what {
            What::Joined { .. } => self.changes.joined_at = at,
            What::Evicted { .. } => {
                return Err(violation(Invariant::Balance, "a healthy instance is evicted", [Some(line)]));
            }
            What::Unclaimed { .. } => {
                let took = at - joined_at.max(left_at);
                if took > bounds.handover {
                    return Err(violation(
                        Invariant::Balance,
                        format!("a handover has taken {took} ns"),
                        [Some(line)],
                    ));
                }
                if took > bounds.wait {
                    self.reach("handover after a long call");
                }
            }
            What::CallBegan { records, .. } => {
                for (called, record) in
                    records.iter().filter_map(|called| Some((called, self.records.get(called.id)?)))
                {
                    let waited =
                        at - record.stored.as_ref().map_or(at, |stored| stored.event.at).max(left_at);
                    let (invariant, text) = match record.state {
                        State::New
                            if called.handler == bounds.slow || record.later || waited <= bounds.wait =>
                        {
                            continue;
                        }
                        State::New => {
                            (Invariant::Starvation, format!("record {} has waited {waited} ns", record.id))
                        }
                        _ => (Invariant::Replays, format!("record {} is called again", record.id)),
                    };
                    return Err(violation(invariant, text, record.lines().into_iter().chain([Some(line)])));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
