//! Responses whose body arrives after their head.

use std::time::Duration;

use axum::{Router, body::Body};
use futures::channel::mpsc::{UnboundedSender, unbounded};
use http_body_util::BodyExt;
use keylane_web::{BoxError, IdempotencyLayer};
use tower::ServiceExt;

use crate::stage::{PATIENCE, code, header, post, redis, send, unique, until};

type Chunks = UnboundedSender<Result<&'static str, BoxError>>;

/// A service that panics if it runs twice, and its first response, of which one chunk has been read.
async fn streaming(lease: Duration) -> (Router, Chunks, Body) {
    let (chunks, body) = unbounded();
    let body = std::sync::Arc::new(std::sync::Mutex::new(Some(body)));
    let handler =
        move || async move { Body::from_stream(body.lock().unwrap().take().expect("a second effect")) };
    let layer = IdempotencyLayer::builder(redis().await, unique("stream"))
        .single_caller()
        .lease(lease)
        .answer_limit(20);
    let app = Router::new().route("/orders", axum::routing::post(handler)).layer(layer.build().unwrap());
    chunks.unbounded_send(Ok("first")).unwrap();
    let response = app.clone().oneshot(post("key", "")).await.unwrap();
    assert_eq!(response.status(), 200);
    let mut body = response.into_body();
    assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "first");
    (app, chunks, body)
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_stream_outlasts_the_lease_and_its_key_stays_used() {
    let lease = Duration::from_secs(3);
    let (app, chunks, body) = streaming(lease).await;
    tokio::time::sleep(lease + lease / 3).await;
    assert_eq!(code(&send(&app, post("key", "")).await), "A0403");
    chunks.unbounded_send(Ok("last")).unwrap();
    drop(chunks);
    assert_eq!(body.collect().await.unwrap().to_bytes(), "last");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_short_stream_is_replayed_even_if_its_client_has_left() {
    for stays in [true, false] {
        let (app, chunks, body) = streaming(PATIENCE).await;
        let body = stays.then_some(body);
        assert_eq!(code(&send(&app, post("key", "")).await), "A0401");
        chunks.unbounded_send(Ok(", last")).unwrap();
        drop(chunks);
        match body {
            Some(body) => assert_eq!(body.collect().await.unwrap().to_bytes(), ", last"),
            None => until(async || send(&app, post("key", "")).await.status() != 409).await,
        }
        let repeat = send(&app, post("key", "")).await;
        assert_eq!(header(&repeat, "idempotent-replayed"), Some("true"));
        assert_eq!(repeat.body(), "first, last");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_stream_that_fails_or_exceeds_the_limit_keeps_its_key_used() {
    for next in [Some("more than the limit allows"), None] {
        let (app, chunks, body) = streaming(PATIENCE).await;
        chunks.unbounded_send(next.ok_or("broken".into())).unwrap();
        _ = chunks.unbounded_send(Ok("."));
        drop(chunks);
        let received = body.collect().await.ok().map(|body| body.to_bytes());
        assert_eq!(received, next.map(|next| format!("{next}.").into()));
        assert_eq!(code(&send(&app, post("key", "")).await), "A0403");
    }
}
