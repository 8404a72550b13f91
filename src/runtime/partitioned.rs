//! The runtime: starts both subsystems, connects them, and stops them in order.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

use crate::{
    cluster::{Departure, Heartbeat, Holder, Pulse, Rebalancer},
    database::Database,
    delivery::{Dispatcher, Ended, Setup},
    model::instance::{InstanceId, default_name},
    partition::Partition,
    rules::ejection::decision::RejoinBackoff,
    runtime::{
        audit::keep_auditing,
        ejection,
        membership::Membership,
        monitor::{Monitor, report_of_settings},
        parts::{Parts, WorkerParts},
        readiness::{StartError, pauses_of_session, prepare, reserve_label},
        reconnect::ReconnectBackoff,
        running::{Finished, Running, ShutdownReport},
    },
    state::{context::InstanceContext, ejection::last::Ejection},
    store::{NewInstance, SPARE_ROWS, SchemaError, Store},
    support::wake::Wake,
    telemetry::{Signal, TroubleCause, label::ReservedLabel},
};

/// Joins, and returns with the workers running.
pub(crate) async fn start<DB: Database>(inner: &Arc<Parts<DB>>) -> Result<Running, StartError> {
    prepare(inner).await?;
    let (joined, first) = oneshot::channel();
    let (mut parts, controls) = inner.for_workers();
    let _label = reserve_label(&mut parts);
    let worker = Worker { parts, stop: controls.stop.clone(), drained: watch::Sender::new(false), _label };
    // Spawned before the wait: a caller that stops waiting drops `running`, and with it the workers.
    let running = Running::spawn(worker.run(joined), controls, inner.observers.clone());
    match first.await {
        Ok(Err(error)) => {
            running.shutdown().await;
            Err(error)
        }
        Ok(Ok(())) | Err(_) => Ok(running),
    }
}

/// Sends the result of the first join to `start`.
type Joined = oneshot::Sender<Result<(), StartError>>;

struct Worker {
    parts: WorkerParts,
    /// Sets `stopped` of the parts to true.
    stop: watch::Sender<bool>,
    /// Turns true when a person has told this instance to drain. Never reset, because a drained instance does
    /// not join again.
    drained: watch::Sender<bool>,
    _label: Option<ReservedLabel>,
}

/// How a session ended.
enum Session {
    Evicted,
    ServerChanged,
    Left(ShutdownReport),
    NoThread(String),
    /// The instance has left by itself, and has waited to join again.
    Ejected,
}

impl Session {
    fn is_graceful(&self) -> bool {
        matches!(self, Self::Left(ShutdownReport { graceful: true, .. }))
    }
}

impl Worker {
    /// Runs one session after another: an evicted or ejected instance joins again with a new id.
    async fn run(mut self, joined: Joined) -> Finished {
        let (mut joined, mut backoff) = (Some(joined), RejoinBackoff::default());
        let reason = loop {
            let report = match self.session(&mut joined, &mut backoff).await {
                Session::Left(report) => report,
                Session::NoThread(error) => break Finished::NoThread { error },
                Session::Evicted | Session::ServerChanged if *self.parts.stopped.borrow() => {
                    ShutdownReport { graceful: false, cancelled: 0 }
                }
                Session::Evicted | Session::ServerChanged | Session::Ejected => continue,
            };
            let drained = *self.drained.borrow();
            break if drained { Finished::Drained { report } } else { Finished::Shutdown { report } };
        };
        self.parts.close_all().await;
        reason
    }

