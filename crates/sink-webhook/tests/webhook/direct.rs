//! Calls a sink without an outbox, so that a test can move the clock between requests.

use std::{sync::Arc, time::Duration};

use keylane::{GenericHandler, Record};
use keylane_webhook::{Route, WebhookConfig, WebhookSink};
use tokio::{task::JoinHandle, time};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(300);

/// A running call, which ends with the text of its error.
pub(crate) type Call = JoinHandle<Result<(), String>>;

pub(crate) struct Direct(Arc<WebhookSink>);

impl Direct {
    pub(crate) fn new(config: WebhookConfig) -> Self {
        let route = Route::to_by(|record| String::from_utf8_lossy(&record.payload).into_owned());
        Self(Arc::new(WebhookSink::new(config.timeout(TIMEOUT)).unwrap().route(route)))
    }

    pub(crate) fn call(&self, url: String) -> Call {
        let (sink, record) =
            (Arc::clone(&self.0), Record { delivery: keylane::testing::delivery(), payload: url.into() });
        tokio::spawn(async move { sink.handle(&record).await.map_err(|error| error.to_string()) })
    }
}

/// The clock runs again afterwards, because a paused one would jump to the next timeout while a socket is awaited.
pub(crate) async fn skip(duration: Duration) {
    time::pause();
    time::advance(duration).await;
    time::resume();
}
