//! What the planner learns from the outcome of a fetch.

use std::ops::Range;

use tokio::time::Instant;

use super::Planner;
use crate::{
    delivery::fetch::request::{FetchRequest, FetchResult, Kind},
    partition::PartitionSet,
    store::Handlers,
};

impl Planner {
    /// The fetch has failed.
    pub(crate) fn failed(&mut self, request: &FetchRequest, now: Instant) {
        self.want();
        self.due_wanted |= request.due.is_some();
        self.stop_reads.again(request.stops.keys.clone());
        self.budget.released(request.partitions);
        self.budget.sizing.shrink();
        self.walked(request, now);
        // The next connection may lead to another database, so the known ids do not count.
        self.readings.discard();
        self.poll_backoff.version = None;
        self.pause(now);
    }

    /// The fetch was answered; its records are not admitted yet. `releasing`: partitions with lanes that are
    /// released in steps.
    pub(crate) fn answered(
        &mut self,
        request: &FetchRequest,
        result: &FetchResult,
        releasing: PartitionSet,
        now: Instant,
    ) {
        if let Some(reading) = &result.reading {
            self.readings.end(reading);
            self.read_all(request, result);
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
        if matches!(request.kind, Kind::Part) && !result.more {
            self.cool(request, releasing, now);
        }
        if self.stop_reads.end(&request.generations, result.scope.partitions) {
            self.want_due();
            self.want();
        }
        if request.due.is_some() {
            self.due_turns[request.kind.number()] = result.due_progress.next;
            self.due_slices = result.due_progress.slices.unwrap_or(self.due_slices);
        }
        if let Some(last) = result.records.last() {
            self.turn = last.delivery.partition.number().wrapping_add(1);
            let bytes: usize = result.records.iter().map(|record| record.size()).sum();
            let mean = bytes / result.records.len();
            // Quiet tenants' small records say nothing about the backlog, whose next fetch would fill the lookahead's memory.
            if self.has_tenants && matches!(request.kind, Kind::Lookahead(_)) {
                self.budget.sizing.brought_out_of_turn(mean);
            } else {
                self.budget.sizing.brought(mean);
            }
        }
    }

    /// A fetch of all partitions was answered. What it has done in part continues at once.
    fn read_all(&mut self, request: &FetchRequest, result: &FetchResult) {
        // Further slices belong to the same read.
        let began_due = request.due.is_some_and(|due| due.partitions == request.partitions);
        self.due_wanted |= self.withheld.after(began_due, result);
        self.due_unread = result.due_progress.unread;
        if request.search.is_some() {
            self.range_search.end(result.search);
        }
        if result.is_partial {
            self.range_search.doubt();
        }
        self.wanted |= !self.due_unread.is_empty() || self.range_search.is_active();
    }

    /// A fetch has ended.
    fn walked(&mut self, request: &FetchRequest, now: Instant) {
        let is_round = matches!(request.kind, Kind::Lookahead(_));
        if !is_round && self.budget.walked(&request.handlers, now - self.began, now) {
            self.missed = PartitionSet::ALL;
            self.want();
        }
    }

    /// The fetch of a part has brought all that the part has.
    fn cool(&mut self, request: &FetchRequest, releasing: PartitionSet, now: Instant) {
        let cooled = match request.handlers {
            Handlers::Only(_) => self.budget.cool_handler(&request.handlers),
            _ => self.budget.cool(request.partitions, releasing, now),
        };
        if cooled {
            self.want();
        }
        // The other fetches have left out the records of the handler below the watermark.
        if cooled && request.handlers != Handlers::Every {
            self.missed = PartitionSet::ALL;
        }
    }

    /// The fetch has `brought` this many records. `grown` runs from the records in memory before their admission to
    /// those after.
    pub(crate) fn admitted(
        &mut self,
        request: &FetchRequest,
        result: &FetchResult,
        brought: usize,
        grown: Range<usize>,
        now: Instant,
    ) {
        // A record that was not admitted waits for a write in flight or for another change, and the planner
        // hears of both. A fetch at once would return the same rows.
        let in_vain = brought > 0 && grown.is_empty();
        match request.kind {
            // It says nothing about which records are left.
            Kind::Lookahead(_) => return,
            Kind::Part if in_vain => self.budget.exhausted(request.partitions, &request.handlers),
            Kind::Part => {}
            Kind::All { asked, .. } => {
                self.poll_backoff.end(
                    asked,
                    result.new && !in_vain,
                    result.version,
                    self.poll_interval,
                    request.partitions.len(),
                    now,
                );
                match result.more {
                    true => {
                        self.budget.sizing.measured(request.partitions.len(), now - self.began, grown, now)
                    }
                    false => self.budget.sizing.shrink(),
                }
            }
        }
        self.due_wanted |= result.due_progress.is_full && !in_vain;
        if result.more && !in_vain {
            (self.wanted, self.poll_backoff.version) = (true, None);
        }
    }
}
