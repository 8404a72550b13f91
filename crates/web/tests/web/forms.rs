//! Multipart forms, whose boundary changes with each attempt.

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use keylane_web::IdempotencyLayer;
use tower::Layer;

use crate::stage::{Calls, counting, post, redis, send, unique};

fn form(boundary: &str, name: &str, value: &str) -> Request<Full<Bytes>> {
    let media_type = format!("multipart/form-data; boundary={boundary}");
    let boundary = boundary.trim_matches('"');
    let part = format!("Content-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}");
    let mut request = post("key", format!("--{boundary}\r\n{part}\r\n--{boundary}--\r\n"));
    request.headers_mut().insert("content-type", media_type.parse().unwrap());
    request
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_form_is_compared_without_its_boundary() {
    let calls = Calls::default();
    let service = IdempotencyLayer::builder(redis().await, unique("form"))
        .single_caller()
        .build()
        .unwrap()
        .layer(counting(&calls));
    for boundary in ["tea", "------------------------d74496d66958873E", "\"a b:c\""] {
        assert_eq!(send(&service, form(boundary, "item", "hot--tea")).await.body(), "1");
    }
    for other in
        [form("tea", "item", "rum"), form("tea", "gift", "hot--tea"), form("rum", "item", "hot--rum")]
    {
        assert_eq!(send(&service, other).await.status(), 422);
    }
    assert_eq!(calls.count(), 1);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_form_that_was_stored_with_its_boundary_is_replayed() {
    let layer = IdempotencyLayer::builder(redis().await, unique("form")).single_caller().build().unwrap();
    let service = layer.layer(counting(&Calls::default()));
    // Without a media type, the fingerprint is the one that version 0.1.3 gives every request.
    let mut first = form("x", "item", "tea");
    first.headers_mut().remove("content-type");
    assert_eq!(send(&service, first).await.body(), "1");
    assert_eq!(send(&service, form("x", "item", "tea")).await.body(), "1");
}
