//! A week of real flights in the dashboard, on SQLite.
//!
//! ```text
//! cargo run -p keylane-dashboard --example dashboard
//! ```
//!
//! Three processes deliver the flights. Every minute one is killed, the others take over its partitions, and a
//! replacement joins. A cancelled flight blocks its aircraft until you discard it or give it a departure time.
#![allow(clippy::print_stdout)]

mod service;

use std::{collections::VecDeque, env, fs, future, path::Path, process, process::Stdio, time::Duration};

use keylane::{Outbox, sqlx::Sqlite};
use keylane_dashboard::{Dashboard, Permissions};
use tokio::{
    net::TcpListener,
    process::{Child, Command},
    time::sleep,
};

use crate::service::{Flight, Result};

/// See `DATA.md` next to the file.
const WEEK: &str = include_str!("../../../../examples/flights/flights-week.csv");
const MINUTES: usize = 15;

#[tokio::main]
async fn main() -> Result<()> {
    match &env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => {}
        [flag, name, file] if flag == "--replica" => return service::run(name, Path::new(file)).await,
        _ => return Err("this example takes no arguments".into()),
    }
    tracing_subscriber::fmt().with_env_filter("keylane_dashboard=info").init();
    let dir = env::temp_dir().join(format!("keylane-dashboard-{}", process::id()));
    fs::create_dir(&dir)?;
    let result = show(&dir.join("flights.db")).await;
    // Windows refuses this while a connection is still closing.
    let _ = fs::remove_dir_all(&dir);
    result
}

async fn show(file: &Path) -> Result<()> {
    let outbox = service::open("dashboard", file).await?;
    outbox.migrate().await?;
    let dashboard = Dashboard::new(outbox.admin())
        .title("flights")
        .local_permissions(Permissions::default().payloads(true).actions(true));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("Open http://{}/ (runs for {MINUTES} minutes; Ctrl-C stops it)", listener.local_addr()?);
    tokio::select! {
        result = dashboard.serve(listener, future::pending()) => Ok(result?),
        result = schedule_flights(&outbox) => result,
        result = run_replicas(file) => result,
        result = tokio::signal::ctrl_c() => Ok(result?),
    }
}

/// Replays the week in a loop.
async fn schedule_flights(outbox: &Outbox<Sqlite>) -> Result<()> {
    let week: csv::Result<Vec<Flight>> = csv::Reader::from_reader(WEEK.as_bytes()).deserialize().collect();
    for flights in week?.chunks(6).cycle() {
        outbox.transaction(async |tx| outbox.schedule_all(tx, flights).await).await?;
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

async fn run_replicas(file: &Path) -> Result<()> {
    let mut replicas = (1..=3).map(|number| start(number, file)).collect::<Result<VecDeque<_>>>()?;
    for number in 1..=MINUTES {
        sleep(Duration::from_secs(30)).await;
        replicas.pop_front().ok_or("no replica is left")?.kill().await?;
        println!("Killed replica-{number}: watch the others take over its partitions");
        sleep(Duration::from_secs(30)).await;
        replicas.push_back(start(number + 3, file)?);
    }
    Ok(())
}

fn start(number: usize, file: &Path) -> Result<Child> {
    let name = format!("replica-{number}");
    println!("Starting {name}");
    let mut command = Command::new(env::current_exe()?);
    Ok(command.args(["--replica", &name]).arg(file).stdin(Stdio::piped()).kill_on_drop(true).spawn()?)
}
