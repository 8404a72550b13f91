//! A running outbox on SQLite whose records fail on request.

use std::{
    fs,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use keylane::{
    Config, HandlerError, Mode, Outbox, OutboxEvent, RecordId, Running, ScheduleOptions, State,
    admin::{Failures, Filter},
    handlers, outbox_handler,
    sqlx::{
        Sqlite, SqlitePool,
        sqlite::{SqliteConnectOptions, SqliteJournalMode},
    },
};
use keylane_dashboard::{Dashboard, Permissions};
use serde::{Deserialize, Serialize};

use crate::client::{Client, until};

/// Markup, a terminal escape, a direction override and URL syntax.
pub(crate) const AWKWARD: &str = "\"'></textarea></title><marquee>\u{1b}[31m\u{202e}&id=1#+%";

/// An item whose error is an outage.
const UNAVAILABLE: &str = "unavailable";

#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "order.placed", key = "{key}")]
struct Order {
    key: String,
    item: String,
    error: Option<String>,
}

#[derive(Default)]
struct Warehouse {
    fixed: bool,
    shipped: Vec<String>,
}

type Shared = Arc<Mutex<Warehouse>>;

#[outbox_handler(id = "shipping")]
async fn ship(order: Order, State(warehouse): State<Shared>) -> Result<(), HandlerError> {
    let mut warehouse = warehouse.lock().unwrap();
    if let Some(error) = order.error.filter(|_| !warehouse.fixed) {
        return Err(match order.item == UNAVAILABLE {
            true => HandlerError::new(error).uncounted(Duration::from_millis(200)),
            false => HandlerError::permanent(error),
        });
    }
    warehouse.shipped.push(order.item);
    Ok(())
}

pub(crate) struct TempDir(pub(crate) PathBuf);

impl TempDir {
    pub(crate) fn new() -> Self {
        let path = std::env::temp_dir().join(format!("keylane-dashboard-{}", uuid::Uuid::now_v7()));
        fs::create_dir(&path).unwrap();
        Self(path)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

pub(crate) struct Shop {
    pub(crate) outbox: Outbox<Sqlite>,
    pub(crate) running: Running,
    pub(crate) pool: SqlitePool,
    table: Failures,
    warehouse: Shared,
    _dir: TempDir,
}

impl Shop {
    pub(crate) async fn open() -> Self {
        Self::with(Mode::default(), Failures::Records).await
    }

    /// `table` is where failed records end up.
    pub(crate) async fn with(mode: Mode, table: Failures) -> Self {
        let dir = TempDir::new();
        let file = SqliteConnectOptions::new().filename(dir.0.join("shop.db")).create_if_missing(true);
        let pool = SqlitePool::connect_with(file.journal_mode(SqliteJournalMode::Wal)).await.unwrap();
        let mut config = Config::default();
        config.mode = mode;
        config.database.call_timeout = Duration::from_secs(15);
        config.delivery.poll_interval = Duration::from_millis(100);
        if mode != Mode::Claimed {
            config.cluster.heartbeat_interval = Duration::from_millis(300);
            config.cluster.rebalance_interval = Duration::from_millis(500);
        }
        let [handler] = handlers![ship];
        let handler =
            if matches!(table, Failures::DeadLetters) { handler.dead_letter_table() } else { handler };
        let warehouse = Shared::default();
        let builder = Outbox::builder(pool.clone()).config(config).state(warehouse.clone());
        let outbox = builder.handlers([handler]).build().await.unwrap();
        outbox.migrate().await.unwrap();
        let running = outbox.start().await.unwrap();
        Self { outbox, running, pool, table, warehouse, _dir: dir }
    }

    pub(crate) fn dashboard(&self) -> Dashboard {
        Dashboard::new(self.outbox.admin())
    }

    /// A client with all permissions.
    pub(crate) async fn operator(&self) -> Client {
        Client::of(self.dashboard().local_permissions(Permissions::default().payloads(true).actions(true)))
            .await
    }

    /// The item is in the payload and in a header.
    pub(crate) async fn order(&self, key: &str, item: &str, error: Option<&str>) {
        let order = Order { key: key.into(), item: item.into(), error: error.map(Into::into) };
        let options = || ScheduleOptions::new().header("item", item);
        self.outbox
            .transaction(async |tx| self.outbox.schedule_with(tx, &order, options()).await)
            .await
            .unwrap();
    }

    /// Schedules a record and waits until it has failed.
    pub(crate) async fn fail(&self, key: &str, item: &str, error: &str) -> RecordId {
        let before = self.failed().await.len();
        self.order(key, item, Some(error)).await;
        until("the failure", async || self.failed().await.len() > before).await;
        self.failed().await[before]
    }

    /// Makes a record wait for its target since 16 minutes ago.
    pub(crate) async fn stall(&self, error: &str) {
        self.order("stalled", UNAVAILABLE, Some(error)).await;
        let older = "UPDATE outbox_lane SET since = since - 960000000 WHERE record_key = 'stalled'";
        until("the retry", async || {
            keylane::sqlx::query(older).execute(&self.pool).await.unwrap().rows_affected() == 1
        })
        .await;
    }

    pub(crate) async fn failed(&self) -> Vec<RecordId> {
        let failures = self.outbox.admin().failures(self.table, &Filter::all(), 0, 1000).await.unwrap();
        failures.iter().map(|failure| failure.id).collect()
    }

    /// Makes every later attempt succeed.
    pub(crate) fn fix(&self) {
        self.warehouse.lock().unwrap().fixed = true;
    }

    pub(crate) async fn ships(&self, items: &[&str]) {
        let shipped = || self.warehouse.lock().unwrap().shipped.clone();
        until("the deliveries", async || shipped().len() >= items.len()).await;
        assert_eq!(shipped(), items);
    }
}
