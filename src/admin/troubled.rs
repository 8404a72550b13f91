//! The workers that cannot deliver, and whether their peers can.

use std::{fmt, time::Duration};

use super::fleet::{Fleet, Member};
use crate::{
    handler::is_of_pattern,
    rules::ejection::decision::{Condition, Peer},
    store::Instance,
    telemetry::{
        Trouble, TroubleCause,
        report::{Activity, DeliveryReport, WINDOW},
    },
};

/// A worker that is in trouble, or has ejected itself and not delivered since.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TroubledWorker {
    /// Its row. While it is ejected, that is the row in which it left.
    pub instance: Instance,
    /// Its most urgent trouble, or the one for which it has ejected itself.
    pub trouble: Trouble,
    /// Whether it has ejected itself and not delivered since. It may have rejoined.
    pub ejected: bool,
    /// While it is out of the cluster, the rest of its backoff. At zero it waits for connections.
    pub rejoins_in: Option<Duration>,
    /// Its calls.
    pub activity: Activity,
    /// The other active workers.
    pub peers: usize,
    /// Those of them that are sound, and have delivered since the trouble began.
    pub delivering_peers: usize,
}

impl TroubledWorker {
    /// The sentence that `Display` writes, without the error.
    pub fn summary(&self) -> String {
        let state = match self.rejoins_in {
            Some(Duration::ZERO) => "has ejected itself, and rejoins once it can get connections".to_owned(),
            Some(rest) => format!("has ejected itself, and rejoins in {}s", rest.as_secs().max(1)),
            None if self.ejected => "has not delivered since its ejection".to_owned(),
            None => "is in trouble".to_owned(),
        };
        let peers = match (self.delivering_peers, self.peers) {
            (_, 0) => "no other worker is active".to_owned(),
            (0, _) => "no other worker is known to deliver".to_owned(),
            (delivering, all) => format!("other workers deliver ({delivering} of {all})"),
        };
        format!("worker {} {state}: {}; {peers}", self.instance.name.escape_debug(), self.trouble.summary())
    }
}

impl fmt::Display for TroubledWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let error = self.trouble.last_error.replace(char::is_control, " ");
        write!(f, "{}; last error: {error}", self.summary())
    }
}

impl Member {
    /// Whether it has ejected itself, still runs, and has not delivered since.
    fn is_ejected(&self) -> bool {
        let is_reporting = !self.report.stopped && self.report_age <= self.stale.min(WINDOW);
        let ejection = self.report.ejection.as_ref();
        ejection.is_some_and(|ejection| self.live || ejection.rejoins_in_ms.is_some() && is_reporting)
    }

    /// Its troubles, the most urgent first.
    pub(super) fn troubles(&self) -> impl Iterator<Item = Trouble> {
        let current = self.report.troubles.iter().filter(|_| self.live);
        let past = self.report.ejection.iter().filter(|_| self.is_ejected()).map(|of| &of.trouble);
        let all = Vec::from_iter(current.chain(past).filter_map(|of| of.trouble(self.report_age)));
        let (urgent, others): (Vec<_>, _) = all.into_iter().partition(|of| of.cause.stops_delivery());
        urgent.into_iter().chain(others)
    }

    /// The time since its last successful call began, if it is sound for this handler, or for any.
    fn sound_delivery(&self, handler: Option<&str>) -> Option<Duration> {
        let age = |deliveries: DeliveryReport| {
            let age = deliveries.last_age_ms.filter(|_| self.is_active() && deliveries.mostly_succeed)?;
            Some(Duration::from_millis(age).saturating_add(self.report_age))
        };
        match handler {
            Some(id) => age(self.report.handler(id)?.deliveries).filter(|_| !self.is_troubled(handler)),
            // The sum includes the handlers that are in trouble.
            None if self.troubles().any(|trouble| trouble.cause.stops_delivery()) => {
                self.report.handlers.keys().filter_map(|id| self.sound_delivery(Some(id))).min()
            }
            None => age(self.report.deliveries),
        }
    }

    /// Whether it cannot deliver for this handler, or for any.
    fn is_troubled(&self, handler: Option<&str>) -> bool {
        let mut failing = Vec::new();
        for trouble in self.troubles().filter(|trouble| trouble.cause.stops_delivery()) {
            let is_out = self.report.ejection.as_ref().is_some_and(|of| of.rejoins_in_ms.is_some());
            if is_out || trouble.cause != TroubleCause::Handler {
                return true;
            }
            failing.extend(trouble.handler);
        }
        let fails = |id: &str| {
            let has_alias = |own: &str| {
                self.report.handler(own).is_some_and(|own| own.aliases.iter().any(|alias| alias == id))
            };
            failing.iter().any(|own| own.as_str() == id || has_alias(own))
        };
        match handler {
            Some(id) => fails(id),
            None => !failing.is_empty() && self.report.handlers.keys().all(|id| fails(id)),
        }
    }

    /// `None` unless it is active or ejected. `now` is when its row was read, on the reader's clock.
    pub(crate) fn condition(&self, handler: Option<&str>, now: Duration) -> Option<Condition> {
        let condition = match self.sound_delivery(handler) {
            Some(age) => Condition::Sound(now.saturating_sub(age)),
            None if self.is_troubled(handler) => Condition::Troubled,
            None => Condition::Unknown,
        };
        (self.is_active() || self.is_ejected()).then_some(condition)
    }

    /// What it is to another worker that is in trouble with this handler, or with all.
    pub(crate) fn as_peer(&self, of: &Self, handler: Option<&str>, now: Duration) -> Option<Peer> {
        let takes = |id: &str, record_type: &str| {
            let patterns = self.report.handler(id).map_or(&[][..], |handler| &handler.record_types);
            patterns.iter().any(|pattern| is_of_pattern(record_type, pattern))
        };
        let mut handlers = of.report.handlers.iter();
        let takes_all = handlers.all(|(id, own)| own.record_types.iter().all(|name| takes(id, name)));
        let condition = self.condition(handler, now).filter(|_| self.instance.id != of.instance.id)?;
        Some(Peer { condition, lacks_handlers: self.is_active() && !takes_all })
    }
}

impl Fleet {
    pub(super) fn troubled(&self) -> Vec<TroubledWorker> {
        let troubled = |member: &Member| {
            let all = member.troubles().map(|trouble| self.troubled_worker(member, trouble));
            // A trouble that its peers do not share says most about this worker.
            all.min_by_key(|worker| (!worker.trouble.cause.stops_delivery(), worker.delivering_peers == 0))
        };
        self.members.iter().filter_map(troubled).collect()
    }

    pub(super) fn troubled_worker(&self, member: &Member, trouble: Trouble) -> TroubledWorker {
        let peers =
            self.members.iter().filter(|peer| peer.is_active() && peer.instance.id != member.instance.id);
        let deliveries = peers.clone().filter_map(|peer| peer.sound_delivery(trouble.handler.as_deref()));
        let rejoins_in_ms = member.report.ejection.as_ref().and_then(|ejection| ejection.rejoins_in_ms);
        TroubledWorker {
            instance: member.instance.clone(),
            ejected: member.is_ejected(),
            rejoins_in: rejoins_in_ms.map(|ms| Duration::from_millis(ms).saturating_sub(member.report_age)),
            activity: Activity::of(member.handlers()),
            peers: peers.count(),
            delivering_peers: deliveries.filter(|age| *age <= trouble.lasted).count(),
            trouble,
        }
    }
}
