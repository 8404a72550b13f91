//! The service that the dashboard watches: one event and two handlers.

use std::{error::Error, io, path::Path, time::Duration};

use keylane::{
    Config, Delivery, HandlerError, Outbox, OutboxEvent, handlers, outbox_handler,
    sqlx::{
        Sqlite, SqlitePool,
        sqlite::{SqliteConnectOptions, SqliteJournalMode},
    },
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

pub(crate) type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "flight.reported", key = "aircraft-{tail}")]
pub(crate) struct Flight {
    carrier: String,
    flight: u32,
    tail: String,
    origin: String,
    dest: String,
    scheduled: String,
    departed: Option<String>,
    arr_delay_min: Option<i32>,
    distance_mi: u64,
}

#[outbox_handler(id = "logbook")]
async fn log_flight(event: Flight) -> Result<(), HandlerError> {
    sleep(Duration::from_millis(event.distance_mi / 20)).await;
    let Flight { carrier, flight, .. } = &event;
    if event.tail.is_empty() {
        return Err(HandlerError::permanent(format!("flight {carrier}{flight} has no aircraft")));
    }
    if event.departed.is_none() {
        return Err(HandlerError::permanent(format!("flight {carrier}{flight} has no departure time")));
    }
    Ok(())
}

#[outbox_handler(id = "compensation", retry(fixed, delay = "5s", max_retries = 3))]
async fn compensate(event: Flight, delivery: &Delivery) -> Result<(), HandlerError> {
    sleep(Duration::from_millis(10)).await;
    match event.arr_delay_min {
        Some(delay @ 240..) => {
            Err(HandlerError::permanent(format!("a delay of {delay} minutes needs approval")))
        }
        Some(120..) if delivery.attempt == 1 => Err(HandlerError::new("the voucher service timed out")),
        _ => Ok(()),
    }
}

pub(crate) async fn open(name: &str, file: &Path) -> Result<Outbox<Sqlite>> {
    let options = SqliteConnectOptions::new().filename(file).create_if_missing(true);
    let pool = SqlitePool::connect_with(options.journal_mode(SqliteJournalMode::Wal)).await?;
    let mut config = Config::default();
    config.delivery.poll_interval = Duration::from_millis(100);
    config.database.call_timeout = Duration::from_secs(5);
    config.cluster.heartbeat_interval = Duration::from_secs(3);
    config.cluster.rebalance_interval = Duration::from_secs(4);
    config.cluster.stale_instance_timeout = Duration::from_secs(12);
    config.cluster.instance_name = Some(name.to_owned());
    let [logbook, compensation] = handlers![log_flight, compensate];
    Ok(Outbox::builder(pool)
        .config(config)
        .handlers([logbook, compensation.dead_letter_table()])
        .build()
        .await?)
}

/// Delivers until standard input closes, so a replica never outlives its parent.
pub(crate) async fn run(name: &str, file: &Path) -> Result<()> {
    let outbox = open(name, file).await?;
    let running = outbox.start().await?;
    tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink())).await??;
    running.shutdown().await;
    Ok(())
}
