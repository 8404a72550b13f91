//! The schema as SQL, for a service's own migration tool.

use crate::{
    database::SqlDatabase,
    outbox::Outbox,
    store::{SCHEMA_VERSION, Script, Tables},
};

/// Renders migrations without a connection. The SQL between two versions makes the same tables in every release.
#[derive(Clone, Debug)]
#[must_use = "call up or down"]
pub struct Migrations {
    render: fn(&Tables, Script) -> String,
    schema: Option<String>,
    prefix: String,
    for_shell: bool,
}

/// A version or a name is invalid.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ScriptError(String);

impl<DB: SqlDatabase> Outbox<DB> {
    /// The migrations of the outbox, for a tool such as `sea-orm-migration`.
    ///
    /// ```
    /// # #[cfg(feature = "postgres")] {
    /// let sql = keylane::Outbox::<keylane::sqlx::Postgres>::migrations().schema("shop").up(0, 12)?;
    /// assert!(sql.contains(r#""shop".outbox_record"#));
    /// # }
    /// # Ok::<(), keylane::sql::ScriptError>(())
    /// ```
    pub fn migrations() -> Migrations {
        Migrations {
            render: DB::script_of,
            schema: None,
            prefix: Tables::default().prefix().to_owned(),
            for_shell: false,
        }
    }
}

impl Migrations {
    /// The version that [`Outbox::migrate`] reaches. Write a number in your migrations instead, so that they never change.
    pub const LATEST: i64 = SCHEMA_VERSION;

    /// As the setting `schema`. The SQL does not create it.
    pub fn schema(self, schema: impl Into<String>) -> Self {
        Self { schema: Some(schema.into()), ..self }
    }

    /// As the setting `table_prefix`.
    pub fn table_prefix(self, prefix: impl Into<String>) -> Self {
        Self { prefix: prefix.into(), ..self }
    }

    /// Renders for a command-line client instead of a driver. That of MySQL needs `DELIMITER` lines.
    pub fn for_shell(self) -> Self {
        Self { for_shell: true, ..self }
    }

    /// The statements from one version to another. Version 0 has no tables.
    ///
    /// # Errors
    /// An invalid name, or versions that are unknown or descending.
    pub fn up(&self, from: i64, to: i64) -> Result<String, ScriptError> {
        if !(0..=to).contains(&from) || to > Self::LATEST {
            let latest = Self::LATEST;
            return Err(ScriptError(format!(
                "no migration leads from version {from} to {to}: give ascending versions from 0 to {latest}"
            )));
        }
        self.script(Script::Up { from, to, for_shell: self.for_shell })
    }

    /// The statements that drop the tables and routines of any version, with all records.
    ///
    /// # Errors
    /// An invalid name.
    pub fn down(&self) -> Result<String, ScriptError> {
        self.script(Script::Down)
    }

    fn script(&self, wanted: Script) -> Result<String, ScriptError> {
        let tables = Tables::new(self.schema.as_deref(), &self.prefix)
            .map_err(|error| ScriptError(error.to_string()))?;
        Ok((self.render)(&tables, wanted))
    }
}
