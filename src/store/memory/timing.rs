//! Periodic events.

use async_trait::async_trait;

use super::{rows::Row, store::MemoryStore};
use crate::{
    rules::periodic::Progress,
    store::{Advance, OptionalTable, Schedules, SchemaError, StoreError, TimingStore},
};

#[async_trait]
impl TimingStore for MemoryStore {
    async fn check_table(&self, _: OptionalTable) -> Result<(), SchemaError> {
        Ok(())
    }

    async fn schedules(&self) -> Result<Schedules, StoreError> {
        self.call("read schedules", |outbox, now| Schedules {
            now: self.client.shared.wall_of(now),
            progress: outbox.periodic.clone(),
        })
        .await
    }

    async fn readable_schedules(&self) -> Result<Option<Schedules>, StoreError> {
        self.schedules().await.map(Some)
    }

    async fn advance_schedule(&self, advance: Advance<'_>) -> Result<bool, StoreError> {
        let Advance { name, from, to, records, .. } = advance;
        self.call("tick", |outbox, now| {
            if outbox.periodic.get(name) != from.as_ref() {
                return false;
            }
            outbox.periodic.insert(name.to_owned(), to);
            for record in records {
                let id = outbox.draw_id();
                outbox.records.insert(id, Row::pending(record.clone(), now));
            }
            true
        })
        .await
    }

    async fn forget_schedule(&self, name: &str, progress: Progress) -> Result<(), StoreError> {
        self.call("forget schedule", |outbox, _| {
            outbox.periodic.retain(|of, stored| of != name || *stored != progress)
        })
        .await
    }
}
