//! Exports on workers of their own, beside a service that sends mails.

include!("printed/long_jobs.txt");

use std::sync::LazyLock;

use futures::future::join_all;
use keylane::memory::MemoryPool;
use tokio::sync::Semaphore;

use super::{pool_of, printed};
use crate::{
    recorder::{Log, bounded},
    stage::{Stage, until_empty},
    target::PostgresTarget,
};

static BEGUN: LazyLock<Log<i64>> = LazyLock::new(Log::default);
static RECEIPTS: LazyLock<Log<i64>> = LazyLock::new(Log::default);
/// Exports last until this has a permit.
static MAY_END: Semaphore = Semaphore::const_new(0);
/// This export takes five minutes instead, and is in no log.
const TIMED: i64 = -1;
static TIMED_HAS_BEGUN: Semaphore = Semaphore::const_new(0);

async fn write_export(id: i64) -> anyhow::Result<()> {
    if id == TIMED {
        TIMED_HAS_BEGUN.add_permits(1);
        tokio::time::sleep(Duration::from_secs(300)).await;
        return Ok(());
    }
    BEGUN.push(id);
    drop(MAY_END.acquire().await?);
    Ok(())
}

async fn send_receipt(id: i64) -> anyhow::Result<()> {
    RECEIPTS.push(id);
    Ok(())
}

async fn sorted_once_it_has(count: usize, log: &Log<i64>) -> Vec<i64> {
    let mut ids =
        log.until(&format!("{count} calls"), |ids| (ids.len() >= count).then(|| ids.to_vec())).await;
    ids.sort_unstable();
    ids
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn exports_spread_over_their_workers_and_mails_pass_their_deploy() {
    printed(include_str!("printed/long_jobs.txt"));
    let stage = Stage::<PostgresTarget>::bare().await.unwrap();
    let (service, mailer) = Service::start(pool_of(&stage).await).await.unwrap();
    let start_worker = async || start_export_worker(pool_of(&stage).await).await.unwrap();
    let too_early = service.request_export(0).await.unwrap_err();
    assert!(format!("{too_early:#}").contains("no handler takes record type"), "{too_early:#}");

    // The first worker finds all twelve, and could claim them all.
    start_worker().await.shutdown().await;
    for id in 1..=12 {
        service.request_export(id).await.unwrap();
    }
    let workers = [start_worker().await, start_worker().await, start_worker().await];
    assert_eq!(sorted_once_it_has(6, &BEGUN).await.len(), 6);

    let mail_during_deploy = async {
        service.request_export(13).await.unwrap();
        assert_eq!(sorted_once_it_has(13, &RECEIPTS).await, Vec::from_iter(1..=13));
        MAY_END.add_permits(1);
    };
    let deploy = bounded("the deploy", join_all(workers.map(Running::shutdown)));
    let (reports, ()) = tokio::join!(deploy, mail_during_deploy);
    assert!(reports.iter().all(|report| report.graceful), "{reports:?}");

    let successor = start_worker().await;
    until_empty(&service.exports).await;
    assert_eq!(sorted_once_it_has(13, &BEGUN).await, Vec::from_iter(1..=13));
    tokio::join!(successor.shutdown(), mailer.shutdown());
    stage.erase().await;
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_an_export_of_five_minutes() {
    let builder = Outbox::builder(MemoryPool::new()).config(export_config());
    let exports = builder.handlers(handlers![export]).build().await.unwrap();
    exports.migrate().await.unwrap();
    let worker = exports.start().await.unwrap();
    exports.transaction(async |tx| exports.schedule(tx, &ExportRequested { id: TIMED }).await).await.unwrap();
    bounded("the export", TIMED_HAS_BEGUN.acquire()).await.unwrap().forget();
    assert!(worker.shutdown().await.graceful);
    assert_eq!(exports.admin().counts().await.unwrap().records, []);
}
