//! The runtime of claimed mode: starts a claimer and the purges, and stops them. There is no cluster: no
//! membership, no heartbeat, no partitions to share.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tokio::time::Instant;

use crate::{
    database::Database,
    delivery::{Claimer, ClaimerSetup},
    model::{
        instance::{Generation, InstanceId},
        name::Name,
    },
    partition::Partition,
    rules::fetch::horizon::Server,
    runtime::{
        audit::keep_auditing,
        monitor::Monitor,
        parts::{Parts, WorkerParts},
        readiness::{StartError, pauses_of_session, prepare, reserve_label},
        reconnect::ReconnectBackoff,
        running::{Finished, Running, ShutdownReport},
    },
    state::{context::InstanceContext, wake::notifications::listen},
    store::{FenceRow, Store},
    support::clock::Clock,
    telemetry::{Signal, TroubleCause, report::WINDOW},
};

/// The generation of all partitions: no other instance owns one. No stored claim has it, so a request to release a
/// partition that remains from the other mode matches nothing.
const GENERATION: Generation = Generation(i64::MAX);

const POOL_CHECK_PAUSE: Duration = Duration::from_millis(200);

/// Checks the schema, publishes the handlers, and returns with the workers running.
pub(crate) async fn start<DB: Database>(inner: &Arc<Parts<DB>>) -> Result<Running, StartError> {
    prepare(inner).await?;
    let (mut parts, controls) = inner.for_workers();
    let label = reserve_label(&mut parts);
    let run = async move {
        let _label = label;
        Worker(parts).run().await
    };
    Ok(Running::spawn(run, controls, inner.observers.clone()))
}

struct Worker(WorkerParts);

impl Worker {
    /// Runs one session after another. A session ends when another server answers, because all that
    /// this process knows is of the server before.
    async fn run(mut self) -> Finished {
        let report = loop {
            if let Some(report) = self.session().await {
                break report;
            }
            // The claims of the session before do not count any more.
            self.0.announce.send_replace(InstanceId::generate());
        };
        self.0.close_all().await;
        Finished::Shutdown { report }
    }

    /// Returns the report of a shutdown, or `None` if another session is to follow.
    async fn session(&mut self) -> Option<ShutdownReport> {
        let Some((server, paused)) = self.find_server().await else {
            return Some(ShutdownReport { graceful: true, cancelled: 0 });
        };
        let (me, store) =
            (FenceRow::of_settler(*self.0.announce.borrow(), server), self.0.store.bound_to(server));
        let context = InstanceContext::new(if store.own_thread() { Clock::Boot } else { Clock::pausable() });
        let all: Vec<_> = Partition::all().map(|partition| (partition, GENERATION)).collect();
        context.ownership().grant(&all);
        let mut monitor = Monitor::new(&self.0, &*store, &context, me.instance, &paused);
        self.0.registry.joined(server);
        let mut claimer = Claimer::new(ClaimerSetup {
            store: Arc::clone(&store),
            registry: Arc::clone(&self.0.registry),
            config: self.0.config.delivery.clone(),
            context: context.clone(),
            wake: self.0.wake.clone(),
            observers: self.0.observers.clone(),
            me,
            stopped: self.0.stopped.clone(),
            call_timeout: self.0.config.database.call_timeout,
            last_try_after: self.0.longest_hold(),
        });
        self.0.owned.send_replace(Some(context.clone()));
        let work = Box::pin(async {
            tokio::select! {
                all_done = claimer.run(self.0.overtime()) => {
                    all_done.then(|| ShutdownReport { graceful: !claimer.has_cancelled(), cancelled: 0 })
                }
                () = store.server_changed() => {
                    self.0.observers.emit(Signal::ServerChanged { instance: me.instance });
                    None
                }
                () = self.out_of_time() => Some(ShutdownReport { graceful: false, cancelled: 0 }),
                () = self.housekeeping(&*store) => None,
                () = self.0.ticker.run(&self.0, &*store) => None,
                () = self.keep_checking_pool(&context) => None,
                () = keep_auditing(&self.0, &*store, &context) => None,
                _ = listen(self.0.notifier_of(&*store), &self.0.wake, &context, &self.0.observers) => None,
            }
        });
        let is_graceful = |ended: &Option<ShutdownReport>| ended.is_some_and(|report| report.graceful);
        let ended = monitor.run_beside(work, is_graceful).await;
        self.0.owned.send_replace(None);
        let cancelled = claimer.held();
        // Dropping the claimer cancels its handlers. Records that it has not released come again after the lease.
        drop(claimer);
        context.end_alarms(&self.0.observers);
        if is_graceful(&ended) {
            monitor.finish(&*store).await;
        }
        store.close_idle(Duration::ZERO).await;
        let report = ended.or_else(|| {
            self.0.stopped.borrow().then_some(ShutdownReport { graceful: false, cancelled: 0 })
        })?;
        if report.graceful {
            return Some(report);
        }
        self.0.observers.emit(Signal::ShutdownForced { records: cancelled });
        Some(ShutdownReport { graceful: false, cancelled })
    }

