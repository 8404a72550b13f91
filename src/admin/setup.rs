//! Which outbox this is, and what is doubtful about its setup.

use xxhash_rust::xxh3::xxh3_64;

use super::{Admin, Warning};
use crate::store::StoreError;

impl Admin {
    /// Eight hex digits that distinguish this outbox from others, also within one database. They reveal nothing about
    /// the connection and survive a failover. The CLI compares them with `--expect-outbox`. `None` if the tables are
    /// missing.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// if let Some(fingerprint) = admin.fingerprint().await? {
    ///     println!("keylane failed retry {record} --expect-outbox {fingerprint}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn fingerprint(&self) -> Result<Option<String>, StoreError> {
        let identity = self.store.identity().await?;
        let hash = xxh3_64(format!("{} {identity}", self.table_prefix).as_bytes()) >> 32;
        Ok((!matches!(&*identity, "" | "none")).then(|| format!("{hash:08x}")))
    }

    /// Looks for setups of PostgreSQL that can work, but often are mistakes: row-level security that restricts this user,
    /// and tables or routines in an unexpected schema. Workers log the same when they start. On any database, it also names the
    /// indexes that a migration has left out.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// for warning in admin.warnings().await? {
    ///     println!("{}: {}", warning.problem, warning.remedy);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn warnings(&self) -> Result<Vec<Warning>, StoreError> {
        Ok([self.store.warnings().await?, self.store.index_warnings().await?].concat())
    }
}
