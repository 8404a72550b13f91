//! Starts runs, and takes their reports.

use std::sync::Arc;

use keylane::inner::unhindered;
use tokio::task::{Id, JoinError};

use super::{Items, Lane, Pump, Report};
use crate::execute;

impl Pump {
    /// Gives ready lanes to handlers, up to the most calls at once.
    pub(super) fn start_runs(&mut self) {
        for handler in &mut self.handlers {
            for lane in handler.gate.review(self.config.concurrency) {
                self.shares.push(&lane.place.0.clone(), lane);
            }
        }
        while let Some((topic, lane)) = self.shares.next() {
            let head = self.partition(&lane).and_then(|partition| partition.head(&lane.key));
            let Some((index, number)) = head.map(|head| (head.handler, head.number)) else { continue };
            let handler = &mut self.handlers[index];
            let (execute, call) = (Arc::clone(&handler.route.execute), Arc::clone(&handler.call));
            let most = if execute.batches() { self.config.batch_size } else { 1 };
            let room = handler.gate.admit(number, &lane).min(most);
            if room > 0 {
                let items = self.fill(&topic, lane, index, room);
                let messages: Vec<_> = items.iter().flat_map(|(_, taken)| taken.iter().cloned()).collect();
                self.spawn(index, items, async move {
                    Report::Ran(execute::run(&*execute, &messages, &call).await)
                });
            }
        }
    }

    /// Takes up to `room` messages of one handler, from this lane and the next ones.
    fn fill(&mut self, topic: &str, first: Arc<Lane>, handler: usize, mut room: usize) -> Items {
        let (mut items, mut passed, mut next) = (Vec::new(), Vec::new(), Some(first));
        while let Some(lane) = next {
            let partition = self.partition(&lane);
            let taken = partition
                .map(|partition| partition.take(&lane.key, room, |message| message.handler == handler));
            match taken.filter(|taken| !taken.is_empty()) {
                Some(taken) => {
                    room -= taken.len();
                    items.push((lane, taken));
                }
                None => passed.push(lane),
            }
            next = if room > 0 && passed.len() < self.config.batch_size {
                self.shares.next_of(topic)
            } else {
                None
            };
        }
        self.shares.put_back(topic, passed);
        items
    }

    pub(super) fn spawn(
        &mut self,
        handler: usize,
        items: Items,
        run: impl Future<Output = Report> + Send + 'static,
    ) {
        if let Some((lane, _)) = items.first() {
            self.shares.begin(&lane.place.0);
        }
        self.handlers[handler].gate.running += 1;
        let handle = self.runs.spawn(unhindered(run));
        self.under_way.insert(handle.id(), (handler, items, handle));
    }

    pub(super) fn ended(&mut self, ended: Result<(Id, Report), JoinError>) {
        // A run is dropped when its partition is revoked or the service ends.
        let (id, report) = ended.unwrap_or_else(|error| (error.id(), Report::Ran(Vec::new())));
        let Some((handler, items, _)) = self.under_way.remove(&id) else { return };
        let handler = &mut self.handlers[handler];
        if let Some((lane, _)) = items.first() {
            self.shares.end(&lane.place.0);
        }
        handler.gate.running -= 1;
        items.iter().flat_map(|(_, taken)| taken).for_each(|message| handler.gate.ended(message.number));
        match report {
            Report::Ran(outcomes) => {
                let mut outcomes = outcomes.into_iter();
                items.into_iter().for_each(|(lane, messages)| self.settle(&lane, messages, &mut outcomes));
            }
            Report::LetterNotSent => {
                items.into_iter().for_each(|(lane, messages)| self.not_buried(&lane, messages))
            }
        }
    }
}
