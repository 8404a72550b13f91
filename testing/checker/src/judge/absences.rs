//! A record stops blocking the other members of its group once no live worker has had its handler as a member for 30 s,
//! or at once if workers have it only outside the group.

use std::collections::{BTreeMap, BTreeSet};

use super::{Judge, line::Line};
use crate::What;

/// 30 s on the fastest clock of a node, in nanoseconds.
const ABSENCE: u64 = 30_000_000_000 / 100 * 96;

#[derive(Debug, Default)]
pub(super) struct Absences {
    /// The handlers that each process lacks, and since when it runs.
    lacks: BTreeMap<String, (BTreeSet<String>, u64)>,
    /// The handlers that a process has had outside their group.
    outside: BTreeSet<String>,
    /// When each process last renewed its lease.
    alive_at: BTreeMap<String, u64>,
}

impl Absences {
    /// The handlers whose absence this process, or a peer that it can have learned it from, can have seen for long enough.
    fn seen_by(&self, process: &str, now: u64) -> impl Iterator<Item = &String> {
        let lacks = self.lacks.get(process).into_iter().flat_map(|(handlers, _)| handlers);
        let watched = move |handler: &&String| {
            self.outside.contains(*handler)
                || self
                    .lacks
                    .values()
                    .any(|(lacks, since)| lacks.contains(*handler) && since + ABSENCE <= now)
        };
        lacks.filter(watched).filter(move |handler| {
            let mut recent = self.alive_at.iter().filter(|(_, at)| **at + ABSENCE > now);
            recent.all(|(other, _)| self.lacks.get(other).is_some_and(|(lacks, _)| lacks.contains(*handler)))
        })
    }
}

impl Judge {
    pub(super) fn follow_absences(&mut self, line: &Line) {
        let (process, now) = (&line.event.process, line.event.at);
        match &line.event.what {
            What::Lacks { handlers, outside } => {
                self.absences.outside.extend(outside.iter().cloned());
                drop(self.absences.lacks.insert(process.clone(), (handlers.clone(), now)))
            }
            What::LeaseUntil { .. } => drop(self.absences.alive_at.insert(process.clone(), now)),
            What::CallBegan { records, .. } => {
                let absent = Vec::from_iter(self.absences.seen_by(process, now).map(|id| self.names.of(id)));
                for called in records.iter().filter(|_| !absent.is_empty()) {
                    let lane = self.lane_of(called);
                    let left =
                        self.records.iter().filter(|it| it.lane == lane && absent.contains(&it.handler));
                    for id in Vec::from_iter(left.map(|it| it.id)) {
                        self.records.get_mut(id).into_iter().for_each(|it| it.is_left_behind = true);
                    }
                }
            }
            _ => {}
        }
    }
}
