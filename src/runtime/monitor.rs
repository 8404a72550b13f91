//! The monitoring of one session: it follows pauses, reports its handlers and samples the backlog.

use std::{collections::BTreeSet, pin::pin, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{parts::WorkerParts, reconnect::ReconnectBackoff};
use crate::{
    admin::{
        fleet::members,
        unhandled::{Unserved, strangers, unserved},
    },
    config::Config,
    delivery::refresh::{failing, requests},
    handler::DEFAULT_GROUP,
    model::{
        instance::{InstanceId, default_name},
        name::Name,
    },
    partition::Partition,
    state::{context::InstanceContext, ejection::last::Ejection},
    store::{Mode, NewInstance, Store, StoreError},
    telemetry::{
        Signal, Trouble, TroubleCause,
        alarms::Assessment,
        backlog::Census,
        export::Gauges,
        meter::Meter,
        report::{HandlerReport, OutageReport, PauseReport, RateReport, Report, TroubleReport, WINDOW},
    },
};

/// A sample delays fetches, so the next one waits this many times its duration, up to the longest pause.
const PAUSE_PER_SAMPLE: u32 = 50;
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// How often the records that wait for their targets are looked up in the table, and a refused login is tried again.
const REVIEW_INTERVAL: Duration = Duration::from_secs(15);
/// Each trouble carries an error, and a worker may have a thousand handlers.
const REPORTED_TROUBLES: usize = 8;
/// A call that fails once and then succeeds is not reported.
const SHORTEST_TROUBLE: Duration = Duration::from_secs(1);
/// How long a shutdown waits for the report in flight, and then for the last one.
const LAST_REPORT: Duration = Duration::from_secs(1);

/// The settings that other processes need in order to judge this worker, or to wait for it.
pub(super) fn report_of_settings(parts: &WorkerParts) -> Report {
    let (config, cluster) = (&parts.config, &parts.config.cluster);
    let stale_after = match config.mode {
        Mode::Partitioned => cluster.stale_instance_timeout,
        // This mode accepts a stale timeout that is shorter than the heartbeat.
        Mode::Claimed => cluster.stale_instance_timeout.max(report_interval(config) * 3),
    };
    Report {
        stale_after_ms: stale_after.as_millis() as u64,
        handover_within_ms: (cluster.handover_notice() + cluster.handover_timeout).as_millis() as u64,
        rebalance_interval_ms: cluster.rebalance_interval.as_millis() as u64,
        route_refresh_ms: config.schedule.route_refresh.as_millis() as u64,
        poll_interval_ms: config.delivery.poll_interval.as_millis() as u64,
        schedules: parts.ticker.names().map(str::to_owned).collect(),
        retention: Some(config.retention.report()),
        max_crashes: config.delivery.max_crashes,
        last_try_after_ms: parts.longest_hold().as_millis() as u64,
        ejection: parts.ejected.borrow().as_ref().map(Ejection::report),
        ..Report::default()
    }
}

pub(super) fn report_interval(config: &Config) -> Duration {
    match config.mode {
        Mode::Partitioned => config.cluster.heartbeat_interval,
        // Readers find such a worker only by a report within the window.
        Mode::Claimed => config.cluster.heartbeat_interval.min(WINDOW / 3),
    }
}

/// Lets a loop of reports reach its next pause, where `ended` stops it. The database would finish a write that is
/// dropped in flight, perhaps after the last report, and the worker would then seem to run on.
pub(super) async fn stop_reporting(reporting: impl Future, ended: &CancellationToken) {
    ended.cancel();
    let _ = timeout(LAST_REPORT, reporting).await;
}

pub(super) struct Monitor<'a> {
    session: Session<'a>,
    me: NewInstance,
    report: Report,
    counted_at: Instant,
}

#[derive(Clone, Copy)]
struct Session<'a> {
    parts: &'a WorkerParts,
    store: &'a dyn Store,
    context: &'a InstanceContext,
}