    async fn session(&mut self, joined: &mut Option<Joined>, backoff: &mut RejoinBackoff) -> Session {
        let Some(member) = self.join(joined).await else {
            return Session::Left(ShutdownReport { graceful: true, cancelled: 0 });
        };
        let Membership { me, store, context, .. } = &member;
        let me = *me;
        let _ = self.parts.announce.send(me);
        let (pulse, evicted) = (Pulse::default(), Wake::default());
        let holder = Holder {
            me,
            server: member.server,
            is_suspendable: self.parts.registry.entries().all(|entry| entry.suspendable),
            wake: self.parts.config.database.notifications.then(|| self.parts.wake.clone()),
        };
        let started = Heartbeat::start(
            store,
            holder,
            &self.parts.config.cluster,
            context,
            &self.parts.observers,
            &pulse,
            &evicted,
        );
        let heartbeat = match started {
            Ok(heartbeat) => heartbeat,
            Err(error) => {
                let Some(joined) = joined.take() else {
                    return self.without_thread(&member, &error, backoff).await;
                };
                let _ = joined.send(Err(error.into()));
                return Session::Left(ShutdownReport { graceful: false, cancelled: 0 });
            }
        };
        self.parts.observers.emit(Signal::Joined { instance: me });
        // Observers know the id before the first call of a handler.
        self.parts.observers.flush().await;
        if let Some(joined) = joined.take() {
            let _ = joined.send(Ok(()));
        }
        self.parts.owned.send_replace(Some(context.clone()));
        let mut monitor = Monitor::new(&self.parts, &**store, context, me, &member.paused);
        let work = Box::pin(self.work(&member, &heartbeat, pulse, &evicted, backoff));
        // Any other end is urgent. While logins fail, a slow report could also close the connection that leaving needs.
        let may_wait = |session: &Session| session.is_graceful() && store.refused_login().is_none();
        let session = monitor.run_beside(work, may_wait).await;
        self.parts.owned.send_replace(None);
        context.end_alarms(&self.parts.observers);
        if matches!(session, Session::Evicted | Session::ServerChanged) {
            context.ownership().lose();
        }
        if matches!(session, Session::Evicted) {
            self.parts.observers.emit(Signal::Evicted { instance: me });
        }
        // The instance leaves after an eviction, too. The eviction may be its own conclusion (a crash of the
        // database has lost its last settles), and then no other instance would free its partitions soon.
        self.leave(&member, matches!(session, Session::ServerChanged)).await;
        let session = self.after_leaving(session, &member, heartbeat, monitor).await;
        store.close_idle(Duration::ZERO).await;
        session
    }

    async fn after_leaving(
        &self,
        session: Session,
        member: &Membership,
        heartbeat: Heartbeat,
        monitor: Monitor<'_>,
    ) -> Session {
        let is_ejected = self.parts.ejected.borrow().as_ref().is_some_and(|ejection| !ejection.has_rejoined);
        if is_ejected && !*self.parts.stopped.borrow() && !*self.drained.borrow() {
            drop(heartbeat);
            ejection::wait_to_rejoin(&self.parts, member, monitor).await;
            return Session::Ejected;
        }
        if is_ejected || session.is_graceful() {
            let has_returned = self.parts.ejected.borrow().is_some();
            monitor.finish(if has_returned { &*self.parts.store } else { &*member.store }).await;
        }
        session
    }

    /// Ends a session whose heartbeat could not start. After an ejection the process is known to be in trouble, and tries
    /// again later.
    async fn without_thread(
        &self,
        member: &Membership,
        error: &std::io::Error,
        backoff: &mut RejoinBackoff,
    ) -> Session {
        let trouble = self.parts.ejected.borrow().as_ref().map(Ejection::trouble);
        let Some(mut trouble) = trouble else { return Session::NoThread(error.to_string()) };
        trouble.last_error = format!("the heartbeat thread could not be started: {error}");
        ejection::begin(&self.parts, member.me, trouble, backoff);
        self.leave(member, false).await;
        let monitor = Monitor::new(&self.parts, &*member.store, &member.context, member.me, &member.paused);
        ejection::wait_to_rejoin(&self.parts, member, monitor).await;
        member.store.close_idle(Duration::ZERO).await;
        Session::Ejected
    }

