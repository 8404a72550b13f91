//! A replica that cannot deliver while its peers can: it decides to leave the cluster, and waits to join again.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    membership::Membership,
    monitor::{Monitor, report_interval, stop_reporting},
    parts::WorkerParts,
};
use crate::{
    admin::fleet::{Member, members},
    model::instance::InstanceId,
    rules::ejection::decision::{Comparison, RejoinBackoff, compare, rejoins_early},
    state::{
        context::InstanceContext,
        ejection::{
            last::{Ejection, end_alarm},
            troubles::OwnTrouble,
        },
    },
    store::{Store, StoreError},
    telemetry::{Alarm, Signal, Trouble, TroubleCause},
};

/// The time between two checks. Only a replica in trouble reads the reports of its peers.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the trouble for which this replica is to eject itself.
pub(super) async fn until_due(
    parts: &WorkerParts,
    member: &Membership,
    backoff: &mut RejoinBackoff,
) -> Trouble {
    let (clock, context) = (member.context.clock(), &member.context);
    let mut comparisons = BTreeMap::new();
    loop {
        let previous_check = clock.now();
        sleep(CHECK_INTERVAL).await;
        let now = clock.now();
        let troubles = context.current_troubles(now);
        backoff.checked(now.saturating_sub(previous_check), !troubles.is_empty());
        let mut earlier = std::mem::take(&mut comparisons);
        end_alarm_if_recovered(parts, context, &troubles);
        if troubles.is_empty() {
            continue;
        }
        let members = read_members(parts, &*member.store).await.unwrap_or_default();
        let me = members.iter().find(|of| of.instance.id == member.me && of.is_active());
        // Read again, because the trouble may have ended while the database was responding.
        for trouble in context.current_troubles(now) {
            let OwnTrouble { subject, failures, .. } = &trouble;
            let peer = |me, other: &Member| other.as_peer(me, subject.1.as_deref(), now);
            let peers = Vec::from_iter(members.iter().filter_map(|other| peer(me?, other)));
            let key = (subject.clone(), failures.since);
            let before = earlier.remove(&key).unwrap_or_else(|| Comparison::new(failures, previous_check));
            let (comparison, is_due) = compare(before, failures, &peers, now);
            if is_due {
                return trouble.at(now);
            }
            comparisons.insert(key, comparison);
        }
    }
}

/// The trouble of another handler does not keep up the alarm of an ejection.
fn end_alarm_if_recovered(parts: &WorkerParts, context: &InstanceContext, troubles: &[OwnTrouble]) {
    let Some(past) = parts.ejected.borrow().as_ref().map(Ejection::trouble) else { return };
    let is_unrelated = |OwnTrouble { subject: (cause, handler), .. }: &OwnTrouble| {
        *cause == TroubleCause::Handler && *handler != past.handler
    };
    if troubles.iter().all(is_unrelated) && context.troubles().has_delivered(past.handler.as_ref()) {
        end_alarm(&parts.ejected, &parts.observers);
    }
}

/// Records an ejection, and tells the observers.
pub(super) fn begin(
    parts: &WorkerParts,
    instance: InstanceId,
    trouble: Trouble,
    backoff: &mut RejoinBackoff,
) {
    let rejoins_in = backoff.next();
    let before = parts.ejected.send_replace(Some(Ejection::new(trouble.clone(), rejoins_in)));
    parts.observers.emit(Signal::Ejected { instance, trouble, rejoins_in });
    if before.is_none() {
        parts.observers.emit(Signal::AlarmRaised { alarm: Alarm::ejected(1) });
    }
}

/// Keeps reporting in the row of a session that has ended, until it is time to join again or to stop.
pub(super) async fn wait_to_rejoin(parts: &WorkerParts, member: &Membership, mut monitor: Monitor<'_>) {
    parts
        .ejected
        .send_modify(|ejection| ejection.iter_mut().for_each(|of| of.left_at = Some(Instant::now())));
    // The session's store is bound to a server that may be replaced meanwhile.
    let store = &*parts.store;
    let (pause, ended) = (report_interval(&parts.config).min(CHECK_INTERVAL), CancellationToken::new());
    let mut reporting = Box::pin(async {
        monitor.report_to(store).await;
        while timeout(pause, ended.cancelled()).await.is_err() {
            monitor.report_to(store).await;
        }
    });
    // Otherwise the service's requests would have to read the list of handlers.
    let refreshing = async {
        loop {
            parts.routes.refresh(store).await.unwrap_or_else(|error| parts.report(&error));
            sleep(parts.housekeeping_pause(false)).await;
        }
    };
    let waiting = async {
        loop {
            sleep(CHECK_INTERVAL).await;
            if may_rejoin(parts, member.me).await {
                return;
            }
            parts.close_unused(&*member.store).await;
        }
    };
    let mut stopped = parts.stopped.clone();
    tokio::select! {
        () = &mut reporting => {}
        () = refreshing => {}
        () = waiting => {}
        _ = stopped.wait_for(|stop| *stop) => {}
    }
    stop_reporting(reporting, &ended).await;
    monitor.finish(store).await;
    parts.ejected.send_modify(|ejection| ejection.iter_mut().for_each(|of| of.has_rejoined = true));
}

async fn may_rejoin(parts: &WorkerParts, me: InstanceId) -> bool {
    let Ok(members) = read_members(parts, &*parts.store).await else { return false };
    let others = members.iter().filter(|other| other.instance.id != me);
    let handler = parts.ejected.borrow().as_ref().and_then(|ejection| ejection.trouble().handler);
    if rejoins_early(others.filter_map(|other| other.condition(handler.as_deref(), Duration::ZERO))) {
        // A member without a connection for its heartbeat would only hold partitions.
        return parts.store.check_login().await.inspect_err(|error| parts.report(error)).is_ok();
    }
    if parts.ejected.borrow().as_ref().is_some_and(|ejection| !ejection.rejoins_in().is_zero()) {
        return false;
    }
    let checks = async {
        (parts.check_pool)().await?;
        parts.store.check_connections().await
    };
    checks.await.inspect_err(|error| parts.report(error)).is_ok()
}

async fn read_members(parts: &WorkerParts, store: &dyn Store) -> Result<Vec<Member>, StoreError> {
    members(store, parts.config.cluster.stale_instance_timeout).await.inspect_err(|error| parts.report(error))
}
