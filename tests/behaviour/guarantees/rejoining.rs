//! What an ejected replica reports, and when it returns.

use std::time::Duration;

use keylane::{
    Finished, Mode, Signal,
    admin::{AlarmKind, Reason, TroubleCause},
    health::{Degradation, HealthState},
};
use tokio::time::{Instant, sleep};

use super::replicas::{Cluster, Fault, Replica};
use crate::{guarantees::leases::s, ledger::placed};

fn backoffs(replica: &Replica) -> Vec<u64> {
    replica.signals.picked(|signal| match signal {
        Signal::Ejected { rejoins_in, .. } => Some(rejoins_in.as_secs() / 60),
        _ => None,
    })
}

fn joins(replica: &Replica) -> usize {
    replica.signals.count(|signal| matches!(signal, Signal::Joined { .. }))
}

fn reasons(replica: &Replica) -> Vec<Degradation> {
    match replica.running.health().state {
        HealthState::Degraded(reasons) => reasons,
        _ => Vec::new(),
    }
}

async fn has_alarm(cluster: &Cluster) -> bool {
    cluster.admin().overview().await.unwrap().alarms.iter().any(|alarm| alarm.kind == AlarmKind::Ejected)
}

/// Two replicas, of which the first has just left.
async fn after_ejection(cluster: Cluster, fault: Fault) -> Cluster {
    let mut cluster = cluster.with(2).await;
    eject_first(&mut cluster, fault).await;
    cluster
}

