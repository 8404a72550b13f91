//! HTTP endpoints.

use async_trait::async_trait;
use keylane::{Config, Registration};
use keylane_message::Route;
use keylane_webhook::{ConfigError, WebhookConfig, WebhookSink};

use crate::relay::{report::Report, target::Target};

#[async_trait]
impl Target for WebhookConfig {
    /// Names the keys of the file where the sink names its methods.
    fn problem(&self, route: &Route) -> Option<String> {
        let error = self.check_route(route).err()?.to_string();
        let error = error.replace("call WebhookConfig::allow_http", "set relay.webhook.allow_http = true");
        Some(error.replace("WebhookConfig::allow_network", "relay.webhook.allow_networks"))
    }

    /// No request is free of effects at an endpoint.
    async fn check(&self, _: &[&str], _: &Config, _: &mut Report) {}

    fn register(
        self: Box<Self>,
        id: String,
        routes: Vec<Route>,
        skip_unrouted: bool,
    ) -> Result<Registration, String> {
        let sink = WebhookSink::new(*self).map_err(|error| match error {
            ConfigError::NoSecret => {
                "relay.webhook.secrets is empty: give secrets, or set unsigned = true".to_owned()
            }
            error => format!("relay.webhook: {error}"),
        })?;
        let sink = routes.into_iter().fold(sink, WebhookSink::route);
        Ok(if skip_unrouted { sink.skip_unrouted() } else { sink }.registration(id))
    }
}
