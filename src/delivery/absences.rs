//! Finds out which [missing](crate::rules::missing) handlers and types are absent.
//!
//! A fetch reads the reports after the records that need them, so a worker that had joined before a record was scheduled always
//! counts for that record.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    handler::{Registry, Route, is_of_pattern, is_valid_name},
    model::{instance::InstanceState, name::Name, record::Addressee},
    rules::missing::{ABSENT_AFTER, Evidence, LONGEST_GAP, unreported_for},
    store::{Reported, Store, StoreError},
    telemetry::report::{Absent, Report},
};

/// Workers are read for this long after their last heartbeat: a crashed one counts as live for part of it.
const RECENT: Duration = ABSENT_AFTER.saturating_mul(3);
/// The most absences in a report.
const REPORTED: usize = 100;
/// Peers rely on the absences in this worker's report, so those are confirmed even if it meets no such record.
const CONFIRM_EVERY: Duration = Duration::from_secs(10);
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

    fn as_absent(&self) -> Absent {
        match self {
            Self::Member { handler, .. } => Absent { handler: handler.to_string(), record_type: None },
            Self::Type { handler, record_type } => {
                Absent { handler: handler.to_string(), record_type: Some(record_type.to_string()) }
            }
        }
    }
}

/// A worker that is live, or has been lately.
struct Peer {
    report: Report,
    last_beat: Duration,
    /// `None` if it is live.
    gone_for: Option<Duration>,
}

impl Peer {
    fn of(row: &Reported) -> Self {
        let report = Report::parse(row.report.as_ref().map_or("", |(json, _)| json));
        let last_beat = row.instance.last_beat;
        let gone_for = (!row.is_live(&report)).then(|| match row.instance.state {
            InstanceState::Stopped => last_beat,
            InstanceState::Dead => last_beat.saturating_sub(report.stale_after().unwrap_or(ABSENT_AFTER)),
            // Nobody has evicted it, so it may only have shared an outage of the database.
            _ => Duration::ZERO,
        });
        Self { report, last_beat, gone_for }
    }
}

/// What a fetch has found missing, and what it has read afterward.
pub(super) struct Sighting {
    missing: BTreeSet<Missing>,
    peers: Vec<Peer>,
    publications: Vec<(Route, Duration)>,
}

impl Sighting {
    pub(super) async fn read(store: &dyn Store, missing: BTreeSet<Missing>) -> Result<Self, StoreError> {
        let peers = store.reports(RECENT).await?.iter().map(Peer::of).collect();
        Ok(Self { missing, peers, publications: store.publications(ABSENT_AFTER).await? })
    }

    fn evidence(&self, missing: &Missing) -> Evidence {
        let own = missing.as_absent();
        let had_it = || self.peers.iter().filter(|peer| missing.may_be_in(&peer.report));
        let has_handler =
            |peer: &Peer| peer.gone_for.is_none() && peer.report.handler(&own.handler).is_some();
        let published = self.publications.iter().filter(|(route, _)| {
            let is_of_type = |name: &String| is_of_pattern(name, &route.record_type);
            route.handler == own.handler && own.record_type.as_ref().is_none_or(is_of_type)
        });
        let has_found = |peer: &Peer| peer.gone_for < Some(ABSENT_AFTER) && peer.report.absent.contains(&own);
        Evidence {
            is_reported: had_it().any(|peer| peer.gone_for.is_none()),
            is_outside_group: own.record_type.is_none() && self.peers.iter().any(has_handler),
            is_established: self.peers.iter().any(has_found),
            last_seen: had_it().map(|peer| peer.last_beat).chain(published.map(|(_, age)| *age)).min(),
            gone_for: had_it().filter_map(|peer| peer.gone_for).min(),
        }
    }
}

#[derive(Default)]
pub(super) struct Absences {
    /// For how long each has been in no report. `None` if it was in one at the last read.
    unreported: BTreeMap<Missing, Option<Duration>>,
    read_at: Option<Instant>,
    /// The first and the last of the fetches that have followed each other without a gap.
    watched: Option<(Instant, Instant)>,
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

    pub(super) fn absent(&self) -> Vec<Absent> {
        self.unreported
            .keys()
            .filter(|it| self.is_absent(it))
            .map(Missing::as_absent)
            .take(REPORTED)
            .collect()
    }

    /// Whether the next fetch reads the reports even if it meets nothing that is missing.
    pub(super) fn wants_reports(&self, now: Instant) -> bool {
        let is_in_doubt = self.unreported.keys().any(|missing| !self.is_absent(missing));
        self.read_at.is_some_and(|at| now >= at + if is_in_doubt { READ_EVERY } else { CONFIRM_EVERY })
    }

    /// A fetch has succeeded. Returns what has become absent, or has ceased to be.
    pub(super) fn observe(&mut self, sighting: Option<Sighting>, now: Instant) -> Vec<Missing> {
        let since =
            self.watched.filter(|(_, last)| now - *last <= LONGEST_GAP).map_or(now, |(first, _)| first);
        self.watched = Some((since, now));
        let Some(sighting) = sighting else { return Vec::new() };
        let gap = self.read_at.replace(now).map_or(Duration::ZERO, |before| (now - before).min(LONGEST_GAP));
        for missing in &sighting.missing {
            self.unreported.entry(missing.clone()).or_default();
        }
        let mut changed = Vec::new();
        for (missing, time) in &mut self.unreported {
            let was_absent = *time >= Some(ABSENT_AFTER);
            let observed = time.map_or(Duration::ZERO, |time| time.saturating_add(gap));
            *time = unreported_for(observed, now - since, sighting.evidence(missing));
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
            let live =
                |report| Peer { report: Report::parse(report), last_beat: Duration::ZERO, gone_for: None };
            let (missing, peers) = ([missing.clone()].into(), vec![live(OLD), live(report)]);
            absences.observe(Some(Sighting { missing, peers, publications: Vec::new() }), now);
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
        let restarted = [(0, OLD), (10, OLD), (10, ""), (10, OLD)];
        assert!(
            is_absent_after(&refund(), &restarted),
            "a worker that was starting has turned out to lack it"
        );
        assert!(!is_absent_after(&refund(), &[(10, OLD), (10, OLD), (10, OLD), (10, OLD), (0, "")]));
    }
}
