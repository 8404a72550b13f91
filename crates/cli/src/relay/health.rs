//! Health and metrics over HTTP, for probes and people. Connections, bytes and time are bounded.

use std::{convert::Infallible, io, net::SocketAddr, sync::Arc, time::Duration};

use http_body_util::Full;
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Bytes, Incoming},
    header::CONTENT_TYPE,
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use keylane::health::{Degradation, Health, HealthState};
use serde_json::{Value, json};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::shards::{ShardHealth, Watched};

const CONNECTIONS: usize = 32;
/// The longest life of one connection.
const TIME: Duration = Duration::from_secs(5);
/// The smallest buffer that the HTTP implementation accepts.
const HEADER_BYTES: usize = 8 * 1024;
/// The pause after a connection could not be accepted, for example because no file handle was free.
const PAUSE: Duration = Duration::from_millis(100);

/// A server that answers until it is dropped.
pub(crate) struct HealthServer {
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl HealthServer {
    /// Begins to answer.
    ///
    /// # Errors
    /// The server cannot bind the address.
    pub(crate) async fn listen(address: SocketAddr, workers: Watched) -> io::Result<Self> {
        let told =
            |error: io::Error| io::Error::new(error.kind(), format!("relay.health {address}: {error}"));
        let listener = TcpListener::bind(address).await.map_err(told)?;
        let address = listener.local_addr()?;
        Ok(Self { address, task: tokio::spawn(accept(listener, workers)) })
    }

    /// The address of the server, with the real port if port 0 was asked for.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for HealthServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: TcpListener, workers: Watched) {
    let places = Arc::new(Semaphore::new(CONNECTIONS));
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                let workers = workers.clone();
                tokio::spawn(async move {
                    // The connection of a client that is too slow is closed.
                    let _ = timeout(TIME, serve(stream, workers)).await;
                    drop(place);
                });
            }
            Err(_) => sleep(PAUSE).await,
        }
    }
}

async fn serve(stream: TcpStream, workers: Watched) {
    let answer = service_fn(move |request: Request<Incoming>| {
        let answer = answer(request.method(), request.uri().path(), &workers);
        async move { Ok::<_, Infallible>(answer) }
    });
    let mut http = http1::Builder::new();
    let _ = http
        .keep_alive(false)
        .max_buf_size(HEADER_BYTES)
        .serve_connection(TokioIo::new(stream), answer)
        .await;
}

