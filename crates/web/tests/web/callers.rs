//! A stored response is replayed only to its own caller, for its own request.

use axum::{Router, routing};
use bytes::Bytes;
use http::{Request, request::Parts};
use http_body_util::Full;
use keylane_web::{IdempotencyLayer, redis_client::AsyncCommands};
use tower::Layer;

use crate::stage::{Calls, counting, post, raw_redis, redis, send, unique};

/// The fingerprint that version 0.1.0 stores for `POST /orders` with the body `order`.
const FINGERPRINT: &str = "84dff3164f84675cff7aef0f10403cd74b8c74d4ecdb522f4b278cb986db41a8";

pub(crate) fn with(key: &str, name: &'static str, value: &str) -> Request<Full<Bytes>> {
    let mut request = post(key, "order");
    request.headers_mut().append(name, value.parse().unwrap());
    request
}

pub(crate) fn user(parts: &Parts) -> Option<String> {
    Some(parts.headers.get("user")?.to_str().ok()?.to_owned())
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn other_credentials_are_rejected_unless_the_subject_is_the_same() {
    let calls = Calls::default();
    let builder = async || IdempotencyLayer::builder(redis().await, unique("credentials"));
    let names = ["authorization", "cookie", "x-api-key", "x-auth-token"];
    let service = builder().await.by_headers(names).build().unwrap().layer(counting(&calls));
    for name in names {
        let first = send(&service, with(name, name, "ann")).await;
        assert_eq!(send(&service, with(name, name, "bob")).await.status(), 422, "{name}");
        assert_eq!(send(&service, post(name, "order")).await.status(), 400, "{name}");
        assert_eq!(send(&service, with(name, name, "ann")).await.body(), first.body());
    }
    assert_eq!(calls.count(), 4);
    let service = builder().await.by(|_| Some("ann".into())).build().unwrap().layer(counting(&calls));
    for token in ["expired", "refreshed"] {
        assert_eq!(send(&service, with("key", "authorization", token)).await.body(), "5");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_response_is_replayed_only_to_the_same_host() {
    let builder = async || IdempotencyLayer::builder(redis().await, unique("callers"));
    for builder in [builder().await.single_caller(), builder().await.by(|_| Some("admin".into()))] {
        let service = builder.build().unwrap().layer(counting(&Calls::default()));
        for name in ["host", "x-forwarded-host"] {
            let first = send(&service, with(name, name, "ann")).await;
            assert_eq!(send(&service, with(name, name, "bob")).await.status(), 422, "{name}");
            assert_eq!(send(&service, post(name, "order")).await.status(), 422, "{name}");
            assert_eq!(send(&service, with(name, name, "ann")).await.body(), first.body());
        }
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_retry_may_differ_in_what_identifies_no_caller() {
    let layer = IdempotencyLayer::builder(redis().await, unique("retries")).single_caller().build().unwrap();
    let service = layer.layer(counting(&Calls::default()));
    let hosts = [("10.0.0.1:80", "10.0.0.2:80"), ("[::1]:80", "[::2]"), ("Shop.example:81", "shop.example")];
    let names = ["traceparent", "authorization", "cookie", "x-auth-token"];
    let changes =
        hosts.map(|values| ("host", values)).into_iter().chain(names.map(|name| (name, ("1", "2"))));
    for (name, (first, second)) in changes {
        let key = format!("{name}-{first}");
        let first = send(&service, with(&key, name, first)).await;
        assert_eq!(send(&service, with(&key, name, second)).await.body(), first.body(), "{key}");
    }
}

/// Version 0.1.12 compares only `binding`, and ignores other fields.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn entries_are_shared_with_releases_that_bind_fewer_headers() {
    let (scope, mut raw) = (unique("bindings"), raw_redis().await);
    let binding = "52da855a85b5d480f1a346bb63c88ff66b92ff832934a6490d3e60aa45714c24";
    let result = format!(r#"{{"status":200,"body":"b2xk","binding":"{binding}"}}"#);
    let fields = [("key", "k"), ("status", "SUCCESS"), ("fingerprint", FINGERPRINT), ("result", &result)];
    let entry = format!("idempotent:{scope}:k");
    let () = raw.hset_multiple(&entry, &fields).await.unwrap();
    let layer =
        IdempotencyLayer::builder(redis().await, &scope).by_headers(["x-auth-token"]).build().unwrap();
    let service = layer.layer(counting(&Calls::default()));
    assert_eq!(send(&service, with("k", "x-auth-token", "ann")).await.body(), "old");
    let () = raw.del(&entry).await.unwrap();
    send(&service, with("k", "x-auth-token", "ann")).await;
    let written: String = raw.hget(&entry, "result").await.unwrap();
    assert!(written.contains(&format!(r#""binding":"{binding}""#)), "{written}");
}

/// Version 0.3.0 stores no host for a subject, and replays to one only if there is no `caller`.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn entries_of_a_subject_are_shared_with_the_release_that_stores_no_host() {
    let (scope, mut raw, calls) = (unique("hosts"), raw_redis().await, Calls::default());
    let layer = IdempotencyLayer::builder(redis().await, &scope).by(|_| Some("admin".into()));
    let (service, entry) =
        (layer.build().unwrap().layer(counting(&calls)), format!("idempotent:{scope}:admin:k"));
    send(&service, with("k", "host", "shop.example")).await;
    let written: String = raw.hget(&entry, "result").await.unwrap();
    let mut written: serde_json::Map<_, _> = serde_json::from_str(&written).unwrap();
    assert!(written.remove("host").is_some() && !written.contains_key("caller"), "{written:?}");
    let () = raw.hset(&entry, "result", serde_json::to_string(&written).unwrap()).await.unwrap();
    assert_eq!(send(&service, with("k", "host", "shop.example")).await.body(), "1");
    assert_eq!(calls.count(), 1);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_shared_key_never_gets_the_response_of_a_subject() {
    let (calls, scope) = (Calls::default(), unique("colon"));
    let builder = async || IdempotencyLayer::builder(redis().await, &scope);
    let service = builder().await.by(user).build().unwrap().layer(counting(&calls));
    assert_eq!(send(&service, with("1", "user", "a")).await.body(), "1");
    let same_scope = builder().await.single_caller().build().unwrap().layer(counting(&calls));
    assert_eq!(send(&same_scope, post("a:1", "order")).await.status(), 422);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_prefix_of_a_nested_router_is_part_of_the_request() {
    let layer = IdempotencyLayer::builder(redis().await, unique("nest")).single_caller().build().unwrap();
    let account = Router::new().route("/close", routing::post(async || "closed")).layer(layer);
    let app: Router = Router::new().nest("/accounts/{id}", account);
    for (id, status) in [(1, 200), (2, 422), (1, 200)] {
        let mut request = post("key", "");
        *request.uri_mut() = format!("/accounts/{id}/close").parse().unwrap();
        assert_eq!(send(&app, request).await.status(), status);
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_standard_header_is_accepted_with_or_without_quotes() {
    let layer = IdempotencyLayer::builder(redis().await, unique("standard")).single_caller().build().unwrap();
    let service = layer.layer(counting(&Calls::default()));
    let standard = |key| with("", "idempotency-key", key);
    let both = with(r"k\1", "idempotency-key", "other");
    for request in [standard(r"k\1"), standard(r#""k\\1""#), post(r"k\1", "order"), both] {
        assert_eq!(send(&service, request).await.body(), "1");
    }
    for bad in [r#""""#, r#""open"#, r#""a","b""#] {
        assert_eq!(send(&service, standard(bad)).await.status(), 400, "{bad}");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn entries_are_shared_with_the_first_release() {
    let (scope, mut raw) = (unique("upgrade"), raw_redis().await);
    for (name, key) in [("k", "k"), ("urn:1", "urn:1"), ("a:1", "1")] {
        let result = r#"{"status":200,"body":"b2xk"}"#;
        let fields = [("key", key), ("status", "SUCCESS"), ("fingerprint", FINGERPRINT), ("result", result)];
        let () = raw.hset_multiple(format!("idempotent:{scope}:{name}"), &fields).await.unwrap();
    }
    let builder = async || IdempotencyLayer::builder(redis().await, &scope);
    let by_user = builder().await.by(user).build().unwrap().layer(counting(&Calls::default()));
    assert_eq!(send(&by_user, with("1", "user", "a")).await.body(), "old");
    let service = builder().await.single_caller().build().unwrap().layer(counting(&Calls::default()));
    for request in [with("k", "authorization", "ann"), post("urn:1", "order")] {
        assert_eq!(send(&service, request).await.body(), "old");
    }
    send(&service, with("new", "authorization", "ann")).await;
    let written: String = raw.hget(format!("idempotent:{scope}:new"), "fingerprint").await.unwrap();
    assert_eq!(written, FINGERPRINT);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_layer_must_say_who_its_callers_are() {
    let builder = async || IdempotencyLayer::builder(redis().await, "shop");
    let error = builder().await.build().unwrap_err().to_string();
    assert!(["`by`", "`by_headers`", "`single_caller`"].iter().all(|name| error.contains(name)), "{error}");
    assert_eq!(builder().await.by_headers([""; 0]).build().unwrap_err().to_string(), error);
    let error = builder().await.by_headers(["x shop"]).build().unwrap_err().to_string();
    assert!(error.contains(r#""x shop" is not the name of a header"#), "{error}");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_key_without_a_caller_is_refused() {
    let builder = async || IdempotencyLayer::builder(redis().await, unique("nobody"));
    for builder in [builder().await.by(user), builder().await.by_headers(["user", "x-api-key"])] {
        let calls = Calls::default();
        let service = builder.build().unwrap().layer(counting(&calls));
        assert_eq!(send(&service, post("key", "order")).await.status(), 400);
        assert_eq!(calls.count(), 0);
        assert_eq!(send(&service, post("", "order")).await.body(), "1");
        assert_eq!(send(&service, with("key", "user", "ann")).await.body(), "2");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_shop_never_gets_the_response_of_another() {
    let (calls, layer) = (Calls::default(), IdempotencyLayer::builder(redis().await, unique("shops")));
    let service = layer.by_headers(["X-Merchant-Id"]).build().unwrap().layer(counting(&calls));
    let request = |shop, token: &str| {
        let mut request = with("key", "x-merchant-id", shop);
        request.headers_mut().insert("authorization", token.parse().unwrap());
        request
    };
    assert_eq!(send(&service, request("1", "gateway")).await.body(), "1");
    assert_eq!(send(&service, request("2", "gateway")).await.status(), 422);
    assert_eq!(send(&service, request("", "gateway")).await.status(), 400);
    assert_eq!(send(&service, request("1", "refreshed")).await.body(), "1");
    assert_eq!(calls.count(), 1);
}

/// The digests are those that version 0.2.0 stores for the key `k` and `Authorization: ann`.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn no_request_runs_again_after_a_release_that_guessed_the_headers() {
    let (calls, scope, mut raw) = (Calls::default(), unique("guessed"), raw_redis().await);
    let binding = "fe2f789a87aa7e24c3ec5d37fa431b3427f83ceedfa23becd0ef10fbb8d396ed";
    let caller = "2d041e70c06f7f86501ea9fb8965c23f66eaf28858adfc10852caeb5ee7166e4";
    let digests = format!(r#""binding":"{binding}","caller":"{caller}""#);
    let (entry, result) =
        (format!("idempotent:{scope}:k"), format!(r#"{{"status":200,"body":"b2xk",{digests}}}"#));
    let fields = [("key", "k"), ("status", "SUCCESS"), ("fingerprint", FINGERPRINT), ("result", &result)];
    let () = raw.hset_multiple(&entry, &fields).await.unwrap();
    let builder = async || IdempotencyLayer::builder(redis().await, &scope);
    let single = builder().await.single_caller().build().unwrap().layer(counting(&calls));
    assert_eq!(send(&single, with("k", "authorization", "ann")).await.status(), 422);
    let named = builder().await.by_headers(["authorization"]).build().unwrap().layer(counting(&calls));
    assert_eq!(send(&named, with("k", "authorization", "ann")).await.body(), "old");
    assert_eq!(calls.count(), 0);

    // After a rollback, that version must recognize the caller too.
    let () = raw.del(&entry).await.unwrap();
    send(&named, with("k", "authorization", "ann")).await;
    let written: String = raw.hget(&entry, "result").await.unwrap();
    assert!(written.contains(&digests), "{written}");
}
