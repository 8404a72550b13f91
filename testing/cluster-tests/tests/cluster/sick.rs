//! One worker keeps beating but cannot deliver. All have the default settings, so each case takes minutes.

use std::time::Duration;

use keylane::admin::TroubleCause;
use keylane_cluster_tests::sickness::{HANGS, LEAKED_POOL, MOSTLY_REFUSED, NO_FILES, ONE_FILE, REFUSED};

use crate::{cluster::Cluster, database::Target, stop_all};

const LONGEST_WAIT: Duration = Duration::from_secs(120);

pub(crate) async fn a_sick_worker_stalls_no_key<T: Target>(store: &str) {
    for (number, fault) in [NO_FILES, REFUSED, HANGS, LEAKED_POOL].into_iter().enumerate() {
        let (mode, cause) = match fault {
            LEAKED_POOL => ("default-transactional", TroubleCause::Transactions),
            _ => ("default", TroubleCause::Handler),
        };
        let mut cluster = Cluster::<T>::new(&format!("sic{number}{}", &store[..2]), mode).await;
        let mut workers = cluster.workers(3).await;
        cluster.feed(10, 10.0).await;
        let sick = workers[0].instance();
        workers[0].send(fault).await;
        let (admin, mut troubled) = (cluster.outbox.admin(), Vec::new());
        for _ in 0..24 {
            cluster.feed(10, 5.0).await;
            troubled = admin.overview().await.expect("overview").troubled;
            if troubled.iter().any(|worker| worker.ejected && !worker.instance.state.is_live()) {
                break;
            }
        }
        let [worker] = &troubled[..] else { panic!("{fault}: {troubled:?}") };
        assert_eq!((worker.instance.id.to_string(), worker.ejected), (sick, true), "{fault}");
        assert_eq!((worker.trouble.cause, worker.delivering_peers), (cause, 2), "{fault}");
        cluster.verdict().await;
        let longest = cluster.longest_wait();
        println!("{fault}: the longest wait was {longest:.0?}; {worker}");
        assert!(longest < LONGEST_WAIT, "{fault}: {longest:?}");
        assert_eq!(cluster.dead().await, 0, "{fault}");

        let mut sick = workers.remove(0);
        stop_all(workers).await;
        if fault == NO_FILES {
            // Without peers it rejoins at once. It cannot connect, and then cannot start its heartbeat.
            tokio::time::sleep(Duration::from_secs(12)).await;
            sick.send(ONE_FILE).await;
            let has_tried = async || sick.log().contains("the heartbeat thread could not be started");
            cluster.wait("the sick worker tries to rejoin", has_tried).await;
        }
        assert!(sick.stop().await, "{fault}: its workers have not ended by themselves");
        cluster.erase().await;
    }
}

pub(crate) async fn a_sick_worker_stalls_no_key_while_mail_is_down<T: Target>(_: &str) {
    stalls_no_key(Cluster::<T>::new("mail", "default-mail").await, REFUSED, 500).await;
}

pub(crate) async fn a_sick_worker_stalls_no_key_with_rare_successes<T: Target>(_: &str) {
    stalls_no_key(Cluster::<T>::new("rare", "default").await, MOSTLY_REFUSED, 500).await;
}

pub(crate) async fn a_sick_worker_stalls_no_key_of_twenty<T: Target>(_: &str) {
    stalls_no_key(Cluster::<T>::new("twenty", "default").await, REFUSED, 20).await;
}

/// Lasts through the worker's rejoin and its second ejection.
async fn stalls_no_key<T: Target>(mut cluster: Cluster<T>, fault: &str, keys: u32) {
    cluster.keys = keys;
    let mut workers = cluster.workers(3).await;
    cluster.feed(10, 20.0).await;
    // It owns nine of the twenty keys. The first worker owns only three, which are too few for an ejection.
    workers[1].send(fault).await;
    cluster.feed(10, 180.0).await;
    let longest = cluster.longest_wait();
    println!("{}: the longest wait was {longest:.0?}", cluster.prefix);
    assert!(longest < LONGEST_WAIT, "{longest:?}; journals in {}", cluster.folder.display());
    assert_eq!(cluster.dead().await, 0);
    stop_all(workers).await;
    cluster.erase().await;
}
