//! The lock and the inbox under continuous use.

use std::{cell::Cell, time::Duration};

use keylane_inbox::{Inbox, InboxDatabase, OnceError};
use keylane_lock::{LockClient, LockDatabase, LockError};
use keylane_sql::Kind;
use keylane_testkit::outbox::recorder::eventually;
use sqlx::Pool;
use tokio::time::{sleep, timeout};

use crate::workload::PATIENCE;

const PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Companions {
    /// The fencing token of the latest holder.
    token: Cell<i64>,
    holds: Cell<u32>,
    messages: Cell<u32>,
}

impl Companions {
    pub(crate) async fn run<DB: LockDatabase + InboxDatabase>(&self, url: &str, done: &Cell<bool>) {
        let prefix = crate::unique_prefix();
        let open = || Pool::<DB>::connect_lazy(url).unwrap();
        let client =
            || LockClient::builder(open()).table_prefix(&prefix).lease(PATIENCE * 2).build().unwrap();
        client().migrate().await.unwrap();
        tokio::join!(self.contend(client(), done), self.contend(client(), done), self.consume(open, done));
        println!("{} lock holders, {} inbox messages", self.holds.get(), self.messages.get());
    }

    pub(crate) async fn progress(&self) {
        for (what, count) in [("lock holders", &self.holds), ("inbox messages", &self.messages)] {
            let wanted = count.get() + 5;
            eventually(what, async || (count.get() >= wanted).then_some(())).await;
        }
    }

    async fn contend<DB: LockDatabase>(&self, locks: LockClient<DB>, done: &Cell<bool>) {
        while !done.get() {
            let held = async {
                let guard = locks.lock("report").await?;
                if guard.is_held() {
                    assert!(self.token.replace(guard.token()) < guard.token(), "a token went back");
                    self.holds.set(self.holds.get() + 1);
                    sleep(PAUSE).await;
                    assert!(self.token.get() == guard.token() || !guard.is_held(), "two holders");
                }
                guard.release().await
            };
            if let Err(error) = held.await {
                assert!(error.is_retryable() || matches!(error, LockError::Lost { .. }), "{error}");
                sleep(PAUSE).await;
            }
        }
    }

    /// Redelivers each message until it is acknowledged, as a broker does.
    async fn consume<DB: InboxDatabase>(&self, open: impl Fn() -> Pool<DB>, done: &Cell<bool>) {
        let prefix = crate::unique_prefix();
        let inbox = Inbox::builder(open()).table_prefix(&prefix).build().unwrap();
        inbox.migrate().await.unwrap();
        let create = format!("CREATE TABLE {prefix}effect (id SERIAL PRIMARY KEY, message BIGINT NOT NULL)");
        DB::script(&mut open().acquire().await.unwrap(), &create).await.unwrap();
        let mut acknowledged = false;
        while !(done.get() && acknowledged) {
            let id = self.messages.get().to_string();
            let insert = format!("INSERT INTO {prefix}effect (message) VALUES ({id})");
            let ran =
                timeout(PATIENCE, inbox.run(&id, "group", async |tx| DB::script(tx, &insert).await)).await;
            if let Ok(Err(error)) = &ran {
                assert!(error.is_retryable() || matches!(error, OnceError::Work(_)), "{error}");
            }
            acknowledged = matches!(ran, Ok(Ok(_)));
            self.messages.set(self.messages.get() + u32::from(acknowledged));
            sleep(PAUSE).await;
        }
        let select = format!("SELECT message FROM {prefix}effect ORDER BY message");
        let mut conn = open().acquire().await.unwrap();
        let rows = DB::query(&mut conn, &select, Vec::new(), &[Kind::Int], true).await.unwrap();
        let effects = Vec::from_iter(rows.iter().filter_map(|row| row.int(0)));
        assert_eq!(effects, Vec::from_iter(0..i64::from(self.messages.get())));
    }
}