    /// Runs both subsystems until one of them ends. Dropping the dispatcher cancels its handlers.
    async fn work(
        &self,
        member: &Membership,
        heartbeat: &Heartbeat,
        pulse: Pulse,
        evicted: &Wake,
        backoff: &mut RejoinBackoff,
    ) -> Session {
        let Membership { me, store, context, .. } = member;
        let (status, _notifier) = (context.status(), self.parts.notifier_of(&**store));
        self.parts.registry.joined(member.fence().server);
        let dispatcher = Dispatcher::new(Setup {
            store: Arc::clone(store),
            registry: Arc::clone(&self.parts.registry),
            config: self.parts.config.delivery.clone(),
            context: context.clone(),
            wake: self.parts.wake.clone(),
            listen_state: status.listen_state().clone(),
            observers: self.parts.observers.clone(),
            fence: member.fence(),
            call_timeout: self.parts.config.database.call_timeout,
            longest_hold: self.parts.longest_hold(),
        });
        let leaving = watch::Sender::new(*self.parts.stopped.borrow());
        let rebalancer = Rebalancer {
            store: Arc::clone(store),
            me: *me,
            config: self.parts.config.cluster.clone(),
            gap_limit: self.parts.config.cluster.gap_limit(),
            context: context.clone(),
            observers: self.parts.observers.clone(),
            draining: leaving.subscribe(),
            drained: self.drained.clone(),
            views: heartbeat.views(),
            peers: heartbeat.peers(),
        };
        // The permits are counted before the subsystems are dropped, which drops the permits.
        let in_flight = async {
            self.until_deadline(member, &leaving, backoff).await;
            context.ownership().permits_out()
        };
        let departure = async {
            match rebalancer.run().await {
                Departure::Evicted => (Session::Evicted, None),
                // Cancelling the other branches closes the connections that they use, and leaving needs one.
                Departure::Drained => (
                    Session::Left(ShutdownReport { graceful: true, cancelled: 0 }),
                    store.reserve_connection().await,
                ),
            }
        };
        tokio::select! {
            ended = dispatcher.run() => match ended { Ended::Evicted | Ended::Broken => Session::Evicted },
            (session, _reserved) = departure => session,
            () = evicted.notified() => Session::Evicted,
            () = store.server_changed() => {
                self.parts.observers.emit(Signal::ServerChanged { instance: *me });
                Session::ServerChanged
            }
            cancelled = in_flight => {
                self.parts.observers.emit(Signal::ShutdownForced { records: cancelled });
                Session::Left(ShutdownReport { graceful: false, cancelled })
            }
            () = pulse.keep(self.parts.config.cluster.heartbeat_interval) => Session::Evicted,
            () = self.housekeeping(&**store, context) => Session::Evicted,
            () = keep_auditing(&self.parts, &**store, context) => Session::Evicted,
            () = self.parts.ticker.run(&self.parts, &**store) => Session::Evicted,
            () = heartbeat.report_unowned(status) => Session::Evicted,
            () = self.stop_when_drained() => Session::Evicted,
        }
    }

    /// Sets `leaving` at a shutdown, or when this instance ejects itself. Returns when the time to leave has run out.
    async fn until_deadline(
        &self,
        member: &Membership,
        leaving: &watch::Sender<bool>,
        backoff: &mut RejoinBackoff,
    ) {
        let mut stopped = self.parts.stopped.clone();
        let trouble = tokio::select! {
            biased;
            _ = stopped.wait_for(|stop| *stop) => None,
            trouble = ejection::until_due(&self.parts, member, backoff), if self.parts.config.cluster.auto_eject => Some(trouble),
        };
        let mut limit = self.parts.config.cluster.graceful_shutdown_timeout;
        if let Some(trouble) = trouble {
            // The calls of other handlers may be sound, and their outcomes can be stored.
            if trouble.cause == TroubleCause::Handler {
                limit = limit.max(self.parts.longest_hold());
            }
            ejection::begin(&self.parts, member.me, trouble, backoff);
        }
        leaving.send_replace(true);
        // A stop shortens a longer wait.
        let _ = tokio::time::timeout(limit, self.parts.overtime()).await;
    }

    /// Stops a drained instance as a shutdown does, with the same time limit. Never ends.
    async fn stop_when_drained(&self) {
        if self.drained.subscribe().wait_for(|drained| *drained).await.is_ok() {
            self.stop.send_replace(true);
        }
        std::future::pending().await
    }

