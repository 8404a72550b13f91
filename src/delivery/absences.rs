//! Handlers and types that this build lacks, and whether a live worker has them.
//!
//! A record for `refund` reaches a worker that has no such handler. During a rollout, its key must wait for a worker that has
//! it, or the shipment behind it would overtake it. After a rollback none will come, and the key would wait forever. The workers'
//! reports tell the two apart: what no live worker has reported for 30 s is *absent*, and blocks only its own records.
//!
//! A fetch reads the reports after the records that need them, so a worker that had joined before a record was scheduled always
//! counts for that record.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    handler::{Registry, is_of_pattern, is_valid_name},
    model::{name::Name, record::Addressee},
    telemetry::report::Report,
};

/// Long enough for a canary to restart, and for the first worker of a new version to start after its migration.
const ABSENT_AFTER: Duration = Duration::from_secs(30);
/// The most that the time between two reads counts. After an outage of the database, all peers look dead for a moment.
const LONGEST_GAP: Duration = Duration::from_secs(10);
/// The least time between the reads that no record needs.
const READ_EVERY: Duration = Duration::from_secs(1);

/// What this build lacks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Missing {
    /// A handler that another build may have in this group.
    Member { handler: Name, group: Name },
    /// A type of one of its handlers.
    Type { handler: Name, record_type: Name },
}

impl Missing {
    /// What a record lacks, if that blocks other records than those of a missing handler. A malformed type is not missing.
    pub(super) fn of(registry: &Registry, handler: &Name, record_type: &str) -> Option<Self> {
        match registry.entry_of(handler) {
            Some(entry) if entry.takes.takes(record_type) || !is_valid_name(record_type) => None,
            Some(_) => Some(Self::Type { handler: handler.clone(), record_type: record_type.into() }),
            None => {
                let group = registry.groups.group_of_unknown(handler)?.into();
                Some(Self::Member { handler: handler.clone(), group })
            }
        }
    }

    /// A worker that has not reported its handlers may have any.
    fn may_be_in(&self, report: &Report) -> bool {
        let is_reported = match self {
            Self::Member { handler, group } => {
                report.handler(handler).is_some_and(|of| of.group.as_deref() == Some(group))
            }
            Self::Type { handler, record_type } => {
                let types = report.handler(handler).map_or(&[][..], |of| &of.record_types);
                types.iter().any(|pattern| is_of_pattern(record_type, pattern))
            }
        };
        is_reported || report.handlers.is_empty()
    }
}

/// What a fetch has found missing, and the reports of the live workers that it has read afterward.
pub(super) struct Sighting {
    pub(super) missing: BTreeSet<Missing>,
    pub(super) reports: Vec<Report>,
}

#[derive(Default)]
pub(super) struct Absences {
    /// For how long each has been in no report. `None` if it was in one at the last read.
    unreported: BTreeMap<Missing, Option<Duration>>,
    read_at: Option<Instant>,
}

impl Absences {
    pub(super) fn is_absent(&self, missing: &Missing) -> bool {
        self.unreported.get(missing).is_some_and(|time| *time >= Some(ABSENT_AFTER))
    }

    /// For how long no live worker has had the handler or the type of a record. `None` if one has it.
    pub(super) fn unreported_for(&self, of: &Addressee) -> Option<Duration> {
        let is_meant = |missing: &Missing| match missing {
            Missing::Member { handler, .. } => *handler == of.handler,
            Missing::Type { handler, record_type } => {
                *handler == of.handler && *record_type == of.record_type
            }
        };
        *self.unreported.iter().find(|(missing, _)| is_meant(missing))?.1
    }

    /// Whether the next fetch reads the reports even if it meets nothing that is missing.
    pub(super) fn wants_reports(&self, now: Instant) -> bool {
        self.read_at.is_some_and(|at| now >= at + READ_EVERY)
            && self.unreported.keys().any(|missing| !self.is_absent(missing))
    }

    /// Returns what has become absent, or has ceased to be.
    pub(super) fn observe(&mut self, Sighting { missing, reports }: Sighting, now: Instant) -> Vec<Missing> {
        let gap = self.read_at.replace(now).map_or(Duration::ZERO, |before| (now - before).min(LONGEST_GAP));
        for missing in missing {
            self.unreported.entry(missing).or_default();
        }
        let mut changed = Vec::new();
        for (missing, time) in &mut self.unreported {
            let was_absent = *time >= Some(ABSENT_AFTER);
            *time = match reports.iter().any(|report| missing.may_be_in(report)) {
                true => None,
                false => Some(time.map_or(Duration::ZERO, |time| time.saturating_add(gap))),
            };
            if was_absent != (*time >= Some(ABSENT_AFTER)) {
                changed.push(missing.clone());
            }
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = r#"{"handlers":{"ship":{"group":"(default)","record_types":["packed"]}}}"#;

    fn refund() -> Missing {
        Missing::Member { handler: "refund".into(), group: "(default)".into() }
    }

    /// Whether it is absent after reads of these reports, each so many seconds after the last.
    fn is_absent_after(missing: &Missing, reads: &[(u64, &str)]) -> bool {
        let (mut absences, mut now) = (Absences::default(), Instant::now());
        for (seconds, report) in reads {
            now += Duration::from_secs(*seconds);
            let reports = vec![Report::parse(OLD), Report::parse(report)];
            absences.observe(Sighting { missing: [missing.clone()].into(), reports }, now);
        }
        absences.is_absent(missing)
    }

    #[test]
    fn only_what_no_live_worker_may_have_becomes_absent() {
        let lost = Missing::Type { handler: "ship".into(), record_type: "parcel.lost".into() };
        for (missing, report, is_absent) in [
            (&refund(), OLD, true),
            (&refund(), r#"{"handlers":{"refund":{"group":"(default)"}}}"#, false),
            (&refund(), r#"{"handlers":{"new":{"group":"(default)","aliases":["refund"]}}}"#, false),
            (&refund(), r#"{"handlers":{"refund":{}}}"#, true),
            (&refund(), r#"{"handlers":{"refund":{"group":"money"}}}"#, true),
            (&refund(), "", false),
            (&refund(), "unreadable", false),
            (&lost, OLD, true),
            (&lost, r#"{"handlers":{"ship":{"record_types":["parcel.*"]}}}"#, false),
        ] {
            assert_eq!(is_absent_after(missing, &[(10, report); 4]), is_absent, "{missing:?} {report}");
        }
    }

    #[test]
    fn only_the_time_that_was_observed_counts() {
        assert!(!is_absent_after(&refund(), &[(10, OLD); 3]));
        assert!(!is_absent_after(&refund(), &[(0, OLD), (3_600, OLD)]), "the database was unavailable");
        assert!(!is_absent_after(
            &refund(),
            &[(0, OLD), (10, OLD), (10, ""), (10, OLD), (10, OLD), (10, OLD)]
        ));
        assert!(!is_absent_after(&refund(), &[(10, OLD), (10, OLD), (10, OLD), (10, OLD), (0, "")]));
    }
}