impl<'a> Monitor<'a> {
    /// Puts the meters and the pauses into the context, so it must precede delivery.
    pub(super) fn new(
        parts: &'a WorkerParts,
        store: &'a dyn Store,
        context: &'a InstanceContext,
        id: InstanceId,
        paused: &BTreeSet<Name>,
    ) -> Self {
        let (registry, config) = (&parts.registry, &parts.config);
        let mut entries = Vec::from_iter(registry.entries());
        entries.sort_unstable_by_key(|entry| entry.number);
        let meters = entries.iter().map(|entry| Meter::new(&config.label(), &entry.id).into());
        context.status().set_meters(meters.collect());
        context.troubles().set_handlers(entries.iter().map(|entry| entry.id.as_str().into()));

        let mut report =
            Report { groups_unknown: registry.groups.has_unknown(), ..report_of_settings(parts) };
        for entry in entries {
            let group = entry.group().map(str::to_owned);
            let lane = if entry.group() == Some(DEFAULT_GROUP) { &entry.id } else { entry.lane.as_str() };
            let (lane, aliases) = (lane.to_owned(), entry.aliases.clone());
            let shared = entry.shared_rate.clone().map(|(name, limit)| RateReport::of(Some(name), limit));
            let rates = shared.into_iter().chain(entry.rate.map(|rate| RateReport::of(None, rate))).collect();
            let handler = HandlerReport { lane, group, aliases, rates, ..HandlerReport::default() };
            report.handlers.insert(entry.id.clone(), handler);
        }
        for route in registry.routes() {
            report.handlers.entry(route.handler).or_default().record_types.push(route.record_type);
        }
        let name = config.cluster.instance_name.clone().unwrap_or_else(default_name);
        let me = NewInstance { id, name, version: env!("CARGO_PKG_VERSION").to_owned(), fence_rows: 0 };
        let session = Session { parts, store, context };
        session.apply_pauses(&report, paused);
        Self { session, me, report, counted_at: Instant::now() }
    }

    /// Runs until `work` ends. If `may_wait` allows it, the report in flight is then finished.
    pub(super) async fn run_beside<T>(
        &mut self,
        work: impl Future<Output = T> + Unpin,
        may_wait: impl FnOnce(&T) -> bool,
    ) -> T {
        let (session, handlers) = (self.session, self.report.clone());
        let (applied, ended) = (watch::Sender::default(), CancellationToken::new());
        let mut reporting = pin!(self.keep_reporting(applied.subscribe(), &ended));
        let monitoring = async {
            tokio::join!(
                session.follow_pauses(&handlers, &applied),
                session.keep_sampling(&handlers),
                session.keep_reviewing(),
                &mut reporting
            );
            std::future::pending().await
        };
        let result = tokio::select! {
            result = work => result,
            never = monitoring => never,
        };
        if may_wait(&result) {
            stop_reporting(reporting, &ended).await;
        }
        result
    }

    /// Reports the last calls after a graceful shutdown, or the end of an ejection.
    pub(super) async fn finish(mut self, store: &dyn Store) {
        self.report.stopped = true;
        if self.count() {
            let _ = timeout(LAST_REPORT, self.write(store)).await;
        }
    }

    /// Writes one report, after the session has ended.
    pub(super) async fn report_to(&mut self, store: &dyn Store) {
        self.count();
        self.write(store).await;
    }

    async fn keep_reporting(&mut self, applied: watch::Receiver<PauseReport>, ended: &CancellationToken) {
        let interval = report_interval(&self.session.parts.config);
        let (mut outdated, mut backoff) = (true, ReconnectBackoff::default());
        loop {
            outdated = outdated && !self.write(self.session.store).await;
            // In claimed mode, a worker without a current report is taken for dead.
            let pause = if outdated { backoff.next().min(interval) } else { interval };
            if timeout(pause, ended.cancelled()).await.is_ok() {
                return;
            }
            let paused = applied.borrow().clone();
            outdated |= self.count() || paused != self.report.paused;
            self.report.paused = paused;
        }
    }