fn answer(method: &Method, path: &str, workers: &Watched) -> Response<Full<Bytes>> {
    if !matches!(*method, Method::GET | Method::HEAD) {
        return response(StatusCode::METHOD_NOT_ALLOWED, &json!({ "error": "only GET and HEAD" }));
    }
    let shards = workers.borrow();
    let mut whole = whole(&shards);
    let (live, ready) = (whole["live"] == true, whole["ready"] == true);
    let status = |good| if good { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    match path {
        "/metrics" => {
            let mut response = Response::new(Full::from(crate::metrics::render() + &readiness(&shards)));
            let text = hyper::header::HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
            response.headers_mut().insert(CONTENT_TYPE, text);
            response
        }
        "/health/live" => response(status(live), &json!({ "live": live })),
        "/health/ready" => response(status(ready), &json!({ "ready": ready })),
        "/health" => {
            whole["version"] = env!("CARGO_PKG_VERSION").into();
            response(status(live), &whole)
        }
        _ => response(
            StatusCode::NOT_FOUND,
            &json!({ "error": "there are /metrics, /health, /health/live and /health/ready" }),
        ),
    }
}

/// The health of the process. One ready shard makes it ready, so that an outage of another blocks no rollout.
fn whole(shards: &[ShardHealth]) -> Value {
    if let [only @ ShardHealth { names: None, .. }] = shards {
        return of_shard(only);
    }
    let named = shards.iter().filter_map(|shard| Some((shard.names.clone()?.0, of_shard(shard))));
    let shards = serde_json::Map::from_iter(named);
    let all = |key: &str, value: Value| shards.values().all(|shard| shard[key] == value);
    let state =
        ["starting", "healthy"].into_iter().find(|state| all("state", json!(state))).unwrap_or("degraded");
    let reasons = Vec::from_iter(shards.iter().flat_map(|(name, shard)| {
        let reasons = shard["reasons"].as_array().into_iter().flatten().filter_map(Value::as_str);
        reasons.map(move |reason| format!("shard {name}: {reason}"))
    }));
    json!({
        "live": all("live", true.into()), "ready": !all("ready", false.into()), "state": state, "reasons": reasons,
        "instance": null, "shards": shards,
    })
}

fn of_shard(shard: &ShardHealth) -> Value {
    let running = shard.workers.borrow().clone();
    let health = running.as_ref().map(|running| running.health());
    let (live, ready) = health.as_ref().map_or((true, false), |health| (health.live, health.ready));
    let (state, reasons) = state(health.as_ref());
    let instance = running.map(|running| running.instance().to_string());
    json!({ "live": live, "ready": ready, "state": state, "reasons": reasons, "instance": instance })
}

/// A gauge per shard. Workers that never started export nothing that could raise an alert.
fn readiness(shards: &[ShardHealth]) -> String {
    let lines = String::from_iter(shards.iter().filter_map(|shard| {
        let ((_, label), ready) = (shard.names.as_ref()?, u8::from(of_shard(shard)["ready"] == true));
        Some(format!("keylane_shard_ready{{outbox=\"{label}\"}} {ready}\n"))
    }));
    let help = "# HELP keylane_shard_ready 1 while this relay delivers the records of a shard.";
    if lines.is_empty() { lines } else { format!("{help}\n# TYPE keylane_shard_ready gauge\n{lines}") }
}

/// The state as one word, and the reasons.
fn state(health: Option<&Health>) -> (&'static str, Vec<String>) {
    match health.map(|health| &health.state) {
        None => {
            ("starting", vec!["the workers have not joined yet: is the database unavailable?".to_owned()])
        }
        Some(HealthState::Degraded(reasons)) => {
            ("degraded", reasons.iter().map(Degradation::to_string).collect())
        }
        Some(_) => ("healthy", Vec::new()),
    }
}

fn response(status: StatusCode, body: &Value) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body.to_string())));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, hyper::header::HeaderValue::from_static("application/json"));
    response
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use keylane::{
        Outbox,
        memory::{Memory, MemoryPool},
    };
    use keylane_webhook::{Route, WebhookConfig, WebhookSink};
    use tokio::{runtime::Runtime, sync::watch};

    use super::*;

    #[test]
    fn workers_that_have_died_are_not_live() {
        let runtime = Runtime::new().unwrap();
        let running = runtime.block_on(async {
            let sink = WebhookSink::new(WebhookConfig::new().unsigned().allow_http()).unwrap();
            let sink = sink.route(Route::to("http://127.0.0.1:1/"));
            let builder = Outbox::builder(MemoryPool::new()).handler(sink.registration("relay"));
            let outbox: Outbox<Memory> = builder.build().await.unwrap();
            outbox.migrate().await.unwrap();
            outbox.start().await.unwrap()
        });
        let (tell, workers) = watch::channel(Some(Arc::new(running)));
        let (_shards, workers) = watch::channel(vec![ShardHealth { names: None, workers }]);
        let status = |path| answer(&Method::GET, path, &workers).status();
        assert_eq!(status("/health/live"), StatusCode::OK);
        // The workers end with the runtime that they run on, without having been asked to.
        drop(runtime);
        for path in ["/health/live", "/health/ready", "/health"] {
            assert_eq!(status(path), StatusCode::SERVICE_UNAVAILABLE, "{path}");
        }
        drop(tell);
    }
}