async fn eject_first(cluster: &mut Cluster, fault: Fault) {
    let (began, before) = (Instant::now(), cluster.replicas[0].departures());
    cluster.replicas[0].set(fault);
    while cluster.replicas[0].departures() == before {
        assert!(began.elapsed() < s(600), "no ejection");
        cluster.traffic(1).await;
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn the_commands_name_a_replica_in_trouble() {
    let mut cluster = Cluster::transactional();
    cluster.config.cluster.auto_eject = false;
    let mut cluster = cluster.with(2).await;
    cluster.replicas[0].set(Fault::LeakedPool);
    cluster.traffic(90).await;
    assert_eq!(cluster.departures(), [0, 0], "the setting is off");
    assert!(reasons(&cluster.replicas[0]).iter().any(|of| matches!(of, Degradation::TransactionsFail(_))));

    let (admin, overview) = (cluster.admin(), cluster.admin().overview().await.unwrap());
    let [worker] = &overview.troubled[..] else { panic!("{:?}", overview.troubled) };
    assert_eq!((&*worker.instance.name, worker.trouble.cause), ("replica-0", TroubleCause::Transactions));
    assert_eq!((worker.ejected, worker.delivering_peers, worker.peers), (false, 1, 1));
    assert!((s(80)..s(90)).contains(&worker.trouble.lasted), "{worker:?}");
    assert!(worker.trouble.last_error.starts_with("begin failed"), "{worker}");

    let waiting = admin.records(keylane::admin::Stage::Pending, &Default::default(), 0, 1).await.unwrap();
    let found = admin.explain_key(&waiting.items[0].lane.key).await.unwrap();
    assert_eq!(found[0].reason, Reason::WorkerInTrouble);
    assert!(found[0].message.contains("worker replica-0 is in trouble"), "{}", found[0].message);

    cluster.set_all(Fault::None);
    cluster.traffic(20).await;
    assert!(admin.overview().await.unwrap().troubled.is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_outdated_rate_is_not_shown() {
    let mut cluster = Cluster::new().with(1).await;
    assert!(cluster.admin().overview().await.unwrap().activity.per_second > 0.0);
    cluster.replicas[0].set(Fault::Reports);
    cluster.traffic(40).await;
    let overview = cluster.admin().overview().await.unwrap();
    assert!(overview.workers[0].live && overview.workers[0].activity.per_second == 0.0, "{overview:?}");
}

#[tokio::test(start_paused = true)]
async fn an_ejected_replica_stays_ready_and_raises_an_alarm_until_it_delivers() {
    let mut cluster = after_ejection(Cluster::new(), Fault::Errors).await;
    let Replica { running, outbox, .. } = &cluster.replicas[0];
    let (health, id) = (running.health(), running.instance());
    assert!(health.live && health.ready, "{health:?}");
    assert!(matches!(reasons(&cluster.replicas[0])[..], [Degradation::Ejected(_)]), "{health:?}");
    outbox.transaction(async |tx| outbox.schedule(tx, &placed("own", 1)).await).await.unwrap();
    assert!(!cluster.admin().drain(id).await.unwrap(), "a later drain is refused");

    cluster.set_all(Fault::None);
    sleep(s(50)).await;
    assert_eq!(cluster.ledger.done_of("own"), [1]);
    let troubled = cluster.admin().overview().await.unwrap().troubled;
    assert_eq!((troubled[0].instance.id, joins(&cluster.replicas[0])), (id, 1));
    assert!(troubled[0].rejoins_in.is_some_and(|rest| rest < s(15)), "{troubled:?}");

    sleep(s(60)).await;
    let troubled = cluster.admin().overview().await.unwrap().troubled;
    let [rejoined] = &troubled[..] else { panic!("{troubled:?}") };
    assert!(rejoined.instance.partitions > 0 && rejoined.ejected, "it has had nothing to deliver");
    cluster.traffic(20).await;
    assert!(!has_alarm(&cluster).await);
    assert_eq!(reasons(&cluster.replicas[0]), []);
    let alarms = cluster.replicas[0].signals.picked(|signal| match signal {
        Signal::AlarmRaised { alarm } if alarm.kind == AlarmKind::Ejected => Some(true),
        Signal::AlarmCleared { kind: AlarmKind::Ejected } => Some(false),
        _ => None,
    });
    assert_eq!(alarms, [true, false]);
}

#[tokio::test(start_paused = true)]
async fn the_backoff_doubles_survives_an_eviction_and_is_reset() {
    let mut cluster = Cluster::new();
    cluster.interval = s(3);
    cluster.config.cluster.early_takeover = false;
    let mut cluster = after_ejection(cluster, Fault::Fetches).await;
    while joins(&cluster.replicas[0]) < 2 {
        cluster.traffic(1).await;
    }
    let store = crate::stage::store_of::<keylane::memory::Memory>(&cluster.pool, &cluster.config);
    assert!(store.evict(cluster.replicas[0].running.instance(), None).await.unwrap());
    cluster.traffic(10).await;
    eject_first(&mut cluster, Fault::Fetches).await;
    assert_eq!(backoffs(&cluster.replicas[0]), [1, 2]);
    cluster.set_all(Fault::None);
    sleep(s(18 * 60)).await;
    eject_first(&mut cluster, Fault::Fetches).await;
    assert_eq!(backoffs(&cluster.replicas[0]), [1, 2, 1]);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_replica_rejoins_only_with_connections_and_keeps_its_row_until_then() {
    for (mut cluster, fault) in
        [(Cluster::new(), Fault::NoFiles), (Cluster::transactional(), Fault::LeakedPool)]
    {
        (cluster.config.cluster.purge_instances_after, cluster.config.retention.purge_interval) =
            (s(300), s(60));
        let cluster = after_ejection(cluster, fault).await;
        sleep(s(400)).await;
        assert_eq!(joins(&cluster.replicas[0]), 1, "{fault:?}");
        let troubled = cluster.admin().overview().await.unwrap().troubled;
        assert_eq!(troubled[0].rejoins_in, Some(Duration::ZERO), "{fault:?}");
        assert_eq!(cluster.admin().instances(10).await.unwrap().len(), 2, "{fault:?}");
        cluster.set_all(Fault::None);
        sleep(s(15)).await;
        assert_eq!(joins(&cluster.replicas[0]), 2, "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_replica_rejoins_early_if_its_peers_leave_or_do_no_better() {
    let mut cluster = after_ejection(Cluster::new(), Fault::Errors).await;
    cluster.replicas.remove(1).running.shutdown().await;
    sleep(s(10)).await;
    assert_eq!(joins(&cluster.replicas[0]), 2);

    let mut cluster = after_ejection(Cluster::new(), Fault::Errors).await;
    cluster.traffic(10).await;
    assert_eq!(joins(&cluster.replicas[0]), 1);
    cluster.set_all(Fault::Errors);
    cluster.traffic(25).await;
    assert_eq!((joins(&cluster.replicas[0]), cluster.departures()), (2, vec![1, 0]));
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_shutdown_does_not_wait_and_ends_the_alarm() {
    let mut cluster = after_ejection(Cluster::new(), Fault::Errors).await;
    assert!(has_alarm(&cluster).await);
    let began = Instant::now();
    assert!(cluster.replicas.remove(0).running.shutdown().await.graceful);
    assert_eq!((began.elapsed().as_secs(), has_alarm(&cluster).await), (0, false));

    let mut cluster = after_ejection(Cluster::new(), Fault::Errors).await;
    drop(cluster.replicas.remove(0));
    sleep(s(35)).await;
    assert!(!has_alarm(&cluster).await, "a killed process stops reporting");
}

/// The replica learns of the drain only as it marks its own row.
#[tokio::test(start_paused = true)]
async fn an_earlier_drain_wins() {
    let mut cluster = Cluster::new().with(2).await;
    cluster.replicas[0].set(Fault::SlowToDrain);
    while backoffs(&cluster.replicas[0]).is_empty() {
        cluster.traffic(1).await;
    }
    let running = &cluster.replicas[0].running;
    assert!(cluster.admin().drain(running.instance()).await.unwrap());
    let finished = crate::recorder::bounded("the end of the workers", running.finished()).await;
    assert!(matches!(finished, Finished::Drained { .. }), "{finished:?}");
    assert!(!has_alarm(&cluster).await);
}

#[tokio::test(start_paused = true)]
async fn a_new_session_follows_a_pause_from_its_first_call() {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        let mut cluster = Cluster::new();
        cluster.config.mode = mode;
        let mut cluster = cluster.with(1).await;
        sleep(s(5)).await;
        let calls = cluster.ledger.all().len();
        cluster.replicas[0].set(Fault::SlowToJoin);
        cluster.pool.fail_over(cluster.pool.moment(), false);
        cluster.admin().pause_handler("mailer").await.unwrap();
        cluster.traffic(40).await;
        assert_eq!(cluster.ledger.all().len(), calls, "{mode:?}");
        cluster.admin().resume_handler("mailer").await.unwrap();
        cluster.ledger.until_done(calls + 50).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_does_not_rejoin_tables_that_have_changed_their_mode() {
    let mut cluster = after_ejection(Cluster::new(), Fault::Errors).await;
    sleep(s(30)).await;
    cluster.replicas.remove(1).running.shutdown().await;
    cluster.config.mode = Mode::Claimed;
    cluster.join(&["mailer"]).await;
    cluster.traffic(90).await;
    assert_eq!(joins(&cluster.replicas[0]), 1);
    let names_it =
        |signal: &_| matches!(signal, Signal::StoreFailed { error, .. } if error.contains("claimed mode"));
    assert!(cluster.replicas[0].signals.count(names_it) > 0);
}

/// The alarms, stalls, circuits and unavailable targets whose end the observer has not heard of.
fn unended(signals: &crate::recorder::Recorder) -> Vec<&'static str> {
    let changes = signals.picked(|signal| match signal {
        Signal::AlarmRaised { alarm } => Some((alarm.kind.as_str(), true)),
        Signal::AlarmCleared { kind } => Some((kind.as_str(), false)),
        Signal::HandlerStalled { .. } => Some(("stall", true)),
        Signal::StallEnded { .. } => Some(("stall", false)),
        Signal::CircuitOpened { .. } => Some(("circuit", true)),
        Signal::CircuitClosed { .. } => Some(("circuit", false)),
        Signal::TargetAway { .. } => Some(("target", true)),
        Signal::TargetBack { .. } => Some(("target", false)),
        _ => None,
    });
    let mut open = std::collections::BTreeSet::new();
    for (what, begins) in changes {
        if begins {
            open.insert(what);
        } else {
            assert!(open.remove(what), "{what} ends without a beginning");
        }
    }
    Vec::from_iter(open)
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn alarms_stalls_and_circuits_end_with_their_session() {
    let cluster = after_ejection(Cluster::new(), Fault::Errors).await;
    assert_eq!(unended(&cluster.replicas[0].signals), ["ejected"]);

    for (mode, is_dropped) in [(Mode::Partitioned, false), (Mode::Claimed, false), (Mode::Partitioned, true)]
    {
        let mut cluster = Cluster::new();
        (cluster.config.mode, cluster.config.retry.unavailable_alarm) = (mode, s(10));
        let mut cluster = cluster.with(1).await;
        cluster.set_all(Fault::Errors);
        cluster.traffic(60).await;
        let Replica { running, signals, .. } = cluster.replicas.remove(0);
        assert!(unended(&signals).len() >= 4, "{:?}", unended(&signals));
        if is_dropped {
            drop(running);
        } else {
            running.shutdown().await;
        }
        assert_eq!(unended(&signals), [""; 0], "{mode:?}");
    }
}
