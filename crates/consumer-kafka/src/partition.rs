//! The messages of a partition in memory: their offsets, and their order within each key.
//! Plain data, without clock and broker.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::Arc,
};

/// The lane of a message. A message without a key has a lane of its own.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum LaneKey {
    Key(Vec<u8>),
    Alone(i64),
}

/// The state of a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The lane is in the queue of lanes that may run.
    Ready,
    /// Messages of the lane are with a handler, or on the way to the dead letters.
    Busy,
    /// The first message waits for its next attempt.
    Waiting,
}

#[derive(Debug)]
pub(crate) struct Lane<M> {
    queue: VecDeque<Arc<M>>,
    state: State,
    /// The counted failures of the first message.
    pub(crate) failures: u32,
}

#[derive(Debug)]
struct Unfinished {
    /// How many messages arrived before it. Offsets cannot tell, because they may have gaps.
    position: u64,
    /// Whether its failures count only if other messages succeed.
    needs_evidence: bool,
}

#[derive(Debug)]
pub(crate) struct Partition<M> {
    /// The number of the assignment, which differs from that of the next assignment of the partition.
    pub(crate) epoch: u64,
    /// By offset. A finished message leaves nothing behind.
    unfinished: BTreeMap<i64, Unfinished>,
    /// The number of messages that have arrived.
    received: u64,
    /// The size of the messages in memory.
    pub(crate) bytes: usize,
    lanes: HashMap<LaneKey, Lane<M>>,
    /// The number of messages with handlers.
    busy: usize,
    /// Whether the partition goes to another consumer, so that no new run begins.
    revoked: bool,
    last: i64,
    /// The timestamp of the last message.
    stamp: Option<i64>,
    /// How often the offsets have gone back.
    pub(crate) rewinds: u32,
}

impl<M> Partition<M> {
    pub(crate) fn new(epoch: u64) -> Self {
        Self {
            epoch,
            unfinished: BTreeMap::new(),
            received: 0,
            bytes: 0,
            lanes: HashMap::new(),
            busy: 0,
            revoked: false,
            last: -1,
            stamp: None,
            rewinds: 0,
        }
    }

    /// Notes the arrival of a message, and returns whether the offsets have gone back. A pause can make the client
    /// repeat the last message, which is recognised by its timestamp.
    pub(crate) fn goes_back(&mut self, offset: i64, stamp: Option<i64>) -> bool {
        let before = std::mem::replace(&mut self.stamp, stamp);
        !self.revoked && (offset < self.last || (offset == self.last && stamp != before))
    }

    /// Forgets the offsets so far. Their messages are still handled, in order, but they move no commit.
    pub(crate) fn rewind(&mut self) {
        self.unfinished.clear();
        (self.last, self.rewinds) = (-1, self.rewinds + 1);
    }