    /// Moves the meters into the report. Returns whether it must be written.
    fn count(&mut self) -> bool {
        let Session { parts, context, .. } = self.session;
        let elapsed = std::mem::replace(&mut self.counted_at, Instant::now()).elapsed();
        let (meters, mut outdated) = (context.status().meters(), parts.config.mode == Mode::Claimed);
        let (troubles, now) = (context.troubles(), context.clock().now());
        self.report.deliveries = troubles.deliveries(None, now);
        for entry in parts.registry.entries() {
            if let Some((report, meter)) =
                self.report.handlers.get_mut(&entry.id).zip(meters.get(entry.number))
            {
                outdated |= report.advance(elapsed, meter.take());
                report.deliveries = troubles.deliveries(Some(entry.number), now);
            }
        }
        outdated |= self.report.has_problems();
        self.report.outages = context.outage_stalls(now).into_iter().map(OutageReport::of).collect();
        self.report.troubles = self.session.troubles(now).into_iter().map(TroubleReport::of).collect();
        self.report.ejection = parts.ejected.borrow().as_ref().map(Ejection::report);
        outdated |=
            std::mem::replace(&mut self.report.absent, context.status().absent()) != self.report.absent;
        outdated || self.report.has_problems()
    }

    async fn write(&self, store: &dyn Store) -> bool {
        let parts = self.session.parts;
        let Ok(json) = serde_json::to_string(&self.report) else { return false };
        store
            .write_report(&self.me, parts.config.mode, json)
            .await
            .inspect_err(|error| parts.report(error))
            .is_ok()
    }
}

