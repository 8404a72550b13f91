//! The state of an outbox at a glance.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    Admin,
    fleet::{Fleet, Member},
    troubled::TroubledWorker,
    unhandled::{self, Unhandled},
};
use crate::{
    handler::Route,
    model::{instance::InstanceId, name::Name},
    partition::Partition,
    store::{Instance, Mode, StoreError},
    telemetry::{
        alarms::{Alarm, AlarmKind},
        backlog::{Backlog, Census, Count},
        report::Activity,
        stalls::Stall,
    },
};

/// The result of [`Admin::overview`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Overview {
    /// The mode of the tables.
    pub mode: Mode,
    /// The records of all handlers.
    pub backlog: Backlog,
    /// The rows of the dead letter table.
    pub dead_letters: Count,
    /// The lanes behind a failed, unroutable or undecodable record.
    pub blocked_keys: Count,
    /// The exceeded thresholds, by the settings of this process.
    pub alarms: Vec<Alarm>,
    /// The handlers whose records are not getting through, by id. Paused handlers are left out.
    pub stalls: Vec<Stall>,
    /// The handlers that are published, are paused or have records, by id.
    pub handlers: Vec<HandlerStatus>,
    /// The handlers and types that no live worker takes. Empty without workers, or while one has not reported its handlers.
    pub unhandled: Vec<Unhandled>,
    /// Up to 1,000 workers that have neither left nor been evicted, the oldest first.
    pub workers: Vec<Worker>,
    /// The workers that are in trouble, or have ejected themselves and not delivered since.
    pub troubled: Vec<TroubledWorker>,
    /// All partitions in order.
    pub partitions: Vec<PartitionStatus>,
    /// The calls of all handlers on all workers.
    pub activity: Activity,
}

/// A process that delivers, in either mode.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Worker {
    /// Its row.
    pub instance: Instance,
    /// Whether its last heartbeat is within its own `cluster.stale_instance_timeout`.
    pub live: bool,
    /// Its `cluster.rebalance_interval`.
    pub rebalance_interval: Duration,
    /// Its `schedule.route_refresh`.
    pub route_refresh: Duration,
    /// Its handler ids and their aliases. Empty until it has reported them.
    pub handlers: Vec<Name>,
    /// The types and patterns that it takes for each of those.
    pub record_types: BTreeMap<Name, Vec<String>>,
    /// Its calls.
    pub activity: Activity,
}

/// The owner and the lag of a partition.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PartitionStatus {
    /// The partition.
    pub partition: Partition,
    /// The live worker that owns it. Always `None` in claimed mode.
    pub owner: Option<InstanceId>,
    /// The age of its first pending record.
    pub lag: Option<Duration>,
}

/// A handler across all workers.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HandlerStatus {
    /// The id that its records store.
    pub id: Name,
    /// The types that it is published for. Empty if it is retired.
    pub record_types: Vec<String>,
    /// The group whose members share one order per key, as a live worker reports it: a name, or
    /// [`DEFAULT_GROUP`](crate::handler::DEFAULT_GROUP).
    pub group: Option<String>,
    /// Whether it or another member of its named group is paused.
    pub paused: bool,
    /// Its records.
    pub backlog: Backlog,
    /// Its calls.
    pub activity: Activity,
}

impl Admin {
    /// Reads the backlog, alarms, handlers, workers and partitions in about a dozen statements. Counts stop at 10,000
    /// or above the highest threshold. If delayed records reach that limit, up to a million of them are searched for retries.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let overview = admin.overview().await?;
    /// assert_eq!(overview.alarms[0].to_string(), "failed records and dead letters: 1 (threshold 0)");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn overview(&self) -> Result<Overview, StoreError> {
        let fleet = self.fleet().await?;
        let routes = self.store.routes().await?;
        let overdue_schedules = self.overdue_schedules(&fleet.members).await?;
        let census = Census { overdue_schedules, ..self.store.census(self.monitoring.cap()).await? };
        let backlog = census.total;
        let paused = Vec::from_iter(fleet.paused.iter().cloned());
        let blocked =
            if census.oldest_unroutable.is_some() { self.store.unroutable().await? } else { Vec::new() };
        let unhandled = unhandled::find(&fleet.members, &routes, &blocked, &census);
        let missing = unhandled::stalls(&unhandled);
        let assessment = self.monitoring.assess(&census, [fleet.outages(), missing].concat(), &paused);
        let mut alarms = assessment.alarms();
        let has_workers = fleet.members.iter().any(|member| member.live);
        if backlog.oldest_ready.is_some() && !has_workers {
            alarms
                .insert(0, Alarm { kind: AlarmKind::NoWorkers, value: backlog.pending.value, threshold: 0 });
        }
        let troubled = fleet.troubled();
        let ejected = troubled.iter().filter(|worker| worker.ejected).count();
        alarms.extend((ejected > 0).then(|| Alarm::ejected(ejected)));
        let workers =
            fleet.members.iter().filter(|member| member.instance.state.is_live()).map(|member| Worker {
                instance: member.instance.clone(),
                live: member.live,
                rebalance_interval: Duration::from_millis(member.report.rebalance_interval_ms),
                route_refresh: Duration::from_millis(member.report.route_refresh_ms),
                handlers: member.report.stored_ids().map(|(id, _)| id.into()).collect(),
                record_types: BTreeMap::from_iter(
                    member.report.stored_ids().map(|(id, of)| (id.into(), of.record_types.clone())),
                ),
                activity: Activity::of(member.handlers()),
            });
        let partitions = Partition::all().map(|partition| {
            let owner = fleet.serving(partition).next().filter(|_| fleet.mode == Mode::Partitioned);
            let lag = census.lags.get(&partition).copied();
            PartitionStatus { partition, owner: owner.map(|owner| owner.instance.id), lag }
        });
        Ok(Overview {
            mode: fleet.mode,
            backlog,
            dead_letters: census.dead_letters,
            blocked_keys: census.blocked_keys,
            alarms,
            stalls: assessment.stalls,
            handlers: handlers(&routes, &census, &fleet),
            unhandled,
            workers: workers.collect(),
            troubled,
            partitions: partitions.collect(),
            activity: Activity::of(fleet.members.iter().flat_map(Member::handlers)),
        })
    }
}

fn handlers(routes: &[Route], census: &Census, fleet: &Fleet) -> Vec<HandlerStatus> {
    let mut ids: BTreeSet<Name> = routes.iter().map(|route| route.handler.as_str().into()).collect();
    ids.extend(census.handlers.keys().chain(&fleet.paused).cloned());
    let status = |id: Name| {
        let routes = routes.iter().filter(|route| route.handler == id.as_str());
        let reports =
            fleet.members.iter().filter_map(|member| Some((member.report.handler(&id)?, member.report_age)));
        // During a rollout, the newest worker shows the order that is to come.
        let newest = fleet.members.iter().rev().filter(|of| of.live).find_map(|of| of.report.handler(&id));
        HandlerStatus {
            group: newest.and_then(|report| report.group.clone()),
            record_types: routes.map(|route| route.record_type.clone()).collect(),
            paused: fleet.paused.contains(&id),
            backlog: census.of_handler(&id),
            activity: Activity::of(reports),
            id,
        }
    };
    ids.into_iter().map(status).collect()
}
