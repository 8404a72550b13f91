//! The workers as another process sees them: which are alive, what they own and what they handle.

use std::{collections::BTreeSet, time::Duration};

use super::Admin;
use crate::{
    model::{instance::InstanceState, name::Name},
    partition::Partition,
    store::{Instance, Mode, PartitionOwner, Reported, Store, StoreError},
    telemetry::{
        Stall,
        report::{HandlerReport, Report, WINDOW},
    },
};

pub(super) struct Fleet {
    pub(super) mode: Mode,
    /// With the other members of their groups.
    pub(super) paused: BTreeSet<Name>,
    pub(super) members: Vec<Member>,
    owners: Vec<PartitionOwner>,
}

pub(crate) struct Member {
    pub(crate) instance: Instance,
    pub(super) live: bool,
    /// Its own stale timeout, if it has reported one.
    pub(super) stale: Duration,
    /// Empty if it is unreadable.
    pub(super) report: Report,
    pub(super) report_age: Duration,
}

impl Member {
    fn new(Reported { mut instance, report }: Reported, owners: &[PartitionOwner], stale: Duration) -> Self {
        let (json, report_age) = report.unwrap_or_default();
        let mut report = Report::parse(&json);
        instance.partitions = owners.iter().filter(|partition| partition.owner == Some(instance.id)).count();
        if report.stopped {
            instance.state = InstanceState::Stopped;
        }
        let stale = report.stale_after().unwrap_or(stale);
        let live = instance.state.is_live() && instance.last_beat <= stale;
        // A worker that delivers reports with each heartbeat, so an older rate is not its current one.
        if !live || report_age > stale {
            report.handlers.values_mut().for_each(|of| (of.per_second, of.errors_per_second) = (0.0, 0.0));
        }
        Self { instance, live, stale, report, report_age }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.live && self.instance.state == InstanceState::Active
    }

    pub(super) fn handlers(&self) -> impl Iterator<Item = (&HandlerReport, Duration)> {
        self.report.handlers.values().map(|handler| (handler, self.report_age))
    }
}

impl Fleet {
    /// The live workers that may deliver a record of this partition.
    pub(super) fn serving(&self, partition: Partition) -> impl Iterator<Item = &Member> {
        let owner = self.owners.iter().find(|of| of.partition == partition).and_then(|of| of.owner);
        let live = self.members.iter().filter(|member| member.live);
        live.filter(move |member| self.mode == Mode::Claimed || owner == Some(member.instance.id))
    }

    /// The open circuits and unavailable targets that live workers report.
    pub(super) fn outages(&self) -> Vec<Stall> {
        let live = self.members.iter().filter(|member| member.live);
        live.flat_map(|of| of.report.outages.iter().map(|outage| outage.stall(of.report_age))).collect()
    }

    /// Whether a live worker has a handler with this id or alias.
    pub(super) fn has_handler(&self, id: &str) -> bool {
        self.members.iter().any(|member| member.live && member.report.handler(id).is_some())
    }

    /// Whether workers run, and none has this id or alias. One that has not reported its handlers may have any.
    pub(super) fn lacks_handler(&self, id: &str) -> bool {
        let mut live = self.members.iter().filter(|member| member.live).peekable();
        live.peek().is_some()
            && live.all(|member| !member.report.handlers.is_empty())
            && !self.has_handler(id)
    }

    pub(super) fn is_served(&self, partition: Partition) -> bool {
        self.serving(partition).next().is_some()
    }

    /// The ids that a pause of this one stops on a live worker. Without workers, that is the id alone.
    fn paused_by(&self, id: &str) -> Vec<Name> {
        let mut live = self.members.iter().filter(|member| member.live).peekable();
        match live.peek() {
            Some(_) => live.flat_map(|member| member.report.paused_by(id)).map(Name::from).collect(),
            None => vec![id.into()],
        }
    }

    /// The ids that share lanes with this one on a live worker, itself included.
    fn group(&self, id: &str) -> Vec<Name> {
        [self.paused_by(id), vec![id.into()]].concat()
    }
}

/// The members of the cluster and the workers that have reported lately, without their partitions.
pub(crate) async fn members(store: &dyn Store, stale: Duration) -> Result<Vec<Member>, StoreError> {
    Ok(store.reports(WINDOW).await?.into_iter().map(|row| Member::new(row, &[], stale)).collect())
}

impl Admin {
    /// Pauses a handler and the rest of its named group on all workers, usually within two poll intervals, or four if a
    /// worker's memory is full. Calls in flight finish. A member of the default group blocks only the keys that have one
    /// of its records.
    /// Events are still scheduled, and the pause survives restarts. Returns false if no such handler is
    /// published, and no live worker has it.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert!(admin.pause_handler("mailer").await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn pause_handler(&self, handler: &str) -> Result<bool, StoreError> {
        let fleet = self.fleet().await?;
        let group = fleet.group(handler);
        let is_known = fleet.has_handler(handler)
            || self.store.routes().await?.iter().any(|route| group.contains(&route.handler.as_str().into()));
        if is_known {
            self.store.set_paused(&[handler.into()], true).await?;
        }
        Ok(is_known)
    }

    /// Resumes a handler and the rest of its named group. Returns false if it was not paused.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert!(!admin.resume_handler("mailer").await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn resume_handler(&self, handler: &str) -> Result<bool, StoreError> {
        self.store.set_paused(&self.fleet().await?.group(handler), false).await
    }

    pub(super) async fn fleet(&self) -> Result<Fleet, StoreError> {
        let (mode, paused) = self.store.switches().await?;
        // Owners are read first, so that each of them is among the instances.
        let owners = self.store.partitions().await?;
        let reports = self.store.reports(WINDOW).await?.into_iter();
        let mut members = Vec::from_iter(reports.map(|row| Member::new(row, &owners, self.stale_after)));
        members.sort_unstable_by_key(|member| member.instance.id);
        let fleet = Fleet { mode, paused, members, owners };
        Ok(Fleet { paused: fleet.paused.iter().flat_map(|id| fleet.paused_by(id)).collect(), ..fleet })
    }
}
