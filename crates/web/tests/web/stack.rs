//! The manual's stack with the layers of tower and tower-http, over a socket.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use axum::Router;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use keylane_web::{EnvelopeLayer, IdempotencyLayer, Limit, RateLimitLayer, TraceIdLayer};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    task::JoinHandle,
    time::timeout,
};
use tokio_util::sync::CancellationToken;
use tower::{Layer, ServiceBuilder, limit::GlobalConcurrencyLimitLayer};
use tower_http::{cors::CorsLayer, timeout::TimeoutLayer};

use crate::stage::{Calls, PATIENCE, counting, post, redis, send, unique, until};

const SHORT: Duration = Duration::from_millis(300);

/// A service whose handlers wait until `gate` has a permit.
struct Shop {
    address: SocketAddr,
    calls: Calls,
    gate: Arc<Semaphore>,
    once: IdempotencyLayer,
    stop: CancellationToken,
    server: JoinHandle<std::io::Result<()>>,
}

impl Shop {
    async fn open() -> Self {
        let (calls, gate) = (Calls::default(), Arc::new(Semaphore::new(0)));
        let once = IdempotencyLayer::builder(redis().await, unique("stack")).single_caller().build().unwrap();
        let outer = ServiceBuilder::new()
            .layer(CorsLayer::permissive())
            .layer(TraceIdLayer::new())
            .layer(EnvelopeLayer::new())
            .layer(TimeoutLayer::with_status_code(StatusCode::GATEWAY_TIMEOUT, SHORT))
            .layer(RateLimitLayer::builder("api", Limit::per_second(1000)).build().unwrap());
        let inner = ServiceBuilder::new().layer(once.clone()).layer(GlobalConcurrencyLimitLayer::new(2));
        let (counted, awaited) = (calls.clone(), Arc::clone(&gate));
        let handler = move || async move {
            counted.add();
            drop(awaited.acquire().await);
            "placed"
        };
        let app = Router::new().route("/orders", axum::routing::post(handler)).layer(inner).layer(outer);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, stop) = (listener.local_addr().unwrap(), CancellationToken::new());
        let server = axum::serve(listener, app).with_graceful_shutdown(stop.clone().cancelled_owned());
        Self { address, calls, gate, once, stop, server: tokio::spawn(server.into_future()) }
    }

    async fn order(&self, key: &str) -> Response<Incoming> {
        self.send(post(key, "")).await
    }

    async fn send(&self, request: Request<Full<Bytes>>) -> Response<Incoming> {
        let stream = TokioIo::new(TcpStream::connect(self.address).await.unwrap());
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        timeout(PATIENCE, sender.send_request(request)).await.unwrap().unwrap()
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_request_that_times_out_has_one_effect() {
    let shop = Shop::open().await;
    let late = shop.order("key").await;
    assert_eq!(late.status(), 504);
    assert_eq!(late.headers()["access-control-allow-origin"], "*");
    assert_eq!(late.headers()["content-type"], "application/json");
    shop.gate.add_permits(1);
    until(async || shop.order("key").await.status() == 200).await;
    assert_eq!(shop.calls.count(), 1);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_concurrency_limit_spans_connections_and_abandoned_handlers() {
    let shop = Shop::open().await;
    for key in ["first", "second"] {
        assert_eq!(shop.order(key).await.status(), 504);
    }
    until(async || shop.calls.count() == 2).await;

    // At the limit, requests still time out and preflights are still answered.
    let orders = futures::future::join_all((0..100).map(async |key| shop.order(&key.to_string()).await));
    assert!(orders.await.iter().all(|response| response.status() == 504));
    assert_eq!(shop.send(Request::options("/orders").body(Full::default()).unwrap()).await.status(), 200);
    assert_eq!(shop.calls.count(), 2);

    // A request that timed out in the queue has neither run nor used its key.
    shop.gate.add_permits(1);
    until(async || shop.order("0").await.status() == 200).await;
    assert_eq!(shop.calls.count(), 3);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_shutdown_awaits_handlers_whose_clients_have_left() {
    let shop = Shop::open().await;
    timeout(PATIENCE, shop.once.drain()).await.expect("nothing is in flight");
    assert_eq!(shop.order("key").await.status(), 504);
    shop.stop.cancel();
    shop.server.await.unwrap().unwrap();
    timeout(SHORT, shop.once.drain()).await.expect_err("the handler is in flight");
    shop.gate.add_permits(1);
    timeout(PATIENCE, shop.once.drain()).await.unwrap();
    assert_eq!(send(&shop.once.layer(counting(&shop.calls)), post("key", "")).await.body(), "placed");
}
