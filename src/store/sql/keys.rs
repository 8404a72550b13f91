//! What is left to do for one key.

use async_trait::async_trait;

use super::{
    SqlStore,
    driver::{Driver, Kind, Value},
    insert::{key_value, partition_value},
    statements::fill,
};
use crate::{
    partition::Partition,
    store::{KeySearch, KeyState, KeyStore, StoreError},
};

#[async_trait]
impl<D: Driver> KeyStore for SqlStore<D> {
    async fn key_state(&self, search: KeySearch<'_>) -> Result<KeyState, StoreError> {
        let KeySearch { key, up_to, limit, horizon } = search;
        let sql = fill(
            &self.sql.key_state,
            &[("{limit}", limit.to_string()), ("{lease}", horizon.as_micros().to_string())],
        );
        let (partition, key, id) =
            (partition_value(D::FAMILY, Partition::of(key)), key_value(D::FAMILY, key), up_to.into());
        let values =
            [&key, &partition, &key, &partition, &id, &key, &id, &partition].map(Value::clone).into();
        let rows = self.call("key state", async {
            let mut conn = self.poll.borrow().await?;
            let rows = D::query(&mut conn, sql, values, &[Kind::Int; 5]).await?;
            conn.keep();
            Ok(rows)
        });
        let state = rows.await?.first().map(|row| KeyState {
            last_id: row.int(0),
            has_work: row.int(1) > 0,
            is_partial: row.int(2).max(row.int(3)).unsigned_abs() >= limit as u64,
            blocked_by: row.optional_int(4),
        });
        Ok(state.unwrap_or(KeyState { is_partial: true, ..KeyState::default() }))
    }
}
