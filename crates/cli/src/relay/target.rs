//! What the relay needs from any kind of target.

use async_trait::async_trait;
use keylane::{Config, Registration};
use keylane_message::Route;

use super::report::Report;

/// The checked settings of a sink. It has no routes and no connection yet.
#[async_trait]
pub(super) trait Target: Send + Sync {
    /// Why this route can never deliver.
    fn problem(&self, route: &Route) -> Option<String>;

    /// Connects and looks these targets up, without publishing.
    async fn check(&self, targets: &[&str], config: &Config, report: &mut Report);

    /// The sink as a handler.
    ///
    /// # Errors
    /// A mistake in the settings, as a sentence.
    fn register(
        self: Box<Self>,
        id: String,
        routes: Vec<Route>,
        skip_unrouted: bool,
    ) -> Result<Registration, String>;
}
