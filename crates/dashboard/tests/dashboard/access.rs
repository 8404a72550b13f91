//! Who is admitted, and what they may do.

use std::net::SocketAddr;

use axum::{
    Extension,
    extract::{ConnectInfo, Request},
    middleware::map_request,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use keylane_dashboard::{Permissions, User};

use crate::{client::Client, shop::Shop};

fn signed_in(client: &Client, credentials: &str) -> Client {
    client.with("authorization", &format!("Basic {}", BASE64_STANDARD.encode(credentials)))
}

#[tokio::test]
async fn actions_need_their_permission() {
    let shop = Shop::open().await;
    let id = shop.fail("order-1", "teapot", "out of stock").await;
    let reader = shop.dashboard().local_permissions(Permissions::default().payloads(true));
    for client in [Client::of(shop.dashboard()).await, Client::of(reader).await] {
        for path in [
            format!("repair?verb=discard&id={id}"),
            format!("replace?id={id}"),
            format!("drain?instance={}", shop.running.instance()),
            "bulk?verb=discard".into(),
            "pause?handler=shipping".into(),
        ] {
            client.get(&path).await.shows(403, "read-only");
            client.post(&path, &format!("ids={id}&text=1&base64=false")).await.shows(403, "read-only");
        }
    }
    assert_eq!(shop.failed().await, [id]);
}

#[tokio::test]
async fn payloads_and_headers_need_their_permission() {
    let shop = Shop::open().await;
    let id = shop.fail("order-1", "teapot", "out of stock").await;
    let reader = Client::of(shop.dashboard().local_permissions(Permissions::default().payloads(true))).await;
    assert_eq!(reader.get(&format!("record?id={id}")).await.body.matches("teapot").count(), 2);

    let actor = Client::of(shop.dashboard().local_permissions(Permissions::default().actions(true))).await;
    for client in [&actor, &Client::of(shop.dashboard()).await] {
        for (path, page) in crate::pages::crawl(client).await {
            assert!(!page.body.contains("teapot"), "{path}");
        }
    }
    actor.get(&format!("replace?id={id}")).await.shows(403, "payloads permission");
    actor.post(&format!("replace?id={id}"), "text=1&base64=false").await.shows(403, "payloads permission");
}

#[tokio::test]
async fn actions_are_accepted_only_from_the_same_origin() {
    let shop = Shop::open().await;
    let id = shop.fail("order-1", "teapot", "out of stock").await;
    let client = shop.operator().await;
    let own = client.with("origin", &format!("http://{}", client.address));
    let path = format!("repair?verb=discard&id={id}");
    for other in [
        client.clone(),
        client.with("origin", "null"),
        client.with("origin", "http://127.0.0.1"),
        client.with("origin", "https://other.example"),
        own.with("sec-fetch-site", "same-site"),
        own.with("sec-fetch-site", "cross-site"),
    ] {
        other.send("POST", &path, "").await.shows(403, "own pages");
    }
    assert_eq!(shop.failed().await, [id]);
    assert_eq!(own.send("POST", &path, "").await.status, 303);
    assert!(shop.failed().await.is_empty());
}

#[tokio::test]
async fn a_host_name_needs_an_entry_and_authentication() {
    let shop = Shop::open().await;
    let listed = || shop.dashboard().allow_host("ops.example");
    let local = Client::of(listed()).await;
    let remote = Client::of(listed().basic_auth("ada", "secret", Permissions::default())).await;
    let remote = signed_in(&remote, "ada:secret");
    for (host, without, with) in [
        ("localhost:8080", 200, 200),
        ("[::1]:8080", 200, 200),
        ("OPS.example:8443", 403, 200),
        ("192.0.2.1", 403, 200),
        ("localhost.other.example", 403, 403),
        ("ops.example.other.example", 403, 403),
        ("", 403, 403),
    ] {
        assert_eq!(local.with("host", host).get("overview").await.status, without, "{host}");
        assert_eq!(remote.with("host", host).get("overview").await.status, with, "{host}");
    }
}

#[tokio::test]
async fn without_authentication_only_direct_loopback_clients_are_served() {
    let shop = Shop::open().await;
    let proxied = Client::of(shop.dashboard()).await.with("x-forwarded-for", "192.0.2.1");
    proxied.get("overview").await.shows(403, "Configure authentication");

    let peer = Extension(ConnectInfo(SocketAddr::from(([192, 0, 2, 1], 4000))));
    let remote = Client::mount(shop.dashboard().router().layer(peer)).await;
    remote.get("overview").await.shows(403, "Configure authentication");

    let forget_peer = map_request(async |mut request: Request| {
        request.extensions_mut().remove::<ConnectInfo<SocketAddr>>();
        request
    });
    let unknown = Client::mount(shop.dashboard().router().layer(forget_peer)).await;
    unknown.get("overview").await.shows(403, "into_make_service_with_connect_info");
}

#[tokio::test]
async fn each_account_has_its_own_password_and_permissions() {
    let shop = Shop::open().await;
    let (view, act) = (Permissions::default(), Permissions::default().actions(true));
    let dashboard = shop.dashboard().basic_auth("ada", "one", act).basic_auth("bob", "two", view);
    let client = Client::of(dashboard.basic_auth("cy", "", act)).await;
    assert!(client.get("overview").await.headers.contains_key("www-authenticate"));
    for (credentials, status) in [("ada:one", 200), ("bob:two", 403), ("ada:two", 401), ("cy:", 401)] {
        let reply = signed_in(&client, credentials).get("pause?handler=shipping").await;
        assert_eq!(reply.status, status, "{credentials}");
    }
}

#[tokio::test]
async fn the_application_can_identify_users() {
    let shop = Shop::open().await;
    let router = shop.dashboard().authenticate(|request| request.extensions.get::<User>().cloned()).router();
    Client::mount(router.clone()).await.get("overview").await.shows(403, "Sign in");
    let session = Extension(User::new("ada", Permissions::default()));
    Client::mount(router.layer(session)).await.get("overview").await.shows(200, "Signed in as ada");
}

#[tokio::test]
async fn every_response_has_a_strict_policy() {
    let shop = Shop::open().await;
    let client = Client::of(shop.dashboard()).await;
    for client in [client.with("host", "other.example"), client] {
        for path in ["", "overview", "live.js", "missing", "record?id=x"] {
            let headers = client.get(path).await.headers;
            let policy = headers["content-security-policy"].to_str().unwrap();
            assert!(policy.starts_with("default-src 'none'") && policy.contains("frame-ancestors 'none'"));
            assert!(!policy.contains("unsafe") && !policy.contains(['*', ':']), "{policy}");
            assert_eq!(headers["x-content-type-options"], "nosniff");
            assert_eq!(headers["cache-control"], "no-store");
        }
    }
}
