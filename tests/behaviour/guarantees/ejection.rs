//! When a replica gives up its partitions, and when it must keep them.

use std::time::Duration;

use keylane::{Mode, Signal};
use tokio::time::Instant;

use super::replicas::{Cluster, Fault, Replica};
use crate::{guarantees::leases::s, ledger::Step};

async fn hands_over(cluster: Cluster, fault: Fault) -> Cluster {
    let mut cluster = cluster.with(3).await;
    cluster.replicas[0].set(fault);
    cluster.traffic(135).await;
    assert!(cluster.longest_wait() < s(120), "{fault:?}: {:?}", cluster.longest_wait());
    assert_eq!(cluster.departures()[1..], [0, 0], "{fault:?}");
    let evictions = |signal: &Signal| matches!(signal, Signal::PeerEvicted { .. });
    assert!(cluster.replicas.iter().all(|replica| replica.signals.count(evictions) == 0), "{fault:?}");
    cluster
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_replica_whose_calls_fail_hands_its_keys_over_and_repeats_nothing() {
    for fault in [Fault::Errors, Fault::Unavailable, Fault::Hangs] {
        let cluster = hands_over(Cluster::new(), fault).await;
        let done = cluster.ledger.steps(Step::Done);
        let events = std::collections::BTreeSet::from_iter(done.iter().map(|call| call.event.number));
        assert_eq!(events.len(), done.len(), "{fault:?}");
        assert_eq!(cluster.admin().overview().await.unwrap().backlog.failed.value, 0, "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_replica_that_cannot_fetch_settle_or_begin_hands_its_keys_over() {
    hands_over(Cluster::new(), Fault::Fetches).await;
    hands_over(Cluster::transactional(), Fault::LeakedPool).await;
    assert!(hands_over(Cluster::new(), Fault::Settles).await.replicas[0].departures() > 0);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_destination_that_is_down_for_all_does_not_hide_a_sound_peer() {
    let mut cluster = Cluster::new().with(3).await;
    let key = |number| if number % 5 == 0 { format!("bad-{number}") } else { format!("order-{number}") };
    cluster.traffic_of(60, key).await;
    assert_eq!(cluster.departures(), [0, 0, 0], "a bad tenant moves nothing");
    cluster.replicas[0].set(Fault::Unavailable);
    cluster.traffic_of(70, key).await;
    assert_eq!(cluster.departures(), [1, 0, 0]);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn an_outage_of_one_handler_does_not_hide_sound_peers_for_another() {
    for (failing, fault) in [(Some("payments"), Fault::None), (None, Fault::Fetches)] {
        let mut cluster = Cluster::new();
        cluster.handlers = &["mailer", "payments"];
        let mut cluster = cluster.with(3).await;
        for replica in &cluster.replicas {
            replica.condition.failing.lock().unwrap().push("mailer");
        }
        cluster.traffic(60).await;
        assert_eq!(cluster.departures(), [0, 0, 0], "mail is down for all");
        cluster.replicas[0].condition.failing.lock().unwrap().extend(failing);
        cluster.replicas[0].set(fault);
        cluster.traffic(25).await;
        let troubled = cluster.admin().overview().await.unwrap().troubled;
        let worker = troubled.iter().find(|worker| worker.instance.name == "replica-0").unwrap();
        assert_eq!((worker.trouble.handler.as_deref(), worker.delivering_peers), (failing, 2), "{worker}");

        cluster.traffic(55).await;
        let joins = cluster.replicas[0].signals.count(|signal| matches!(signal, Signal::Joined { .. }));
        assert_eq!((cluster.departures(), joins), (vec![1, 0, 0], 1), "it does not rejoin early");
        cluster.replicas[0].condition.failing.lock().unwrap().truncate(1);
        cluster.set_all(Fault::None);
        cluster.traffic(50).await;
        assert!(cluster.admin().overview().await.unwrap().troubled.iter().all(|worker| !worker.ejected));
        assert!(cluster.longest_wait() < s(120), "{:?}", cluster.longest_wait());
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_rare_success_does_not_keep_a_sick_replica() {
    assert!(hands_over(Cluster::new(), Fault::MostlyErrors).await.replicas[0].departures() > 0);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn earlier_deliveries_do_not_keep_a_busy_replica_whose_calls_hang() {
    let mut cluster = Cluster::new().with(3).await;
    cluster.interval = s(1);
    let key = |number| format!("order-{number}");
    for second in -20..140 {
        if second == 0 {
            cluster.replicas[0].set(Fault::MostlyHangs(50));
        }
        cluster.burst(30, key).await;
        cluster.traffic(1).await;
    }
    assert_eq!(cluster.departures(), [1, 0, 0]);
    assert!(cluster.longest_wait() < s(135), "{:?}", cluster.longest_wait());
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn the_slow_failures_of_a_burst_move_nothing() {
    let mut cluster = Cluster::new().with(2).await;
    let partitions = cluster.admin().overview().await.unwrap().partitions;
    let second = Some(cluster.replicas[1].running.instance());
    let is_of_second =
        |key: &String| partitions[keylane::partition::Partition::of(key).index()].owner == second;
    let busy = (0..).map(|number| format!("own-{number}")).find(is_of_second).unwrap();
    let key =
        |number| if number % 25 == 0 { format!("bad-slow-{number}") } else { format!("order-{number}") };
    cluster.burst(400, key).await;
    // No later success on the first replica hides its failures, while its peer delivers.
    cluster.traffic_of(90, |_| busy.clone()).await;
    assert_eq!(cluster.departures(), [0, 0]);
    assert!(cluster.admin().overview().await.unwrap().troubled.is_empty());
}

/// Two replicas, of which the first has just ejected itself for its mailer, with payments of 25 s in flight.
async fn ejected_beside_long_calls() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.handlers = &["mailer", "payments"];
    let mut cluster = cluster.with(2).await;
    cluster.replicas[0].condition.failing.lock().unwrap().push("mailer");
    cluster.replicas[0].set(Fault::Slow);
    until(&mut cluster, Replica::has_ejected_itself).await;
    cluster
}

/// Returns how long it has taken until this holds for the first replica.
async fn until(cluster: &mut Cluster, holds: impl Fn(&Replica) -> bool) -> Duration {
    let began = Instant::now();
    while !holds(&cluster.replicas[0]) {
        assert!(began.elapsed() < s(300));
        cluster.traffic(1).await;
    }
    began.elapsed()
}

fn is_forced(replica: &Replica) -> bool {
    replica.signals.count(|signal| matches!(signal, Signal::ShutdownForced { .. })) > 0
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn an_ejection_for_one_handler_waits_for_the_calls_of_another() {
    let mut cluster = ejected_beside_long_calls().await;
    let waited = until(&mut cluster, |replica| replica.departures() > 0).await;
    assert!(!is_forced(&cluster.replicas[0]) && waited > s(20), "{waited:?}");
    let joins = |replica: &Replica| replica.signals.count(|signal| matches!(signal, Signal::Joined { .. }));
    let stayed_out = until(&mut cluster, |replica| joins(replica) > 1).await;
    assert!((s(58)..s(70)).contains(&stayed_out), "{stayed_out:?}");
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_stop_or_database_trouble_keeps_the_limit_of_a_shutdown() {
    let mut cluster = ejected_beside_long_calls().await;
    let (limit, began) = (cluster.config.cluster.graceful_shutdown_timeout, Instant::now());
    assert!(!cluster.replicas.remove(0).running.shutdown().await.graceful);
    assert_eq!(began.elapsed().as_secs(), limit.as_secs());

    let mut cluster = Cluster::new().with(2).await;
    cluster.replicas[0].set(Fault::Settles);
    until(&mut cluster, Replica::has_ejected_itself).await;
    assert!(until(&mut cluster, is_forced).await < limit + s(2));
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_lock_on_the_lanes_moves_nothing_and_is_reported_only_if_it_lasts() {
    let mut cluster = Cluster::new().with(3).await;
    let is_reported = |replica: &Replica| replica.running.health().state.to_string().contains("locked rows");
    cluster.burst(30, |number| format!("bad-{number}")).await;
    for second in 0..30 {
        cluster.replicas[0].set(if second % 6 < 2 { Fault::LockedLanes } else { Fault::None });
        cluster.traffic(1).await;
        assert!(!is_reported(&cluster.replicas[0]), "a brief lock in second {second}");
    }
    cluster.replicas[0].set(Fault::LockedLanes);
    cluster.traffic(90).await;
    assert_eq!(cluster.departures(), [0, 0, 0]);
    assert!(is_reported(&cluster.replicas[0]));
    cluster.replicas[0].set(Fault::None);
    cluster.traffic(5).await;
    assert!(!is_reported(&cluster.replicas[0]));
    assert!(cluster.longest_wait() < s(6), "{:?}", cluster.longest_wait());
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_sick_replica_of_a_service_with_twenty_keys_leaves() {
    let mut cluster = Cluster::new().with(3).await;
    let partitions = cluster.admin().overview().await.unwrap().partitions;
    let key = |number| format!("key-{}", number % 20);
    let keys_of = |replica: &&Replica| {
        let owner = |number| partitions[keylane::partition::Partition::of(&key(number)).index()].owner;
        (0..20).filter(|number| owner(*number) == Some(replica.running.instance())).count()
    };
    cluster.replicas.iter().find(|replica| (4..10).contains(&keys_of(replica))).unwrap().set(Fault::Errors);
    cluster.traffic_of(135, key).await;
    assert!(cluster.longest_wait() < s(120), "{:?}", cluster.longest_wait());
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_common_outage_and_its_end_move_nothing() {
    move_nothing(&[Fault::Errors, Fault::Fetches]).await;
}

#[tokio::test(start_paused = true)]
async fn other_common_outages_move_nothing() {
    move_nothing(&[Fault::Hangs, Fault::Settles, Fault::LeakedPool]).await;
}

async fn move_nothing(faults: &[Fault]) {
    for &fault in faults {
        let cluster = if fault == Fault::LeakedPool { Cluster::transactional() } else { Cluster::new() };
        let mut cluster = cluster.with(3).await;
        for seconds in [10, 70] {
            cluster.set_all(fault);
            cluster.traffic(seconds).await;
            cluster.set_all(Fault::None);
            cluster.traffic(50).await;
        }
        assert_eq!(cluster.departures(), [0, 0, 0], "{fault:?}");
    }
}

/// Too few keys fail on the peers to put them in trouble, so they look sound throughout.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn the_end_of_an_outage_that_only_one_replica_has_noticed_moves_nothing() {
    let mut cluster = Cluster::new().with(3).await;
    let partitions = cluster.admin().overview().await.unwrap().partitions;
    let first = Some(cluster.replicas[0].running.instance());
    let is_of_first =
        |key: &String| partitions[keylane::partition::Partition::of(key).index()].owner == first;
    let keys = Vec::from_iter((0..200).map(|number| format!("own-{number}")).filter(is_of_first));
    cluster.set_all(Fault::Errors);
    cluster.traffic_of(90, |number| keys[number as usize % keys.len()].clone()).await;
    // The target returns for this replica a little later, as it would between two probes.
    cluster.replicas[1..].iter().for_each(|peer| peer.set(Fault::None));
    cluster.traffic(15).await;
    cluster.set_all(Fault::None);
    cluster.traffic(40).await;
    assert_eq!(cluster.departures(), [0, 0, 0]);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn rejections_rate_limits_deferrals_and_slowness_are_no_trouble() {
    let mut cluster = Cluster::new().with(2).await;
    for fault in [Fault::PermanentErrors, Fault::Slow, Fault::RateLimited, Fault::Defers] {
        cluster.replicas[0].set(fault);
        cluster.traffic(60).await;
        assert_eq!(cluster.departures(), [0, 0], "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_pause_ends_the_trouble_of_its_handler() {
    let mut cluster = Cluster::new().with(2).await;
    cluster.replicas[0].set(Fault::Errors);
    cluster.traffic(25).await;
    cluster.admin().pause_handler("mailer").await.unwrap();
    cluster.traffic(60).await;
    cluster.set_all(Fault::None);
    cluster.admin().resume_handler("mailer").await.unwrap();
    cluster.traffic(40).await;
    assert_eq!(cluster.departures(), [0, 0]);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn three_keys_and_a_sole_replica_move_nothing() {
    let mut cluster = Cluster::new().with(3).await;
    cluster.replicas[0].set(Fault::Unavailable);
    cluster.traffic_of(90, |number| format!("key-{}", number % 3)).await;
    assert_eq!(cluster.departures(), [0, 0, 0]);
    let mut cluster = Cluster::new().with(1).await;
    cluster.set_all(Fault::Errors);
    cluster.traffic(90).await;
    assert_eq!(cluster.departures(), [0]);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_canary_that_alone_has_a_handler_stays() {
    let mut cluster = Cluster::new().with(2).await;
    cluster.join(&["mailer", "newsletter"]).await;
    cluster.replicas[2].set(Fault::Errors);
    cluster.traffic(90).await;
    assert_eq!(cluster.departures(), [0, 0, 0]);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_peer_that_skips_or_is_outnumbered_takes_nothing_over() {
    for faults in [&[Fault::Errors, Fault::Skips][..], &[Fault::Errors, Fault::Errors, Fault::None]] {
        // Only these handlers get the delivery itself, on which `sends_nothing` works.
        let mut cluster = Cluster::transactional().with(faults.len()).await;
        cluster.replicas.iter().zip(faults).for_each(|(replica, fault)| replica.set(*fault));
        cluster.traffic(90).await;
        assert!(cluster.departures().iter().all(|count| *count == 0), "{faults:?}");
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_replica_that_was_ejected_counts_as_one_in_trouble() {
    let mut cluster = Cluster::new().with(3).await;
    cluster.replicas[0].set(Fault::NoFiles);
    cluster.traffic(60).await;
    cluster.replicas[1].set(Fault::Errors);
    cluster.traffic(90).await;
    assert_eq!(cluster.departures(), [1, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_healthy_cluster_reads_the_reports_only_at_its_start() {
    let cluster = Cluster::new().with(3).await;
    for replica in &cluster.replicas {
        assert_eq!(
            replica.condition.calls.lock().unwrap().iter().filter(|call| **call == "reports").count(),
            1
        );
    }
}

#[tokio::test(start_paused = true)]
async fn claims_that_cannot_begin_are_released() {
    let mut cluster = Cluster::transactional();
    cluster.config.mode = Mode::Claimed;
    let mut cluster = cluster.with(3).await;
    cluster.interval /= 4;
    cluster.replicas[0].set(Fault::LeakedPool);
    cluster.traffic(60).await;
    assert!(cluster.longest_wait() < s(15), "{:?}", cluster.longest_wait());
    assert_eq!(cluster.departures(), [0, 0, 0]);

    // It resumes by itself, with nobody else to deliver.
    for peer in cluster.replicas.drain(1..) {
        peer.running.shutdown().await;
    }
    cluster.replicas[0].set(Fault::None);
    cluster.traffic(30).await;
    assert!(cluster.longest_wait() < s(15), "{:?}", cluster.longest_wait());
}
