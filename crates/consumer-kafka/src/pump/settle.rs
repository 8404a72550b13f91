//! The end of a run: its messages are finished, or go back to their lanes.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{Lane, Pump};
use crate::{
    execute::{Done, Outcome},
    message::Message,
};

impl Pump {
    /// Applies the outcomes of a lane's messages.
    pub(super) fn settle(
        &mut self,
        lane: &Arc<Lane>,
        messages: Vec<Arc<Message>>,
        outcomes: &mut impl Iterator<Item = Option<Outcome>>,
    ) {
        let (mut back, mut failed) = (Vec::new(), None);
        for message in messages {
            match outcomes.next().flatten().filter(|_| failed.is_none()) {
                Some(Ok(done)) => {
                    match (&message.attempts, done) {
                        (Some(attempts), Done::Handled) => attempts.succeeded(),
                        (Some(attempts), Done::Skipped) if !message.is_dead() => attempts.skipped(),
                        _ => {}
                    }
                    self.finish(lane, &message);
                }
                Some(Err(failure)) if self.partition(lane).is_some() => failed = Some((message, failure)),
                _ => back.push(message),
            }
        }
        let Some((message, failure)) = failed else { return self.release(lane, back, None) };
        self.put_back(lane, back);
        self.failed(lane, message, failure);
    }

    /// Finishes a message, whatever its outcome.
    pub(super) fn finish(&mut self, lane: &Arc<Lane>, message: &Message) {
        self.shares.release(message.topic(), message.size());
        self.stalls.waits.remove(&message.number);
        let Some(partition) = self.partition(lane) else { return };
        partition.bytes = partition.bytes.saturating_sub(message.size());
        if let Some(state) = partition.lane(&lane.key) {
            state.failures = 0;
        }
        let Some(next) = partition.finish(message.offset(), message.rewinds) else { return };
        self.store(&lane.place, next);
        self.throttle(&lane.place);
    }

    fn put_back(&mut self, lane: &Lane, back: Vec<Arc<Message>>) {
        let dropped = match self.partition(lane) {
            Some(partition) => partition.put_back(&lane.key, back),
            None => back,
        };
        self.forget(&dropped);
    }

    /// Lets the lane go on, after a wait or at once.
    pub(super) fn release(&mut self, lane: &Arc<Lane>, back: Vec<Arc<Message>>, wait: Option<Duration>) {
        self.put_back(lane, back);
        let Some(partition) = self.partition(lane) else { return };
        if partition.release(&lane.key, wait.is_some()) {
            self.shares.push(&lane.place.0, Arc::clone(lane));
        } else if let Some(wait) = wait {
            // If the lane is gone when its time comes, nothing happens.
            self.number += 1;
            self.waiting.insert((Instant::now() + wait, self.number), Arc::clone(lane));
        }
        self.throttle(&lane.place);
    }
}