    /// Returns when a shutdown has also run out of time to release the claims of cancelled calls.
    async fn out_of_time(&self) {
        self.0.overtime().await;
        tokio::time::sleep(self.0.config.database.call_timeout).await;
    }

    /// While transactions cannot begin, the claimer takes no record that could show when they can again. Never ends.
    async fn keep_checking_pool(&self, context: &InstanceContext) {
        let (troubles, cause) = (context.troubles(), TroubleCause::Transactions);
        loop {
            troubles.until_begin_fails().await;
            tokio::time::sleep(POOL_CHECK_PAUSE).await;
            let began = context.clock().now();
            match (self.0.check_pool)().await {
                Ok(()) => troubles.database_succeeded(cause),
                Err(error) => {
                    self.0.report(&error);
                    let troubles = context.current_troubles(began).into_iter();
                    for trouble in troubles.filter(|trouble| trouble.subject.0 == cause) {
                        context.call_failed(trouble.subject, began, &error);
                    }
                }
            }
            self.0.wake.notify();
        }
    }

    /// Asks which server answers and which handlers are paused, and tries until that succeeds. `None` after a stop.
    async fn find_server(&mut self) -> Option<(Server, BTreeSet<Name>)> {
        let mut reconnect = ReconnectBackoff::default();
        while !*self.0.stopped.borrow() {
            let store = &*self.0.store;
            let found =
                async { Ok((store.server().await?, pauses_of_session(store, self.0.config.mode).await?)) };
            match found.await {
                Ok(found) => {
                    self.0.store.close_idle(Duration::ZERO).await;
                    return Some(found);
                }
                Err(error) => self.0.report(&error),
            }
            // A shutdown does not wait for the next try.
            let _ = tokio::time::timeout(reconnect.next(), self.0.stopped.wait_for(|stop| *stop)).await;
        }
        None
    }

    /// Keeps the list of handlers fresh and purges old rows. Never ends.
    async fn housekeeping(&self, store: &dyn Store) {
        let config = &self.0.config;
        let (mut purge_at, mut is_first) = (Instant::now(), true);
        loop {
            tokio::time::sleep(self.0.housekeeping_pause(std::mem::take(&mut is_first))).await;
            if let Err(error) = self.0.routes.refresh(store).await {
                self.0.report(&error);
            }
            self.0.close_unused(store).await;
            if Instant::now() >= purge_at {
                purge_at = self.0.purge(store).await;
                // A live peer may report less often than this worker.
                let silent_for = config.cluster.purge_instances_after.max(WINDOW);
                if let Err(error) = store.purge_instances(silent_for).await {
                    self.0.report(&error);
                }
            }
        }
    }
}
