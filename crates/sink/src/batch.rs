//! The order in which the records of a batch are sent: in rounds that have at most one record per key.

use std::collections::{HashMap, VecDeque};

use crate::error::SendError;

/// A round ends with the payload that reaches this size, which bounds the client's buffers.
const ROUND_BYTES: usize = 4 << 20;

/// Records are identified by their position in the batch.
#[derive(Default)]
pub(crate) struct Batch {
    sizes: Vec<usize>,
    /// The next record of the same key.
    successors: Vec<Option<usize>>,
    ready: VecDeque<usize>,
    /// Records that get a round of their own.
    suspects: VecDeque<usize>,
    /// Records that have broken a connection before. They go last and alone.
    isolated: VecDeque<usize>,
    pub(crate) results: Vec<Result<(), SendError>>,
}

impl Batch {
    /// Takes the key and the payload size of each record.
    pub(crate) fn new<'a>(records: impl ExactSizeIterator<Item = (&'a str, usize)>) -> Self {
        let mut batch = Self::default();
        let mut last = HashMap::with_capacity(records.len());
        for (index, (key, size)) in records.enumerate() {
            batch.sizes.push(size);
            batch.successors.push(None);
            batch.results.push(Err(SendError::Deferred));
            match last.insert(key, index) {
                Some(previous) => batch.successors[previous] = Some(index),
                None => batch.ready.push_back(index),
            }
        }
        batch
    }

    pub(crate) fn next_round(&mut self) -> Option<Vec<usize>> {
        if let Some(index) = self.suspects.pop_front() {
            return Some(vec![index]);
        }
        let (mut round, mut bytes) = (Vec::new(), 0);
        while bytes < ROUND_BYTES
            && let Some(index) = self.ready.pop_front()
        {
            bytes += self.sizes[index];
            round.push(index);
        }
        if round.is_empty() { self.isolated.pop_front().map(|index| vec![index]) } else { Some(round) }
    }

    /// Takes a record out of its round.
    pub(crate) fn isolate(&mut self, index: usize) {
        self.isolated.push_back(index);
    }

    /// Ends the batch. The next record of each key gets this error. Returns those records.
    pub(crate) fn abandon(&mut self, error: &SendError) -> Vec<usize> {
        let next = Vec::from_iter(
            self.suspects.drain(..).chain(self.ready.drain(..)).chain(self.isolated.drain(..)),
        );
        next.iter().for_each(|index| self.results[*index] = Err(error.clone()));
        next
    }

    /// Only a success releases the next record of the key. `alone`: the round had no other record.
    pub(crate) fn settle(&mut self, index: usize, result: Result<(), SendError>, alone: bool) {
        match result {
            Err(SendError::Ambiguous) if !alone => return self.suspects.push_back(index),
            Ok(()) => self.ready.extend(self.successors[index]),
            Err(_) => {}
        }
        self.results[index] = result;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_holds_back_only_its_key() {
        let mut batch = Batch::new(["a", "a", "b", "b"].into_iter().map(|key| (key, 1)));
        assert_eq!(batch.next_round(), Some(vec![0, 2]));
        batch.settle(0, Err(SendError::TimedOut), false);
        batch.settle(2, Ok(()), false);
        assert_eq!(batch.next_round(), Some(vec![3]));
        batch.settle(3, Ok(()), true);
        assert_eq!(batch.next_round(), None);
        assert_eq!(batch.results, [Err(SendError::TimedOut), Err(SendError::Deferred), Ok(()), Ok(())]);
    }

    #[test]
    fn large_payloads_split_a_round() {
        let mut batch = Batch::new(["a", "b", "c"].into_iter().map(|key| (key, ROUND_BYTES / 2)));
        assert_eq!([batch.next_round(), batch.next_round()], [Some(vec![0, 1]), Some(vec![2])]);
    }
}