impl Session<'_> {
    /// The troubles that are worth a report.
    fn troubles(self, now: Duration) -> Vec<Trouble> {
        let own = self.context.current_troubles(now);
        let login = self.store.refused_login();
        let login = login.map(|(lasted, error)| Trouble::new(TroubleCause::Login, None, lasted, error));
        let locks = self.context.row_locks().trouble(now);
        let all = own.iter().take(REPORTED_TROUBLES).map(|trouble| trouble.at(now)).chain(locks).chain(login);
        all.filter(|trouble| trouble.lasted >= SHORTEST_TROUBLE).collect()
    }

    /// Polls show when the pauses and requests may have changed. Without polls, as in claimed mode, they are read regularly.
    async fn follow_pauses(self, report: &Report, applied: &watch::Sender<PauseReport>) {
        let Self { parts, context, .. } = self;
        let mut changes = context.changes();
        let mut outdated = *changes.borrow_and_update() != 0;
        loop {
            if outdated {
                match self.read_pauses(report).await {
                    Ok(paused) => {
                        outdated = false;
                        applied.send_replace(paused);
                    }
                    Err(error) => parts.report(&error),
                }
            }
            let since = context.clock().now();
            let changed = timeout(parts.config.delivery.poll_interval * 2, changes.changed()).await.is_ok();
            outdated |= changed || !context.has_polled_since(since);
        }
    }

    async fn read_pauses(self, report: &Report) -> Result<PauseReport, StoreError> {
        let Self { store, context, .. } = self;
        requests::follow(store, context).await?;
        let (_, paused) = store.switches().await?;
        self.apply_pauses(report, &paused);
        let ids = Vec::from_iter(context.pauses().paused().iter().map(Name::to_string));
        // The count may be newer than the pauses. That is safe, because they hold until a read that is newer still.
        let changes = if ids.is_empty() { 0 } else { store.changes().await? };
        Ok(PauseReport { ids, changes })
    }

    /// Decides by the report, as [`Admin`](crate::admin::Admin) does for this worker.
    fn apply_pauses(self, report: &Report, named: &BTreeSet<Name>) {
        let Self { parts, context, .. } = self;
        let handlers = BTreeSet::from_iter(named.iter().flat_map(|id| report.paused_by(id)).map(Name::from));
        let handlers = Vec::from_iter(handlers);
        if handlers != context.pauses().paused() {
            context.pauses().set(handlers.clone(), context.clock().now());
            parts.wake.notify();
        }
        if parts.paused.send_replace(handlers.clone()) != handlers {
            parts.observers.emit(Signal::PausesChanged { handlers });
        }
    }

    async fn keep_reviewing(self) {
        loop {
            sleep(REVIEW_INTERVAL).await;
            // Only a new connection shows that the login works again. The store records the result.
            if self.store.refused_login().is_some() {
                drop(self.store.check_login().await);
            }
            match failing::review(self.store, self.context).await {
                Ok(signals) => signals.into_iter().for_each(|signal| self.parts.observers.emit(signal)),
                Err(error) => self.parts.report(&error),
            }
        }
    }

    /// Such workers share the partitions, so each blocks the keys of the other.
    async fn warn_of_strangers(self, own: &Report) {
        match members(self.store, self.parts.config.cluster.stale_instance_timeout).await {
            Ok(members) => {
                strangers(&members, own).into_iter().for_each(|it| tracing::warn!(target: "keylane", "{it}"))
            }
            Err(error) => self.parts.report(&error),
        }
    }

    async fn keep_sampling(self, own: &Report) {
        self.warn_of_strangers(own).await;
        let config = &self.parts.config.monitoring;
        let mut gauges = Gauges::new(self.parts.config.label());
        let (mut took, mut warned) = (Duration::ZERO, BTreeSet::new());
        loop {
            sleep((took * PAUSE_PER_SAMPLE).min(LONGEST_PAUSE).max(config.sample_interval)).await;
            let began = Instant::now();
            match self.sample(own, &mut warned).await {
                Ok((census, assessment)) => {
                    self.export(&census, &assessment, &mut gauges);
                    self.report_stalls(&assessment);
                    self.raise_alarms(&assessment);
                }
                Err(error) => self.parts.report(&error),
            }
            gauges.finish();
            took = began.elapsed();
        }
    }

    /// `warned` are the handlers and types whose slow rollout has been logged.
    async fn sample(
        self,
        own: &Report,
        warned: &mut BTreeSet<(Name, String)>,
    ) -> Result<(Census, Assessment), StoreError> {
        let Self { parts, store, context } = self;
        let config = &parts.config;
        let census = Census {
            overdue_schedules: parts.ticker.failing(),
            ..store.census(config.monitoring.cap()).await?
        };
        let Unserved { stalls: mut reported, rollouts } =
            unserved(store, &census, (own, config.cluster.stale_instance_timeout)).await?;
        for (_, advice) in rollouts.iter().filter(|(of, _)| !warned.contains(of)) {
            tracing::warn!(target: "keylane", "records have waited for a minute, because only some workers have {advice}");
        }
        *warned = rollouts.into_keys().collect();
        reported.extend(context.outage_stalls(context.clock().now()));
        let assessment = config.monitoring.assess(&census, reported, &context.pauses().paused());
        Ok((census, assessment))
    }

    fn report_stalls(self, Assessment { stalls, .. }: &Assessment) {
        let before = self.context.status().replace_stalls(stalls.clone());
        for stall in stalls {
            if !before.iter().any(|known| stall.continues(known)) {
                self.parts.observers.emit(Signal::HandlerStalled { stall: stall.clone() });
            }
        }
        for known in
            before.into_iter().filter(|known| stalls.iter().all(|stall| stall.handler != known.handler))
        {
            self.parts.observers.emit(Signal::StallEnded { handler: known.handler });
        }
    }

    fn raise_alarms(self, assessment: &Assessment) {
        let Self { parts, context, .. } = self;
        let now = assessment.alarms();
        let before = context.status().alarms();
        context.status().set_alarms(now.clone());
        for alarm in now.iter().filter(|alarm| before.iter().all(|known| known.kind != alarm.kind)) {
            parts.observers.emit(Signal::AlarmRaised { alarm: *alarm });
        }
        for known in before.iter().filter(|known| now.iter().all(|alarm| known.kind != alarm.kind)) {
            parts.observers.emit(Signal::AlarmCleared { kind: known.kind });
        }
    }

    fn export(self, census: &Census, assessment: &Assessment, gauges: &mut Gauges) {
        let Self { parts, context, .. } = self;
        gauges.backlog(census, assessment);
        let paused = context.pauses().paused();
        for id in parts.registry.entries().map(|entry| Name::from(entry.id.as_str())) {
            gauges.handler(&id, paused.contains(&id), census, assessment);
        }
        if parts.config.mode == Mode::Partitioned {
            let owned = Partition::all().filter(|partition| context.ownership().is_open(*partition));
            gauges.partitions(census, owned.collect(), context.status().unowned());
        }
    }
}
