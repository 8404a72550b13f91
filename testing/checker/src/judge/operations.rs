//! An operator's pauses, retirements, erasures, repairs and replays take effect.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use uuid::Uuid;

use super::{
    Judge,
    line::{Line, violation},
};
use crate::{CallKind, Invariant, Violation, What};

#[derive(Debug, Default)]
pub(super) struct Operations {
    /// By handler: its pause, and the instances that have joined since.
    paused: HashMap<String, (Line, HashSet<String>)>,
    retired: HashMap<String, Line>,
    /// The records that must not be stored, by event and handler, each with the retirement.
    unwanted: HashMap<(Uuid, String), Line>,
    /// The processes that may be publishing their handlers.
    starting: HashSet<String>,
    /// The start of the operation in progress, unless a failover may have undone it.
    current: Option<Line>,
    /// The records that it has written, and whether a process has been starting meanwhile.
    written: u64,
    has_met_start: bool,
}

impl Judge {
    pub(super) fn judge_operations(&mut self, line: &Line) -> Result<(), Violation> {
        let (state, process) = (&mut self.operations, &line.event.process);
        match &line.event.what {
            What::Operating | What::Deleting { .. } => {
                (state.current, state.written) = (Some(Arc::clone(line)), 0);
                state.has_met_start = !state.starting.is_empty();
            }
            What::Paused { handler } if state.current.is_some() => {
                state.paused.entry(handler.clone()).or_insert_with(|| (Arc::clone(line), HashSet::new()));
            }
            What::Resuming => state.paused.clear(),
            What::Joined { instance } => {
                for (_, joined) in state.paused.values_mut() {
                    joined.insert(instance.clone());
                }
            }
            What::Retired { handler } if state.current.is_some() && !state.has_met_start => {
                state.retired.insert(handler.clone(), Arc::clone(line));
            }
            What::Starting => {
                state.starting.insert(process.clone());
                state.has_met_start = true;
                state.retired.clear();
                state.unwanted.clear();
            }
            What::Started => drop(state.starting.remove(process)),
            What::FailedOver { .. } => {
                *state =
                    Operations { starting: std::mem::take(&mut state.starting), ..Operations::default() };
            }
            What::Retried { .. } | What::Discarded { .. } | What::Replaced { .. } => state.written += 1,
            What::Scheduling { .. } if process == "operator" => state.written += 1,
            What::Scheduling { event, .. } => self.note_retired(*event, line),
            What::Stored { event, handler, .. } => {
                if let Some(retired) = state.unwanted.get(&(*event, handler.clone())) {
                    return broken(format!("{handler} is retired, and gets a new record"), retired, line);
                }
            }
            // A fallback belongs to a call that is in flight.
            What::CallBegan { instance, kind, records, .. } if *kind != CallKind::Fallback => {
                return records
                    .iter()
                    .try_for_each(|called| self.judge_pause(&called.handler, instance, line));
            }
            What::Repaired { .. } | What::Deleted if self.expect.brackets_repairs => {
                return self.judge_writes(line);
            }
            _ => {}
        }
        Ok(())
    }

    fn judge_pause(&mut self, handler: &str, instance: &str, line: &Line) -> Result<(), Violation> {
        self.count(Invariant::Operator);
        let (name, at) = (self.names.of(instance), line.event.at);
        let Some((paused, joined)) = self.operations.paused.get(handler) else { return Ok(()) };
        let is_late =
            |bound| at > paused.event.at + bound && !self.faults.delay(name, at.saturating_sub(bound));
        if joined.contains(instance) || self.expect.pause_noticed.is_some_and(is_late) {
            return broken(format!("{handler} is paused, and is called"), paused, line);
        }
        Ok(())
    }

    fn note_retired(&mut self, event: Uuid, line: &Line) {
        let Some(since) = self.expect.retirement_noticed.and_then(|bound| line.event.at.checked_sub(bound))
        else {
            return;
        };
        let Operations { retired, unwanted, .. } = &mut self.operations;
        for (handler, retirement) in retired {
            // Other processes may have the handler, and then keep scheduling for it.
            let must_know = retirement.event.process == line.event.process && retirement.event.at < since;
            if must_know && self.faults.is_calm_since(since) {
                unwanted.insert((event, handler.clone()), Arc::clone(retirement));
            }
        }
    }

    fn judge_writes(&self, end: &Line) -> Result<(), Violation> {
        let Operations { current: Some(start), written, .. } = &self.operations else { return Ok(()) };
        match (&start.event.what, &end.event.what) {
            (_, What::Repaired { records }) if records > written => broken(
                format!("an operation reports {records} records, and has written {written}"),
                start,
                end,
            ),
            (What::Deleting { key, erases: true }, _) => {
                let mut rows = self.records.iter().filter_map(|record| record.stored.as_ref());
                let is_left = |row: &Line| {
                    row.position < start.position
                        && matches!(&row.event.what, What::Stored { key: own, .. } if own == key)
                };
                if rows.any(is_left) {
                    broken("an erasure leaves a record of its key".to_owned(), start, end)
                } else {
                    Ok(())
                }
            }
            _ => Ok(()),
        }
    }
}

fn broken(text: String, operation: &Line, line: &Line) -> Result<(), Violation> {
    Err(violation(Invariant::Operator, text, [Some(operation), Some(line)]))
}