    /// Joins, however long the database is unreachable. Returns `None` if a stop was asked for, or if the
    /// database refuses while `start` waits. After `start` has returned, the join is tried again after a
    /// refusal, too, because a person may fix the cause.
    async fn join(&mut self, joined: &mut Option<Joined>) -> Option<Membership> {
        let mut instance = NewInstance {
            id: InstanceId::generate(),
            name: self.parts.config.cluster.instance_name.clone().unwrap_or_else(default_name),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            fence_rows: 1 + self.parts.config.delivery.transactional_concurrency as u32 + SPARE_ROWS,
        };
        let report = serde_json::to_string(&report_of_settings(&self.parts)).ok();
        if *self.parts.stopped.borrow() {
            return None;
        }
        let (mut reconnect, mut tried) = (ReconnectBackoff::default(), None);
        loop {
            let attempt = async {
                // Otherwise each try on tables of the other mode would leave a row.
                if joined.is_none() {
                    pauses_of_session(&*self.parts.store, self.parts.config.mode).await?;
                }
                Membership::begin(&*self.parts.store, &mut instance, report.as_deref(), &mut tried).await
            };
            let error = match attempt.await {
                Ok(member) => return Some(member),
                Err(error) => error,
            };
            self.parts.report(&error);
            if *self.parts.stopped.borrow() {
                return None;
            }
            if !error.class.may_pass()
                && let Some(joined) = joined.take()
            {
                let _ = joined.send(Err(SchemaError::from(error).into()));
                return None;
            }
            // The bound on a takeover counts in rebalance intervals, so a longer pause could exceed it.
            let pause = reconnect.next().min(self.parts.config.cluster.rebalance_interval);
            // A shutdown does not wait for the next try.
            if tokio::time::timeout(pause, self.parts.stopped.wait_for(|stop| *stop)).await.is_ok() {
                return None;
            }
        }
    }

    /// Leaves the cluster, with tries for the time of one call: the connection may be broken although the
    /// database is back. If the instance does not leave, the others wait for the stale timeout.
    ///
    /// After a failover it tries until a primary answers or a stop is requested, as it could not rejoin sooner.
    async fn leave(&self, member: &Membership, failed_over: bool) {
        let (me, mut stopped) = (member.me, self.parts.stopped.clone());
        // The cause of an ejection may keep new connections from opening. If this one fails, a new one takes its place.
        if !failed_over && self.parts.ejected.borrow().is_some() {
            member.store.return_connection().await;
        }
        // A process that cannot open a connection may still have that of its session, so the two take turns.
        let mut stores = [&self.parts.store, if failed_over { &self.parts.store } else { &member.store }];
        let until = Instant::now() + self.parts.config.database.call_timeout;
        let mut reconnect = ReconnectBackoff::default();
        while let Err(error) = stores[0].leave(me).await {
            self.parts.report(&error);
            stores.reverse();
            let pause = reconnect.next();
            if Instant::now() + pause <= until {
                tokio::time::sleep(pause).await;
            } else if !(failed_over && error.class.may_pass())
                || tokio::time::timeout(pause, stopped.wait_for(|stop| *stop)).await.is_ok()
            {
                return;
            }
        }
        self.parts.observers.emit(Signal::Left { instance: me });
    }

    /// Keeps the list of handlers fresh and purges old rows. Never ends.
    async fn housekeeping(&self, store: &dyn Store, context: &InstanceContext) {
        let (mut purge_at, mut is_first) = (Instant::now(), true);
        let mut changes = context.changes();
        let mut changed = false;
        loop {
            let (since, at) = (context.clock().now(), Instant::now());
            tokio::select! {
                () = tokio::time::sleep(self.parts.housekeeping_pause(is_first)) => is_first = false,
                Ok(()) = changes.changed() => changed = true,
            };
            // Polls show whether the list has changed. If there were no polls, the list is read.
            match !changed && context.has_polled_since(since) {
                true => self.parts.routes.confirm(at),
                false => match self.parts.routes.refresh(store).await {
                    Ok(()) => changed = false,
                    Err(error) => self.parts.report(&error),
                },
            }
            self.parts.close_unused(store).await;
            // One instance purges for all: the owner of partition 0.
            let mine = Partition::new(0).is_some_and(|first| context.ownership().is_open(first));
            if Instant::now() < purge_at || !mine || !context.ownership().lease_holds() {
                continue;
            }
            purge_at = self.parts.purge(store).await;
            if let Err(error) = store.purge_instances(self.parts.config.cluster.purge_instances_after).await {
                self.parts.report(&error);
            }
        }
    }
}