    /// Whether everything before the client's position is finished. After a rewind the position is stale until a
    /// message arrives.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.unfinished.is_empty() && !self.revoked && (self.rewinds == 0 || self.last >= 0)
    }

    /// Adds a message. Returns whether its lane has become ready, or `None` if the message was added before.
    pub(crate) fn receive(&mut self, offset: i64, key: &LaneKey, message: Arc<M>) -> Option<bool> {
        if offset <= self.last || self.revoked {
            return None;
        }
        self.last = offset;
        self.unfinished.insert(offset, Unfinished { position: self.received, needs_evidence: false });
        self.received += 1;
        if let Some(lane) = self.lanes.get_mut(key) {
            lane.queue.push_back(message);
            return Some(false);
        }
        let lane = Lane { queue: VecDeque::from([message]), state: State::Ready, failures: 0 };
        self.lanes.insert(key.clone(), lane);
        Some(true)
    }

    /// Adds a message that no handler takes. Returns the next offset to commit, if it has moved.
    pub(crate) fn skip(&mut self, offset: i64) -> Option<i64> {
        if offset <= self.last || self.revoked {
            return None;
        }
        self.last = offset;
        self.received += 1;
        self.commit_after(offset)
    }

    /// The first message of a ready lane.
    pub(crate) fn head(&self, key: &LaneKey) -> Option<&Arc<M>> {
        self.lanes.get(key).filter(|lane| lane.state == State::Ready)?.queue.front()
    }

    /// Takes up to this many fitting messages from the head of a ready lane. If there are any, the lane is busy.
    pub(crate) fn take(&mut self, key: &LaneKey, limit: usize, fits: impl Fn(&M) -> bool) -> Vec<Arc<M>> {
        let Some(lane) = self.lanes.get_mut(key).filter(|lane| lane.state == State::Ready) else {
            return Vec::new();
        };
        // A message that has failed before runs alone.
        let limit = if lane.failures > 0 { 1 } else { limit };
        let count = lane.queue.iter().take(limit).take_while(|message| fits(message)).count();
        let taken: Vec<Arc<M>> = lane.queue.drain(..count).collect();
        if count > 0 {
            lane.state = State::Busy;
        }
        self.busy += taken.len();
        taken
    }

    /// Finishes a message that was taken. Returns the next offset to commit, if it has moved.
    pub(crate) fn finish(&mut self, offset: i64, rewinds: u32) -> Option<i64> {
        self.busy -= 1;
        if rewinds != self.rewinds {
            return None;
        }
        self.unfinished.remove(&offset)?;
        self.commit_after(offset)
    }

    /// The next offset to commit, unless an earlier message than this finished one holds it back.
    fn commit_after(&self, offset: i64) -> Option<i64> {
        Some(self.first_unfinished().unwrap_or(self.last + 1)).filter(|next| *next > offset)
    }

    /// Returns taken messages to the head of their lane, in order. Returns the messages that are dropped
    /// instead.
    pub(crate) fn put_back(&mut self, key: &LaneKey, messages: Vec<Arc<M>>) -> Vec<Arc<M>> {
        self.busy -= messages.len();
        let Some(lane) = self.lanes.get_mut(key).filter(|_| !self.revoked) else { return messages };
        for message in messages.into_iter().rev() {
            lane.queue.push_front(message);
        }
        Vec::new()
    }

    /// Ends the run of a lane: the lane is ready, waits for an attempt, or is gone. Returns whether the lane
    /// is ready.
    pub(crate) fn release(&mut self, key: &LaneKey, waits: bool) -> bool {
        let Some(lane) = self.lanes.get_mut(key) else { return false };
        if lane.queue.is_empty() || self.revoked {
            self.lanes.remove(key);
            return false;
        }
        lane.state = if waits { State::Waiting } else { State::Ready };
        !waits
    }

    /// Makes a lane ready that waited for its next attempt.
    pub(crate) fn wake(&mut self, key: &LaneKey) -> bool {
        match self.lanes.get_mut(key).filter(|lane| lane.state == State::Waiting) {
            Some(lane) => {
                lane.state = State::Ready;
                true
            }
            None => false,
        }
    }

    /// Drops and returns all messages that are not with a handler.
    pub(crate) fn revoke(&mut self) -> Vec<Arc<M>> {
        self.revoked = true;
        let mut dropped = Vec::new();
        for lane in self.lanes.values_mut() {
            dropped.extend(lane.queue.drain(..));
        }
        self.lanes.retain(|_, lane| lane.state == State::Busy);
        dropped
    }

    pub(crate) fn lane(&mut self, key: &LaneKey) -> Option<&mut Lane<M>> {
        self.lanes.get_mut(key)
    }

    /// The number of messages that were added and are not committed.
    fn ahead(&self) -> u64 {
        self.unfinished.first_key_value().map_or(0, |(_, first)| self.received - first.position)
    }

    pub(crate) fn unfinished(&self) -> usize {
        self.unfinished.len()
    }

    pub(crate) fn finished(&self) -> u64 {
        self.received - self.unfinished.len() as u64
    }

    pub(crate) fn first_unfinished(&self) -> Option<i64> {
        self.unfinished.first_key_value().map(|(offset, _)| *offset)
    }

    pub(crate) fn set_needs_evidence(&mut self, offset: i64, needs_evidence: bool) {
        self.unfinished.entry(offset).and_modify(|message| message.needs_evidence = needs_evidence);
    }

    /// Whether more than `limit` messages are uncommitted. Never while the first one needs evidence, which a paused
    /// partition would not provide.
    pub(crate) fn is_too_far_ahead(&self, limit: usize) -> bool {
        self.ahead() > limit as u64
            && self.unfinished.first_key_value().is_some_and(|(_, first)| !first.needs_evidence)
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.revoked
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.busy == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> LaneKey {
        LaneKey::Key(name.as_bytes().to_vec())
    }

    #[test]
    fn only_what_is_finished_without_a_gap_is_committed() {
        let mut partition = Partition::new(0);
        for (offset, name) in [(3, "a"), (5, "b"), (6, "c")] {
            assert_eq!(partition.receive(offset, &key(name), Arc::new(offset)), Some(true));
        }
        assert_eq!(partition.receive(5, &key("b"), Arc::new(5)), None, "it was here before");
        for name in ["a", "b", "c"] {
            assert_eq!(partition.take(&key(name), 8, |_| true).len(), 1);
        }
        assert_eq!((partition.finish(6, 0), partition.finish(5, 0), partition.ahead()), (None, None, 3));
        assert_eq!((partition.finish(3, 0), partition.ahead(), partition.is_idle()), (Some(7), 0, true));
    }

    #[test]
    fn finished_messages_are_counted_but_not_kept() {
        let mut partition = Partition::new(0);
        partition.receive(0, &key("a"), Arc::new(0));
        assert_eq!((1..=100).find_map(|number| partition.skip(number * 10)), None);
        assert_eq!((partition.unfinished(), partition.finished()), (1, 100));
        assert!(partition.is_too_far_ahead(100) && !partition.is_too_far_ahead(101));
        partition.take(&key("a"), 1, |_| true);
        assert_eq!((partition.finish(0, 0), partition.skip(1001)), (Some(1001), Some(1002)));
    }

    #[test]
    fn a_key_is_with_one_handler_at_a_time_and_in_order() {
        let mut partition = Partition::new(0);
        assert_eq!(partition.receive(0, &key("a"), Arc::new(0)), Some(true));
        assert_eq!(partition.receive(1, &key("a"), Arc::new(1)), Some(false));
        assert_eq!(partition.take(&key("a"), 2, |_| true), [Arc::new(0), Arc::new(1)]);
        assert_eq!(partition.receive(2, &key("a"), Arc::new(2)), Some(false));
        assert!(partition.take(&key("a"), 2, |_| true).is_empty(), "busy");
        assert!(partition.put_back(&key("a"), vec![Arc::new(0), Arc::new(1)]).is_empty());
        partition.lane(&key("a")).unwrap().failures = 1;
        assert!(!partition.release(&key("a"), true));
        assert!(partition.take(&key("a"), 2, |_| true).is_empty(), "waiting");
        assert!(partition.wake(&key("a")) && !partition.wake(&key("a")));
        assert_eq!(partition.take(&key("a"), 9, |_| true), [Arc::new(0)], "what has failed goes alone");
    }

    #[test]
    fn what_is_revoked_starts_nothing_new() {
        let mut partition = Partition::new(0);
        partition.receive(0, &key("a"), Arc::new(0));
        partition.receive(1, &key("a"), Arc::new(1));
        partition.receive(2, &key("b"), Arc::new(2));
        assert_eq!(partition.take(&key("a"), 1, |_| true).len(), 1);
        assert_eq!(partition.revoke().len(), 2);
        assert_eq!(partition.receive(3, &key("c"), Arc::new(3)), None);
        assert!(!partition.is_idle());
        assert_eq!(partition.put_back(&key("a"), vec![Arc::new(0)]), [Arc::new(0)], "dropped");
        assert!(!partition.release(&key("a"), false) && partition.is_idle());
    }

    #[test]
    fn messages_from_before_a_rewind_keep_their_order_and_commit_nothing() {
        let mut partition = Partition::new(0);
        assert!(!partition.goes_back(0, Some(100)));
        partition.receive(0, &key("a"), Arc::new("old"));
        assert!(!partition.goes_back(0, Some(100)) && partition.goes_back(0, Some(200)));
        partition.rewind();
        assert!(!partition.is_caught_up());
        partition.receive(0, &key("a"), Arc::new("new"));
        assert_eq!(partition.take(&key("a"), 2, |_| true), [Arc::new("old"), Arc::new("new")]);
        assert_eq!((partition.finish(0, 0), partition.finish(0, 1)), (None, Some(1)));
        assert!(partition.is_caught_up());
    }
}
