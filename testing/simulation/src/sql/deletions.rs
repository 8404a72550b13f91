//! Tells an operator's deletions from completions, which look alike in the journal.

use std::{collections::HashMap, ops::Range};

use keylane_checker::{Event, What};
use uuid::Uuid;

#[derive(Default)]
pub(super) struct Deletions {
    /// When each operation ran, its key, and whether it erased.
    operations: Vec<(Range<u64>, String, bool)>,
    /// The effects that were committed with a completion, by their line in the table.
    completions: HashMap<String, i32>,
    /// The keys of the records that no transactional handler has completed.
    keys: HashMap<i64, String>,
}

impl Deletions {
    pub(super) fn new(noted: &[Event], effects: &[String]) -> Self {
        let mut all = Self::default();
        effects.iter().for_each(|effect| *all.completions.entry(effect.clone()).or_default() += 1);
        for Event { at, what, .. } in noted {
            match what {
                What::Deleting { key, erases } => all.operations.push((*at..u64::MAX, key.clone(), *erases)),
                What::Deleted => all.operations.last_mut().into_iter().for_each(|(time, ..)| time.end = *at),
                What::EffectApart { event, handler } => {
                    *all.completions.entry(format!("{event} {handler}")).or_default() -= 1
                }
                _ => {}
            }
        }
        all
    }

    pub(super) fn stored(&mut self, id: i64, (event, handler): (Uuid, &str), key: &str) {
        if self.completions.get(&format!("{event} {handler}")).is_none_or(|count| *count <= 0) {
            self.keys.insert(id, key.to_owned());
        }
    }

    /// The time of a deletion, if an operation on the record's key could have made it. SQLite rounds its times to milliseconds.
    pub(super) fn explain(&self, id: i64, was_waiting: bool, at: u64) -> Option<u64> {
        let is_during = |time: &Range<u64>| time.start <= at + 1_000_000 && at < time.end;
        let mut of_key = self.operations.iter().filter(|(_, key, _)| self.keys.get(&id) == Some(key));
        of_key
            .find(|(time, _, erases)| is_during(time) && (*erases || was_waiting))
            .map(|(time, ..)| at.max(time.start))
    }
}
