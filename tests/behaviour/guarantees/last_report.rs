//! A database finishes a statement whose client has gone. A worker's last report therefore waits for the one in flight,
//! which would overwrite it.

use std::time::Duration;

use keylane::Mode;
use tokio::time::{Instant, sleep};

use super::{
    leases::s,
    replicas::{Cluster, Condition, Fault},
};

const SLOW: Duration = Duration::from_millis(400);
const STEP: Duration = Duration::from_millis(10);

fn reports(condition: &Condition) -> usize {
    condition.calls.lock().unwrap().iter().filter(|call| **call == "report").count()
}

async fn working(mode: Mode) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.config.mode = mode;
    cluster.with(1).await
}

async fn ejected() -> Cluster {
    let mut cluster = Cluster::new().with(2).await;
    cluster.replicas[0].set(Fault::Errors);
    cluster.traffic(60).await;
    assert_eq!(cluster.departures(), [1, 0]);
    cluster
}

/// Returns as the first replica begins a report that takes this long, like all its further ones.
async fn until_reporting(cluster: &mut Cluster, takes: Duration) {
    let (before, began) = (reports(&cluster.replicas[0].condition), Instant::now());
    cluster.replicas[0].set(Fault::SlowReports(takes));
    while reports(&cluster.replicas[0].condition) == before {
        assert!(began.elapsed() < s(60), "no report");
        cluster.burst(1, |number| format!("order-{number}")).await;
        sleep(STEP).await;
    }
}

async fn assert_reports_in_turn(mut cluster: Cluster) {
    until_reporting(&mut cluster, SLOW).await;
    let replica = cluster.replicas.remove(0);
    let (before, id) = (reports(&replica.condition), replica.running.instance());
    let shutdown = tokio::spawn(replica.running.shutdown());
    sleep(SLOW - STEP * 2).await;
    assert_eq!(reports(&replica.condition), before, "the earlier report is still in flight");
    assert!(shutdown.await.unwrap().graceful);
    assert_eq!(reports(&replica.condition), before + 1);
    let overview = cluster.admin().overview().await.unwrap();
    assert!(overview.workers.iter().all(|worker| worker.instance.id != id), "{:?}", overview.workers);
    assert!(overview.troubled.is_empty(), "{:?}", overview.troubled);
}

#[tokio::test(start_paused = true)]
async fn it_follows_the_report_in_flight_in_partitioned_mode() {
    assert_reports_in_turn(working(Mode::Partitioned).await).await;
}

#[tokio::test(start_paused = true)]
async fn it_follows_the_report_in_flight_in_claimed_mode() {
    assert_reports_in_turn(working(Mode::Claimed).await).await;
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn it_follows_the_report_in_flight_after_an_ejection() {
    assert_reports_in_turn(ejected().await).await;
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn reports_that_hang_delay_a_shutdown_by_two_seconds_at_most() {
    for mut cluster in [working(Mode::Partitioned).await, working(Mode::Claimed).await, ejected().await] {
        until_reporting(&mut cluster, s(600)).await;
        let began = Instant::now();
        assert!(cluster.replicas.remove(0).running.shutdown().await.graceful);
        assert!(began.elapsed() < s(2) + SLOW, "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_between_reports_does_not_wait() {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        let mut cluster = working(mode).await;
        let began = Instant::now();
        assert!(cluster.replicas.remove(0).running.shutdown().await.graceful);
        assert!(began.elapsed() < SLOW, "{mode:?}: {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_forced_shutdown_waits_for_no_report() {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        let mut cluster = Cluster::new();
        (cluster.config.mode, cluster.config.cluster.graceful_shutdown_timeout) = (mode, s(1));
        let mut cluster = cluster.with(1).await;
        until_reporting(&mut cluster, s(600)).await;
        cluster.replicas[0].set(Fault::Hangs);
        cluster.traffic(2).await;
        let began = Instant::now();
        assert!(!cluster.replicas.remove(0).running.shutdown().await.graceful);
        assert!(began.elapsed() < s(1) + SLOW, "{mode:?}: {:?}", began.elapsed());
    }
}
