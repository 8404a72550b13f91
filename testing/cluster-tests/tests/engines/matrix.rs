//! The primary is replaced under all workloads at once.

use std::cell::Cell;

use keylane::Mode;
use keylane_checker::What;
use keylane_inbox::InboxDatabase;
use keylane_lock::LockDatabase;
use keylane_testkit::outbox::target::{MySqlTarget, PostgresTarget, SqlTarget};
use sqlx::{MySql, Pool, Postgres};
use tokio::{join, process::Command, time::Instant};

use crate::{
    companions::Companions,
    url_of,
    workload::{Open, Workload},
};

fn open<DB: sqlx::Database>(cluster: &str) -> Pool<DB> {
    Pool::connect_lazy(&url_of(cluster)).unwrap()
}

pub(crate) async fn on_postgres(cluster: &str, fault: &str) {
    run::<PostgresTarget, Postgres>(&|| open(cluster), cluster, Some(fault)).await;
}

pub(crate) async fn on_mysql(cluster: &str, fault: &str) {
    run::<MySqlTarget, MySql>(&|| open(cluster), cluster, Some(fault)).await;
}

pub(crate) async fn without_a_fault(cluster: &str) {
    run::<MySqlTarget, MySql>(&|| open(cluster), cluster, None).await;
}

async fn services(command: &str, cluster: &str) {
    let script = keylane_testkit::url("KEYLANE_SERVICES_COMMAND");
    let status = Command::new(script).args([command, cluster]).status().await.unwrap();
    assert!(status.success(), "dev/services {command} {cluster}");
}

async fn run<T: SqlTarget, DB: LockDatabase + InboxDatabase>(
    open: Open<'_, T>,
    cluster: &str,
    fault: Option<&str>,
) {
    let _ = tracing_subscriber::fmt().with_env_filter("keylane=info").with_test_writer().try_init();
    let ordered = Workload::<T>::start(open, Mode::Partitioned).await;
    let claimed = Workload::<T>::start(open, Mode::Claimed).await;
    let (companions, done, url) = (Companions::default(), Cell::new(false), url_of(cluster));
    let progress = async || join!(ordered.progress(), claimed.progress(), companions.progress());
    let tell = |what: What| [&ordered, &claimed].map(|workload| workload.tell(what.clone()));
    let script = async {
        progress().await;
        if let Some(fault) = fault {
            let began = Instant::now();
            tell(What::FaultBegan { fault: "failover".to_owned(), instance: None });
            services(&format!("{fault}-primary"), cluster).await;
            let replaced = began.elapsed();
            progress().await;
            println!(
                "{cluster}, {fault}: new primary after {replaced:.0?}, progress after {:.0?}",
                began.elapsed()
            );
            // Galera's first node would become a second writer.
            if cluster != "galera" {
                services("heal", cluster).await;
            }
            tell(What::FaultEnded { fault: "failover".to_owned(), instance: None });
        }
        progress().await;
        done.set(true);
    };
    join!(
        script,
        ordered.produce(&done),
        claimed.produce(&done),
        Box::pin(companions.run::<DB>(&url, &done))
    );
    ordered.verdict(fault.is_some()).await;
    claimed.verdict(fault.is_some()).await;
}
