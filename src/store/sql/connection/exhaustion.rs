//! Tells a pool of the service that has no free connection from a database that does not respond.

use crate::{
    store::{ErrorClass, StoreError, sql::driver::Driver},
    telemetry::POOL_CALL,
};

/// Takes the error of a wait for a connection of the pool, and names the pool if that is the cause.
pub(crate) fn name_exhaustion<D: Driver>(pool: &D::Pool, error: StoreError) -> StoreError {
    let has_waited = error.timed_out || matches!(error.cause.downcast_ref(), Some(sqlx::Error::PoolTimedOut));
    let Some(size) = D::exhausted_size(pool).filter(|_| has_waited) else { return error };
    let line = format!(
        "the service's pool is exhausted, with all {size} connections in use: look for leaked connections and long \
         transactions, or enlarge the pool"
    );
    StoreError::told(POOL_CALL, ErrorClass::Resource, error.cause, line)
}
