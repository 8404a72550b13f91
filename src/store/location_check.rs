//! Whether a connection of the user leads to the workers' tables.

use super::{
    SchemaError, Store,
    location::{Elsewhere, Location},
};

impl Elsewhere {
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
