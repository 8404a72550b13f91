//! Whether a connection of the user leads to the workers' tables. Callbacks of a pool, and other clients, can lead elsewhere.

use super::{SchemaError, Store};

/// Where a connection finds the outbox tables, or would create them.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct Location {
    /// Empty on MySQL, whose databases are schemas.
    pub(crate) database: String,
    pub(crate) schema: String,
    /// The schemas in which it would find them.
    pub(crate) path: Vec<String>,
}

impl std::fmt::Display for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let parts = [("schema", &self.schema), ("database", &self.database)];
        let parts =
            parts.iter().filter(|(_, name)| !name.is_empty()).map(|(kind, name)| format!("{kind} {name:?}"));
        let parts = Vec::from_iter(parts).join(" of ");
        f.write_str(if parts.is_empty() { "no database" } else { &parts })
    }
}

/// A location that is not the workers'.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Elsewhere {
    pub(crate) location: Location,
    /// The number of published routes, if the tables exist there.
    pub(crate) routes: Option<usize>,
}

impl Elsewhere {
    /// Whether other workers have started there, so that scheduling into it may be deliberate.
    pub(crate) fn is_served(&self) -> bool {
        self.routes.is_some_and(|routes| routes > 0)
    }

    pub(crate) fn error(&self, user: &str, workers: &Location) -> SchemaError {
        let remedy = match self.location.database == workers.database && !self.location.schema.is_empty() {
            true => format!("set schema = {:?} in the outbox's settings", self.location.schema),
            false => "connect both to the same database and schema".to_owned(),
        };
        SchemaError::Location {
            problem: format!("{user} uses {}, but the workers use {workers}", self.location),
            remedy,
        }
    }
}

/// Fails if events that are scheduled through the pool of `own` could not be delivered. A database that does not respond is
/// left to the other checks.
pub(crate) async fn check_pool(own: &dyn Store, workers: &dyn Store) -> Result<(), SchemaError> {
    let Ok(home) = workers.location().await else { return Ok(()) };
    let Ok(Some(other)) = own.locate_pool(&home).await else { return Ok(()) };
    let error = other.error("the pool", &home);
    let will_find = other.location.database == home.database && other.location.path.contains(&home.schema);
    match (other.routes, workers.routes().await.is_ok()) {
        (None, _) if will_find => {}
        (None | Some(1..), true) => tracing::warn!(target: "keylane", "{error}"),
        _ => return Err(error),
    }
    Ok(())
}
