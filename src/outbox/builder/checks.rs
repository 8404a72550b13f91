//! Checks of the handlers against the settings and against each other.

use std::sync::Arc;

use crate::{
    config::{Config, ConfigError},
    handler::{Entry, Registry},
    rules::cluster::lease,
    store::OpenError,
};

/// Refuses a pool with fewer connections than transactional handlers need.
pub(super) fn check_pool(config: &Config, registry: &Registry, size: Option<u32>) -> Result<(), OpenError> {
    let needs = registry.transactional().then_some(config.delivery.transactional_concurrency as u32 + 1);
    match (needs, size) {
        (Some(needs), Some(has)) if has < needs => Err(OpenError::PoolTooSmall { has, needs }),
        _ => Ok(()),
    }
}

/// Refuses a handler that may take longer than other instances wait for its partition, because its instance would be
/// evicted.
pub(super) fn check_timeouts(config: &Config, registry: &Registry) -> Result<(), ConfigError> {
    let (handover, call) = (config.cluster.handover_timeout, config.database.call_timeout);
    let hold = |entry: &Arc<Entry>| lease::longest_hold(entry.timeout, call, entry.form.is_transactional());
    let too_long = registry.entries().filter(|entry| hold(entry) > handover).map(|entry| {
        let limit = handover.saturating_sub(hold(entry).saturating_sub(entry.timeout));
        if let Some(origin) = entry.timeout_origin {
            let lower = origin.within(limit).map(|most| format!(", or lower {} to {most:?}", origin.setting));
            return format!(
                "the sink {:?} has a {} of {:?}, so it can delay a handover by {needed:?}, but cluster.handover_timeout \
                 is {handover:?}: raise that to {needed:?}{}",
                entry.id,
                origin.setting,
                origin.value,
                lower.unwrap_or_default(),
                needed = hold(entry),
            );
        }
        format!(
            "handler {:?} has a timeout of {:?}, but cluster.handover_timeout less the database.call_timeout of \
             its writes is {limit:?}: raise handover_timeout or lower the handler's timeout",
            entry.id, entry.timeout
        )
    });
    let problems: Vec<String> = too_long.collect();
    if problems.is_empty() { Ok(()) } else { Err(ConfigError { problems }) }
}

/// A handler without retries behaves surprisingly both with a circuit breaker and without the one that the others have.
pub(super) fn warn_of_no_retries(registry: &Registry) {
    for entry in registry.entries().filter(|entry| entry.retry.max_retries == 0) {
        if entry.circuit_breaker.is_some() {
            tracing::warn!(
                handler = entry.id,
                "this handler has no retries, but its circuit breaker calls a failed record again until the failure counts; \
                 set circuit_breaker = false to call it once"
            );
        } else if entry.forgoes_breaker {
            tracing::warn!(
                handler = entry.id,
                "this handler has no circuit breaker because it never retries, so an outage fails its records; set \
                 circuit_breaker on the handler to make them wait, or circuit_breaker = false if that is intended"
            );
        }
    }
}
