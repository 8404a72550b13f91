//! How `keylane-adapters` gives an outbox its inbox.

use std::sync::Arc;

use super::builder::OutboxBuilder;
use crate::{config::Config, database::Database, store::Companion};

/// `make` gets the final pool and settings. It returns a value for handlers to take as state, and its tables.
#[doc(hidden)]
pub fn with_companion<DB: Database, T: Clone + Send + Sync + 'static, C: Companion>(
    mut builder: OutboxBuilder<DB>,
    make: impl FnOnce(&DB::Pool, &Config) -> Option<(T, C)> + Send + Sync + 'static,
) -> OutboxBuilder<DB> {
    builder.companion = Some(Box::new(|pool, config, states| {
        let (state, companion) = make(pool, config)?;
        states.insert(state);
        Some(Arc::new(companion))
    }));
    builder
}
