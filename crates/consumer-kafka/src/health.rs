//! The health of a consumer, and why it has ended.

use std::sync::Arc;

/// The state of a consumer, for probes.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Health {
    /// False once the consumer has ended. An outage does not make it false.
    pub live: bool,
    /// Whether the consumer is connected and a member of its group. Updated every 5 s.
    pub ready: bool,
}

/// Reads the health of a consumer without owning it. It stays usable after the consumer has ended.
#[derive(Clone)]
pub struct HealthHandle(pub(crate) Arc<dyn Fn() -> Health + Send + Sync>);

impl HealthHandle {
    /// The current health.
    pub fn health(&self) -> Health {
        (self.0)()
    }
}

/// Why a consumer has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Finished {
    /// It was shut down or dropped.
    Shutdown,
    /// It met an error from which it cannot safely recover. Uncommitted messages are redelivered to the group.
    #[non_exhaustive]
    Failed {
        /// The cause.
        error: String,
    },
}

impl Finished {
    pub(crate) fn unexpectedly() -> Self {
        Self::Failed { error: "the consumer panicked, or its runtime was shut down".to_owned() }
    }
}
