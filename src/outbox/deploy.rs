//! The calls of a deploy before its first worker runs: tables, rights, handlers.

use std::ops::RangeInclusive;

use crate::{
    database::Database,
    outbox::Outbox,
    store::{ErrorClass, Rights, SCHEMA_VERSIONS, SchemaError, StoreError},
    support::availability::when_available,
};

/// Whether the database is starting or busy. A file can only be busy.
fn is_waking<DB: Database>(error: &StoreError) -> bool {
    let is_reply = matches!(error.cause.downcast_ref(), Some(sqlx::Error::Database(_)));
    let may_pass =
        if DB::NAME == "SQLite" { error.class == ErrorClass::Retry } else { error.class.may_pass() };
    error.timed_out || is_reply && may_pass
}

impl<DB: Database> Outbox<DB> {
    /// Creates the tables or upgrades them to this build's version. Several processes may migrate at once.
    /// Tables that a DBA has created from [`migration_script`](Self::migration_script) are accepted, whatever
    /// their version. Tables of a newer build stay unchanged. Missing partition rows are inserted.
    /// On MariaDB and MySQL, missing procedures are created, or a warning is logged if this user may not create them.
    /// On PostgreSQL, new tables grant nothing to the roles of an HTTP API, such as Supabase's `anon`. One that has more
    /// than a producer's privileges loses all, except what a trigger needs to schedule. A user who may not revoke gets a warning.
    /// On PostgreSQL and SQLite, the indexes of large tables are left out, with a warning: `keylane migrate` builds them on PostgreSQL.
    /// A user who may not upgrade tables of version 10 gets a warning, and they stay as they are.
    ///
    /// It waits up to a minute for a server that is starting or does not respond. A refused connection fails at once,
    /// as does a SQLite file that cannot be opened.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// outbox.migrate().await?; // when the service starts, or as a step of a deploy
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`SchemaError`]. A migration on MySQL, and migration 9 on PostgreSQL, may be left half done; running it again
    /// completes it. The others take effect as a whole or not at all.
    pub async fn migrate(&self) -> Result<(), SchemaError> {
        self.migrate_tables().await?;
        self.log_missing_indexes().await;
        Ok(())
    }

    /// What `keylane migrate` does. It also builds the indexes that were left out, which a service must not wait for at each start.
    /// Returns whether none is missing.
    #[doc(hidden)]
    pub async fn migrate_with_indexes(&self) -> Result<bool, SchemaError> {
        self.migrate_tables().await?;
        if let Err(error) = self.inner.store.build_indexes().await {
            tracing::warn!(target: "keylane", %error, "an index was not built");
        }
        Ok(self.log_missing_indexes().await == 0)
    }

    /// Returns the number of warnings. The migration has succeeded even if this read fails.
    async fn log_missing_indexes(&self) -> usize {
        let warnings = self.inner.store.index_warnings().await.unwrap_or_default();
        warnings.iter().for_each(|warning| tracing::warn!(target: "keylane", "{warning}"));
        warnings.len()
    }

    async fn migrate_tables(&self) -> Result<(), SchemaError> {
        // The migration reports other errors itself, with more detail.
        if let Err(error) = when_available(|| self.inner.store.location(), is_waking::<DB>).await
            && is_waking::<DB>(&error)
        {
            return Err(error.into());
        }
        self.inner.check_pool().await?;
        self.inner.store.migrate().await?;
        if let Some(companion) = &self.inner.companion {
            companion.migrate().await?;
        }
        Ok(())
    }

    /// The versions of the schema that this build works with, the oldest and the newest. The migrations of
    /// this build make the version before the newest. Each build works with the schema of the next build: a
    /// deploy may migrate first, and a rollback over one version needs no change of the tables.
    pub const SCHEMA_VERSIONS: RangeInclusive<i64> = SCHEMA_VERSIONS;

    /// The statements of [`migrate`](Self::migrate) for tables of version `from`, for a DBA to run by hand.
    /// Version 0 means no tables. No connection is opened, so a pool made with `connect_lazy` is enough. For
    /// MariaDB and MySQL, the statements are for their command-line clients: `DELIMITER` lines stand around
    /// procedures, which a driver does not know.
    ///
    /// Each migration checks the version of the tables, and sets its own only if all of its steps have succeeded. On
    /// PostgreSQL and SQLite it takes effect as a whole or not at all.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// println!("{}", outbox.migration_script(0)); // the statements that make all tables
    /// # Ok(())
    /// # }
    /// ```
    pub fn migration_script(&self, from: i64) -> String {
        self.inner.store.script(from)
    }

    /// The statements that give a database user the rights of a role, for a DBA to run. `to` is not quoted:
    /// `app` or `'app'@'10.0.%'`. No connection is opened.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// use keylane::admin::Rights;
    ///
    /// let script = outbox.grant_script(Rights::Producer, "shop");
    /// println!("{script}");
    /// # Ok(())
    /// # }
    /// ```
    pub fn grant_script(&self, rights: Rights, to: &str) -> String {
        self.inner.store.grants(rights, to)
    }

    /// Checks what [`start`](Self::start) checks before it joins: the server, that the tables fit this build,
    /// and that the database accepts writes. Changes nothing. If the database is unreachable, returns an
    /// error at once.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// outbox.check().await?; // before a deploy goes on
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`SchemaError`]: what keeps the workers from starting.
    pub async fn check(&self) -> Result<(), SchemaError> {
        self.inner.store.check().await?;
        self.inner.check_optional_tables().await
    }

    /// Publishes the handlers of this outbox for producers, as [`start`](Self::start) does, without starting
    /// to deliver. Events can then be scheduled before the first worker runs, and wait for it.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// outbox.migrate().await?;
    /// outbox.publish_handlers().await?; // as a step of a deploy, before the producers
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`SchemaError`]. The handlers are listed all at once or not at all.
    pub async fn publish_handlers(&self) -> Result<(), SchemaError> {
        self.inner.store.check().await?;
        Ok(self.inner.scheduler.routes.publish(&*self.inner.store).await?)
    }
}
