//! The pool of HTTP connections, which is replaced every minute.
//!
//! Traffic would otherwise keep connections to an old address alive after the endpoint's name has moved.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use aws_sdk_sqs::config::SharedHttpClient;
use aws_smithy_http_client::{
    Connector,
    proxy::ProxyConfig,
    tls::{Provider, rustls_provider::CryptoMode},
};
use tokio::time::Instant;

const LIFETIME: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Pool(Mutex<(SharedHttpClient, Instant)>);

impl Pool {
    pub(crate) fn new() -> Self {
        Self(Mutex::new((https(), Instant::now())))
    }

    /// A request keeps its client, so a replacement does not cut it off.
    pub(crate) fn client(&self) -> SharedHttpClient {
        let (client, created) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if created.elapsed() >= LIFETIME {
            (*client, *created) = (https(), Instant::now());
        }
        client.clone()
    }
}

/// Only a connector takes the proxy variables.
pub(crate) fn https() -> SharedHttpClient {
    aws_smithy_http_client::Builder::new().build_with_connector_fn(|settings, components| {
        let mut connector = Connector::builder().proxy_config(ProxyConfig::from_env());
        connector
            .set_connector_settings(settings.cloned())
            .set_sleep_impl(components.and_then(|it| it.sleep_impl()));
        connector.tls_provider(Provider::Rustls(CryptoMode::Ring)).build()
    })
}
