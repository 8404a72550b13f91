//! The turns of suspects: some at a time, the oldest first.

use std::collections::BTreeMap;

use crate::{delivery::work::LaneId, model::record::RecordId};

/// The suspects in memory.
#[derive(Default)]
pub(super) struct TenantTurns {
    /// The records with their lanes. Added when a record is admitted, removed when it leaves memory.
    waiting: BTreeMap<RecordId, LaneId>,
    /// The records that have their turn. Added by `pass_on`, removed when they leave memory.
    turns: Vec<RecordId>,
}

impl TenantTurns {
    pub(super) fn add(&mut self, record: RecordId, lane: LaneId) {
        self.waiting.insert(record, lane);
    }

    /// The record has left memory.
    pub(super) fn remove(&mut self, record: RecordId) {
        if !self.waiting.is_empty() && self.waiting.remove(&record).is_some() {
            self.turns.retain(|turn| *turn != record);
        }
    }

    /// Whether this record has its turn.
    pub(super) fn is_of(&self, record: RecordId) -> bool {
        self.turns.contains(&record)
    }

    /// Gives turns to the oldest records that are at the heads of their lanes, until one does not fit. `head`: the first
    /// queued record of a lane; `company`: the most turns at once that a record allows. One that allows none is passed over.
    /// Returns the lanes of the new turns.
    pub(super) fn pass_on(
        &mut self,
        head: impl Fn(LaneId) -> Option<RecordId>,
        company: impl Fn(RecordId) -> usize,
    ) -> Vec<LaneId> {
        let mut most = self.turns.iter().map(|turn| company(*turn)).min().unwrap_or(usize::MAX);
        let mut lanes = Vec::new();
        for (record, lane) in &self.waiting {
            let is_next = head(*lane) == Some(*record) && !self.is_of(*record);
            if self.turns.len() < most && is_next && company(*record) > 0 {
                most = most.min(company(*record));
                if self.turns.len() < most {
                    self.turns.push(*record);
                    lanes.push(*lane);
                }
            }
            if self.turns.len() >= most {
                break;
            }
        }
        lanes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: LaneId = LaneId(1);
    const B: LaneId = LaneId(2);

    #[test]
    fn one_has_its_turn_until_it_has_gone() {
        let mut turns = TenantTurns::default();
        turns.add(2, B);
        turns.add(1, A);
        turns.add(3, B);
        let head = |of| Some(if of == A { 9 } else { 2 });
        assert_eq!(turns.pass_on(head, |_| 1), [B], "the first is not at the head of its lane");
        assert!(turns.is_of(2));
        assert_eq!(turns.pass_on(head, |_| 1), []);
        turns.remove(2);
        assert_eq!(turns.waiting.len(), 2);
        assert_eq!(turns.pass_on(|of| Some(if of == A { 1 } else { 3 }), |_| 1), [A]);
    }

    #[test]
    fn a_record_that_allows_no_company_waits_for_the_others_and_they_for_it() {
        let mut turns = TenantTurns::default();
        (1..=7).for_each(|record| turns.add(record.into(), LaneId(record)));
        let mut next = |ended: &[RecordId]| {
            ended.iter().for_each(|record| turns.remove(*record));
            let lanes = turns.pass_on(|lane| Some(lane.0.into()), |record| if record == 3 { 1 } else { 3 });
            Vec::from_iter(lanes.iter().map(|lane| lane.0))
        };
        assert_eq!(next(&[]), [1, 2]);
        assert!(next(&[1]).is_empty());
        assert_eq!(next(&[2]), [3]);
        assert!(next(&[]).is_empty());
        assert_eq!(next(&[3]), [4, 5, 6]);
    }
}
