//! Shared rates and accounts.

use async_trait::async_trait;

use super::{client::RowFault, outbox::StoppedRow, store::MemoryStore};
use crate::{
    model::record::RecordId,
    rules::rate::shared::{PURGED_AFTER, Reservation},
    store::{FenceRow, RateStore, StoreError, WantedTurns},
};

#[async_trait]
impl RateStore for MemoryStore {
    async fn locked_rates(&self, _: &[String]) -> Result<Vec<String>, StoreError> {
        self.call("find locked rates", |_, _| Vec::new()).await
    }

    async fn purge_rates(&self, _: &str) -> Result<Option<String>, StoreError> {
        self.call("purge rates", |outbox, now| {
            outbox.rates.retain(|_, until| *until + PURGED_AFTER >= self.client.shared.wall_of(now));
            None
        })
        .await
    }

    async fn wake(&self, fence: FenceRow, ids: &[RecordId]) -> Result<usize, StoreError> {
        self.call("wake", |outbox, now| {
            let is_open = outbox.server() == fence.server
                && outbox.fences.get(&(fence.instance, 0)).is_some_and(|counter| *counter >= 0);
            let mut woken = 0;
            for id in ids.iter().filter(|id| is_open && self.client.row_fault(**id) != Some(RowFault::Locked))
            {
                let is_own = |stop: &StoppedRow| {
                    outbox.claims[stop.lane.partition.index()].owner == Some(fence.instance)
                };
                let is_throttled =
                    outbox.lanes.get(id).is_some_and(|stop| stop.released_to < 0 && is_own(stop));
                if is_throttled && outbox.records.get(*id).is_some_and(|row| row.next_attempt > Some(now)) {
                    woken += usize::from(outbox.records.change(*id, |row| row.next_attempt = Some(now)));
                }
            }
            woken
        })
        .await
    }

    async fn reserve_rates(&self, wanted: &[WantedTurns]) -> Result<Vec<i64>, StoreError> {
        self.call("reserve rate", |outbox, now| {
            let reserve = |WantedTurns { name, limit, turns }: &WantedTurns| {
                let Reservation { time, backdated, horizon } = Reservation::new(*limit, *turns);
                let earliest = self.client.shared.wall_of(now) - backdated;
                let until = outbox.rates.entry(name.clone()).or_insert(earliest);
                if *until > earliest + backdated + horizon {
                    *until = earliest;
                }
                *until = earliest.max(*until) + time;
                until.duration_since(earliest).unwrap_or_default().as_micros() as i64
                    - backdated.as_micros() as i64
            };
            wanted.iter().map(reserve).collect()
        })
        .await
    }
}
