//! What the planner learns from the outcome of a fetch.

use tokio::time::Instant;

use super::Planner;
use crate::{
    delivery::fetch::{
        answer::Answer,
        query::{FetchRequest, FetchResult},
    },
    partition::PartitionSet,
    store::Handlers,
};

impl Planner {
    /// The fetch has failed.
    pub(in crate::delivery) fn failed(&mut self, request: &FetchRequest, now: Instant) {
        self.want();
        self.due_wanted |= request.due;
        self.stop_reads.again(request.stops.keys.clone());
        self.budget.released(request.partitions());
        self.budget.sizing.shrink();
        self.walked(request, now);
        // The next connection may lead to another database, so the known ids do not count.
        self.readings.discard();
        self.listening.version = None;
        self.pause(now);
    }

    /// The fetch was answered; its records are not admitted yet. `releasing`: partitions with lanes that are
    /// released in steps.
    pub(in crate::delivery) fn answered(
        &mut self,
        result: &FetchResult,
        releasing: PartitionSet,
        now: Instant,
    ) {
        let request = &result.request;
        if !request.part {
            self.readings.end(&request.reading);
            self.due_wanted |= self.withheld.after(result);
        }
        self.head_search.fetched(result.records.len());
        if let Some((partitions, took)) = result.walked
            && let Some(next) = self.head_search.took(partitions, took)
        {
            self.mark_missed(next);
            self.want();
        }
        self.walked(request, now);
        if self.budget.releasing(releasing) {
            self.want();
        }
        if request.part && !result.more && request.round.is_none() {
            self.cool(request, releasing, now);
        }
        if self.stop_reads.end(&request.generations, request.stops.partitions) {
            self.want_due();
            self.want();
        }
        self.due_turns[usize::from(request.part)] = request.due_from;
        if let Some(last) = result.records.last() {
            self.turn = last.delivery.partition.number().wrapping_add(1);
            let bytes: usize = result.records.iter().map(|record| record.payload.len()).sum();
            self.budget.sizing.brought(bytes / result.records.len());
        }
    }

    /// A fetch has ended.
    fn walked(&mut self, request: &FetchRequest, now: Instant) {
        if request.round.is_none() && self.budget.walked(&request.handlers, now - self.began, now) {
            self.missed = PartitionSet::ALL;
            self.want();
        }
    }

    /// The fetch of a part has brought all that the part has.
    fn cool(&mut self, request: &FetchRequest, releasing: PartitionSet, now: Instant) {
        let cooled = match request.handlers {
            Handlers::Only(_) => self.budget.cool_handler(&request.handlers),
            _ => self.budget.cool(request.partitions(), releasing, now),
        };
        if cooled {
            self.want();
        }
        // The other fetches have left out the records of the handler below the watermark.
        if cooled && request.handlers != Handlers::Every {
            self.missed = PartitionSet::ALL;
        }
    }

    /// The records of the fetch were admitted, `admitted` of them.
    pub(in crate::delivery) fn admitted(&mut self, answer: &Answer, admitted: usize, now: Instant) {
        // A record that was not admitted waits for a write under way or for another change, and the planner
        // hears of both. A fetch at once would return the same rows.
        let in_vain = answer.brought > 0 && admitted == 0;
        if in_vain && answer.part {
            self.budget.exhausted(answer.partitions, &answer.handlers);
        }
        let more = answer.more && !in_vain;
        self.wanted |= more;
        self.due_wanted |= answer.more_due && !in_vain;
        self.news |= more && answer.part;
        if !answer.part {
            let found = answer.new && admitted > 0;
            self.listening.end((answer.asked, found), answer.version, self.poll_interval, now);
        }
        if more {
            self.listening.version = None;
        }
    }

    /// Sizes the next fetches by this one. `in_memory`: the records before and after its admission.
    pub(in crate::delivery) fn measure(&mut self, answer: &Answer, in_memory: (usize, usize), now: Instant) {
        match (answer.part, answer.more) {
            (false, true) => {
                self.budget.sizing.measured((answer.partitions.len(), now - self.began), in_memory, now)
            }
            (false, false) => self.budget.sizing.shrink(),
            (true, _) => {}
        }
    }
}
