//! One side of a check: the connections of a worker and of a producer.

use std::{sync::Arc, time::Duration};

use keylane::{
    Config, RecordId,
    admin::InstanceId,
    inner::{Due, NewInstance, NewRecord, Store},
    partition::Partition,
};
use tokio::time::sleep;
use uuid::Uuid;

use super::{
    node::{Node, Session},
    report::Outcome,
};

/// Another writable host may lag. It is polled this often, this far apart.
pub(super) const POLLS: usize = 200;
pub(super) const POLL: Duration = Duration::from_millis(50);

pub(super) struct Process {
    pub(super) store: Arc<dyn Store>,
    session: Session,
    config: Config,
}

impl Process {
    /// Two processes on an empty outbox.
    pub(super) async fn pair(one: &Node, other: &Node, config: &Config) -> Outcome<[Self; 2]> {
        let open = async |node: &Node| -> Outcome<Self> {
            Ok(Self {
                store: node.store(config)?,
                session: node.session(config).await?,
                config: config.clone(),
            })
        };
        let (mut one, mut other) = (open(one).await?, open(other).await?);
        one.sql("DELETE FROM {outbox}record WHERE id > 0").await?;
        other.until_rows("SELECT id FROM {outbox}record", 0).await?;
        Ok([one, other])
    }

    /// Runs a statement in which `{outbox}` is the scratch prefix. Returns the first column.
    pub(super) async fn sql(&mut self, sql: &str) -> Outcome<Vec<String>> {
        self.session.texts(&sql.replace("{outbox}", &self.session.qualifier(&self.config))).await
    }

    pub(super) async fn until_rows(&mut self, sql: &str, count: usize) -> Outcome<Vec<String>> {
        for _ in 0..POLLS {
            let rows = self.sql(sql).await?;
            if rows.len() == count {
                return Ok(rows);
            }
            sleep(POLL).await;
        }
        Err("a commit did not become visible on the other connection".into())
    }

    /// Inserts one record per key, in one statement.
    pub(super) async fn insert(&mut self, keys: impl IntoIterator<Item = impl ToString>) -> Outcome {
        let records = Vec::from_iter(keys.into_iter().map(|key| record(key.to_string())));
        self.session.insert(&records).await
    }

    /// Commits a record, and waits until the peer sees it.
    pub(super) async fn schedule(&mut self, peer: &mut Self) -> Outcome<RecordId> {
        let key = Uuid::now_v7();
        self.insert([key]).await?;
        let found = peer
            .until_rows(&format!("SELECT id FROM {{outbox}}record WHERE record_key = '{key}'"), 1)
            .await?;
        Ok(found.concat().parse()?)
    }

    /// Locks a row until [`unlock`](Self::unlock). A call of the store then pauses in the middle of its transaction.
    pub(super) async fn lock(&mut self, table: &str, row: &str) -> Outcome {
        self.sql("BEGIN").await?;
        self.sql(&format!("SELECT 1 FROM {{outbox}}{table} WHERE {row} FOR UPDATE")).await.map(drop)
    }

    pub(super) async fn unlock(&mut self) -> Outcome {
        self.sql("ROLLBACK").await.map(drop)
    }

    /// Joins as a new instance, and waits until the peer sees it.
    pub(super) async fn join(&self, peer: &mut Self) -> Outcome<InstanceId> {
        let (id, version) = (InstanceId::generate(), env!("CARGO_PKG_VERSION").to_owned());
        self.store.join(&NewInstance { id, name: "certify".to_owned(), version, fence_rows: 1 }).await?;
        peer.until_rows(&format!("SELECT 1 FROM {{outbox}}instance WHERE instance_id = '{id}'"), 1).await?;
        Ok(id)
    }
}

fn record(key: String) -> NewRecord {
    NewRecord {
        event_id: Uuid::now_v7(),
        partition: Partition::of(&key),
        key,
        handler: "certify".into(),
        record_type: "certify".into(),
        content_type: "application/json".into(),
        payload: b"{}".to_vec(),
        headers: Default::default(),
        due: Due::Now,
        deadline: None,
        dedup_key: None,
    }
}
