//! What comes before the workers start: the schema, the mode and the handlers.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use crate::{
    database::Database,
    model::name::Name,
    partition::PartitionSet,
    runtime::{
        parts::{Parts, WorkerParts},
        reconnect::ReconnectBackoff,
    },
    store::{ErrorClass, Mode, SchemaError, Store, StoreError},
    telemetry::label::ReservedLabel,
};

/// Why the workers did not start.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The outbox has no handlers, so it can only schedule.
    #[error("this outbox has no handlers: it can schedule, but there is nothing to start")]
    NoHandlers,
    /// The schema does not fit this build, or the database refuses a call for a reason that only an operator can
    /// fix.
    #[error(transparent)]
    Schema(#[from] SchemaError),
    /// The system could not start the thread of the heartbeat.
    #[error("the heartbeat thread could not be started: {0}")]
    Thread(#[from] std::io::Error),
}

crate::support::report::debug_as_display!(StartError);

/// Checks the schema and the mode of the tables, and publishes the handlers.
pub(crate) async fn prepare<DB: Database>(inner: &Arc<Parts<DB>>) -> Result<(), StartError> {
    if inner.registry.is_empty() {
        return Err(StartError::NoHandlers);
    }
    for (group, members) in inner.registry.members_by_group() {
        let (outbox, handlers) = (inner.config.monitoring.name.as_deref(), members.join(", "));
        tracing::info!(target: "keylane", outbox, group, handlers, "these handlers share one order per key");
    }
    let mut reconnect = ReconnectBackoff::default();
    // After a request to shut down, the workers start and end at once: their service sees one kind of end.
    while !inner.shutdown.is_cancelled() {
        let ready = async {
            match inner.store.check().await {
                Err(SchemaError::Missing) => return inner.check_pool().await.and(Err(SchemaError::Missing)),
                checked => checked?,
            }
            inner.check_optional_tables().await?;
            compare(&*inner.store, inner.own.as_deref()).await?;
            inner.check_pool().await?;
            // Releasing many lanes may take too long. The periodic audit repeats it.
            match inner.store.release_orphans(PartitionSet::ALL).await {
                Err(error) if error.class.may_pass() => {
                    inner.observers.emit(error.signal());
                }
                released => drop(released?),
            }
            read_pauses(&*inner.store, inner.config.mode).await?;
            inner.scheduler.routes.publish(&*inner.store).await?;
            inner.scheduler.routes.refresh(&*inner.store).await?;
            Ok::<_, SchemaError>(())
        };
        match ready.await {
            Ok(()) => return Ok(()),
            Err(SchemaError::Store(error)) if error.class.may_pass() => {
                inner.observers.emit(error.signal());
            }
            Err(error) => {
                inner.store.close_idle(Duration::ZERO).await;
                return Err(error.into());
            }
        }
        let _ = tokio::time::timeout(reconnect.next(), inner.shutdown.cancelled()).await;
    }
    Ok(())
}

/// Gives workers without a `monitoring.name` a label of their own, which is theirs until the result is dropped.
pub(super) fn reserve_label(parts: &mut WorkerParts) -> Option<ReservedLabel> {
    if parts.config.monitoring.name.is_some() {
        return None;
    }
    let label = ReservedLabel::new(&parts.config.label())?;
    parts.config.monitoring.name = Some(label.as_str().to_owned());
    parts.observers.relabel(label.as_str());
    Some(label)
}

/// Returns the paused handlers. Refuses tables of the other mode, because both modes would deliver the same records.
async fn read_pauses(store: &dyn Store, wanted: Mode) -> Result<BTreeSet<Name>, SchemaError> {
    let (mut found, paused) = store.switches().await?;
    if found != wanted {
        found = store.enter(wanted).await?;
    }
    if found == wanted {
        Ok(paused)
    } else {
        Err(SchemaError::Mode { found: found.as_str(), wanted: wanted.as_str() })
    }
}

/// The same for a new session. An operator may have changed either since the last one.
pub(super) async fn pauses_of_session(store: &dyn Store, wanted: Mode) -> Result<BTreeSet<Name>, StoreError> {
    read_pauses(store, wanted).await.map_err(|error| match error {
        SchemaError::Store(error) => error,
        other => StoreError::new("join", ErrorClass::Setup, other),
    })
}

/// Refuses a worker pool that leads to other tables than the pool.
async fn compare(store: &dyn Store, own: Option<&dyn Store>) -> Result<(), SchemaError> {
    let Some(own) = own else { return Ok(()) };
    let pool = own.identity().await;
    own.close_idle(Duration::ZERO).await;
    let (pool, worker_pool) = (pool?, store.identity().await?);
    store.close_idle(Duration::ZERO).await;
    if pool == worker_pool { Ok(()) } else { Err(SchemaError::WorkerPool { pool, worker_pool }) }
}
