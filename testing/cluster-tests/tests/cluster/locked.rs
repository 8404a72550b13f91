//! An operator's transaction locks rows through a rolling deploy. The workers have the default settings.

use std::time::Duration;

use keylane_cluster_tests::{event::Step, sickness::GATED_KEYS};
use tokio::time::{Instant, sleep};

use crate::{cluster::Cluster, database::Target, stop_all, worker::Worker};

pub(crate) async fn locked_rows_in_a_deploy_of_partitions<T: Target>(store: &str) {
    in_both_forms::<T>(&format!("lp{}", &store[..2]), "default", "default-transactional").await;
}

pub(crate) async fn locked_rows_in_a_deploy_of_claims<T: Target>(store: &str) {
    in_both_forms::<T>(&format!("lc{}", &store[..2]), "default-claimed", "default-claimed-transactional")
        .await;
}

async fn in_both_forms<T: Target>(name: &str, plain: &'static str, transactional: &'static str) {
    for (number, (mode, rows)) in [(plain, 200), (transactional, 200), (plain, 1)].into_iter().enumerate() {
        delay_only_their_keys(Cluster::<T>::new(&format!("{name}{number}"), mode).await, rows).await;
    }
}

async fn delay_only_their_keys<T: Target>(mut cluster: Cluster<T>, rows: u32) {
    let seconds = std::env::var("KEYLANE_LOCK_SECONDS").map_or(60.0, |text| text.parse().expect("seconds"));
    let mut workers = Vec::new();
    for _ in 0..3 {
        workers.push(cluster.worker().await);
    }
    let lock = lock_during_calls(&mut cluster, &mut workers, rows).await;
    // Long enough for an ejection, and for a lease to run out.
    cluster.feed(10, seconds * 0.7).await;
    for step in 1..=3 {
        cluster.schedule_steps(of_locked_keys(rows, step)).await;
        workers.push(cluster.worker().await);
        let (graceful, ()) = tokio::join!(workers.remove(0).stop(), cluster.feed(10, seconds * 0.1));
        assert!(graceful, "{}", cluster.mode);
    }
    drop(lock);
    let unlocked = Instant::now();
    cluster.wait_until_empty().await;
    let resumed = unlocked.elapsed();
    stop_all(workers).await;

    let others = Vec::from_iter(cluster.timelines().into_iter().filter(|event| event.key < GATED_KEYS));
    let longest = others.iter().map(|event| event.wait()).max().expect("events");
    let what = format!("{} {}, {rows} rows", cluster.prefix, cluster.mode);
    println!("{what}: other keys waited {longest:.1?}; the locked ones had caught up after {resumed:.1?}");
    assert!(longest < Duration::from_secs(20), "{what}");
    if cluster.mode.ends_with("transactional") {
        let effects =
            format!("SELECT count(*), count(DISTINCT k * 100000 + step) FROM {}effect", cluster.prefix);
        assert_eq!(T::numbers(&cluster.pool, effects).await, [[cluster.events.len() as i64; 2]], "{what}");
    } else {
        assert!(others.iter().all(|event| event.delivered.len() == 1), "{what}");
    }
    for journal in &cluster.journals {
        let log = std::fs::read_to_string(journal.with_extension("log")).expect("log");
        assert!(!log.contains("eject"), "{what}: {log}");
    }
    cluster.erase().await;
}

fn of_locked_keys(keys: u32, step: u32) -> Vec<Step> {
    (0..keys).map(|key| Step { key: GATED_KEYS + key, step }).collect()
}

/// Updates half of the rows and deletes the others, once the workers have had a poll to read them.
async fn lock_during_calls<T: Target>(
    cluster: &mut Cluster<T>,
    workers: &mut [Worker],
    rows: u32,
) -> Box<dyn Send> {
    for worker in &mut *workers {
        worker.toggle_gate().await;
    }
    sleep(Duration::from_secs(5)).await;
    cluster.schedule_steps(of_locked_keys(rows, 0)).await;
    sleep(Duration::from_secs(3)).await;
    let table = format!("{}record", cluster.prefix);
    let ids = T::numbers(&cluster.pool, format!("SELECT id FROM {table}")).await.concat();
    assert_eq!(ids.len(), rows as usize);
    let statements = ids.iter().map(|id| match id % 2 {
        0 => format!("DELETE FROM {table} WHERE id = {id}"),
        _ => format!("UPDATE {table} SET last_error = 'edited' WHERE id = {id}"),
    });
    let lock = T::uncommitted(&cluster.pool, Vec::from_iter(statements).join("; ")).await;
    for worker in workers {
        worker.toggle_gate().await;
    }
    lock
}
