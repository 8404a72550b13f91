//! An HTTP endpoint. While it is down it responds as a gateway in front of it would.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Router,
    body::Bytes,
    extract::{DefaultBodyLimit, State},
    http::{HeaderMap, StatusCode},
    routing::post,
};
use keylane_message::Sink;
use keylane_webhook::{WebhookConfig, WebhookSink};
use tokio::{net::TcpListener, sync::Mutex};

use crate::{Destination, Gate, Gated, Stored, destination::RETRY_AFTER};

pub struct Endpoint {
    address: SocketAddr,
    service: Arc<Mutex<Service>>,
}

#[derive(Default)]
struct Service {
    down: bool,
    stored: Vec<Stored>,
}

async fn accept(State(service): State<Arc<Mutex<Service>>>, headers: HeaderMap, body: Bytes) -> StatusCode {
    let mut service = service.lock().await;
    if service.down {
        return StatusCode::SERVICE_UNAVAILABLE;
    }
    let headers = headers
        .iter()
        .map(|(name, value)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into()));
    service.stored.push(Stored { headers: headers.collect(), body: body.to_vec() });
    StatusCode::NO_CONTENT
}

impl Gated for Endpoint {
    fn gated(&self) -> (impl Sink, String) {
        (Self::sink(crate::TIMEOUT), format!("http://{}/events", Gate::to(self.address.to_string()).address))
    }
}

impl Destination for Endpoint {
    const SERVER: &'static str = "webhook";
    const TOO_LARGE: &'static str = "413";

    async fn create() -> Self {
        let (listener, service) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::default());
        let address = listener.local_addr().unwrap();
        let app = Router::new().route("/events", post(accept)).layer(DefaultBodyLimit::max(256 << 10));
        tokio::spawn(axum::serve(listener, app.with_state(Arc::clone(&service))).into_future());
        Self { address, service }
    }

    fn target(&self) -> String {
        format!("http://{}/events", self.address)
    }

    fn bad_target(&self) -> (String, &'static str) {
        (format!("http://{}/missing", self.address), "404")
    }

    fn sink(timeout: Duration) -> impl Sink {
        let config = WebhookConfig::new().unsigned().allow_http().allow_network("127.0.0.1".parse().unwrap());
        WebhookSink::new(config.timeout(timeout).connect_timeout(timeout).retry_after(RETRY_AFTER)).unwrap()
    }

    async fn read(&self) -> Vec<Stored> {
        self.service.lock().await.stored.clone()
    }

    async fn detach(&self) {
        self.kill().await;
    }

    async fn attach(&self) {
        self.restart().await;
    }

    async fn kill(&self) {
        self.service.lock().await.down = true;
    }

    async fn restart(&self) {
        self.service.lock().await.down = false;
    }

    async fn freeze(&self, seconds: u64) {
        let _frozen = self.service.lock().await;
        tokio::time::sleep(Duration::from_secs(seconds)).await;
    }
}
