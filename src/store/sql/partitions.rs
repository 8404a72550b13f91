//! The 256 rows of the partition table, and the hash that assigns keys to them.

use super::{
    SqlStore,
    driver::{Driver, Kind},
    statements::{fill, safe},
};
use crate::{
    partition::{PARTITION_COUNT, PARTITION_HASH},
    store::SchemaError,
};

impl<D: Driver> SqlStore<D> {
    pub(super) async fn check_partitions(&self) -> Result<(), SchemaError> {
        const KINDS: &[Kind] = &[Kind::Int, Kind::Int, Kind::Text];
        let meta = self.read("meta", safe(&self.sql.count_partitions), Vec::new(), KINDS).await?;
        let expected = format!("{PARTITION_HASH} % {PARTITION_COUNT}");
        let found = meta.first().map(|row| format!("{} % {}", row.text(2), row.int(1))).unwrap_or_default();
        if found != expected {
            return Err(SchemaError::Hash { found, expected });
        }
        match meta.first().map_or(0, |row| row.int(0)) {
            256 => Ok(()),
            found => Err(SchemaError::Partitions { found }),
        }
    }

    /// Inserts missing rows. Any other problem is left to the checks before a start.
    pub(super) async fn fill_partitions(&self) -> Result<(), SchemaError> {
        if let Err(SchemaError::Partitions { .. }) = self.check_partitions().await {
            let rows = Vec::from_iter((0..PARTITION_COUNT).map(|number| format!("({number})"))).join(", ");
            let insert = fill(&self.sql.fill_partitions, &[("{rows}", rows)]);
            self.write("fill partitions", &insert.0, Vec::new()).await?;
        }
        Ok(())
    }
}
