//! Requests through Squid, and through stand-ins that misbehave.

use std::time::Duration;

use keylane::{Record, RetryPolicy, admin::Status};
use keylane_webhook::{Route, WebhookConfig, WebhookSink};
use tokio::{io::AsyncWriteExt, net::TcpListener};

use crate::{
    direct::Direct,
    server::{Server, answer},
    stage::{Stage, config},
    tls::told,
};

const DEAD: &str = "http://keylane:hunter2@127.0.0.1:9";

pub(crate) fn squid() -> String {
    std::env::var("KEYLANE_TEST_SQUID_URL").expect("KEYLANE_TEST_SQUID_URL: eval \"$(dev/services env)\"")
}

async fn endpoint() -> Server {
    Server::start(|_| answer(200).body("".into()).ok()).await
}

/// One counted attempt would fail the record.
async fn sending(config: WebhookConfig, url: &str) -> Stage {
    let route = Route::to(url).retry(RetryPolicy::default().max_retries(0));
    let stage = Stage::of(WebhookSink::new(config).unwrap().route(route)).await;
    stage.schedule_one("1").await;
    stage
}

async fn assert_waits(proxy: &str, url: &str, cause: &str) {
    let mut stage = sending(config().proxy(proxy).timeout(Duration::from_secs(3)), url).await;
    let (error, address) = (told(&mut stage).await, proxy.rsplit('@').next().unwrap());
    assert!(error.contains(&format!("the proxy {address}")) && error.contains(cause), "{error}");
    assert!(!error.contains("hunter"), "{error}");
    assert_eq!(stage.outbox.admin().counts().await.unwrap().of(Status::Failed), 0);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn requests_arrive_without_the_password() {
    let server = endpoint().await;
    for (config, host) in [
        (config().proxy(squid()), "localhost"),
        (config().proxy(squid().replace("%40%2F", "@/")), "127.0.0.1"),
        (config().proxy(squid()).proxy_resolves(), "only-the-proxy.test"),
        (config().proxy(DEAD).no_proxy("localhost"), "localhost"),
    ] {
        let host = format!("{host}:{}", server.address.port());
        let stage = sending(config, &format!("http://{host}/hooks")).await;
        let got = server.next().await;
        assert_eq!((got.header("host"), got.header("proxy-authorization")), (&*host, ""));
        assert_eq!(got.parts.uri, "/hooks");
        stage.end().await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_refusal_is_named_and_costs_no_attempt() {
    assert_waits(&squid().replace("hunter2", "hunter3"), "http://127.0.0.1:9/", "returned 407").await;
    assert_waits(&squid(), "http://127.0.0.2:9/", "returned 403").await;
    assert_waits(&squid(), "http://127.0.0.1:9/", "returned 503").await;
}

/// A proxy's 403 does not say which of its rules has applied.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_forbidden_tunnel_to_an_unusual_port_names_the_port() {
    let sink = Direct::new(config().proxy(squid()));
    let unusual = sink.call("https://127.0.0.2:8443/".to_owned()).await.unwrap().unwrap_err();
    assert!(unusual.contains("port 8443") && !unusual.contains("proxy_resolves"), "{unusual}");
    let usual = sink.call("https://127.0.0.2/".to_owned()).await.unwrap().unwrap_err();
    assert!(usual.contains("proxy_resolves") && !usual.contains("port"), "{usual}");
}

#[test]
fn an_empty_proxy_is_refused_as_empty() {
    for url in ["", " "] {
        let error = WebhookSink::new(config().proxy(url)).unwrap_err().to_string();
        assert!(error.starts_with("proxy is empty"), "{error}");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_forbidden_host_does_not_block_the_others() {
    let server = endpoint().await;
    let forbidden =
        Route::to("http://127.0.0.2:9/").when(|record: &Record| record.payload == b"forbidden"[..]);
    let sink = WebhookSink::new(config().proxy(squid()).retry_after(Duration::from_secs(600))).unwrap();
    let mut stage = Stage::of(sink.route(forbidden).route(Route::to(server.url("/")))).await;
    stage.schedule((0..100).map(|number| (format!("a-{number}"), "forbidden".to_owned()))).await;
    told(&mut stage).await;
    stage.schedule((0..20).map(|number| (format!("b-{number}"), "allowed".to_owned()))).await;
    for _ in 0..20 {
        assert_eq!(server.next().await.body(), "allowed");
    }
    assert_eq!(stage.outbox.admin().counts().await.unwrap().of(Status::Failed), 0);
    stage.end().await;
}

#[tokio::test]
async fn a_dead_silent_or_broken_proxy_costs_no_attempt() {
    assert_waits(DEAD, "http://127.0.0.1:9/", "refused").await;
    for (reply, cause) in [
        (String::new(), "within 2.7s"),
        ("SSH-2.0 hunter2\r\n".to_owned(), "no HTTP reply"),
        (format!("HTTP/1.1 200 OK\r\n{}", "a: b\r\n".repeat(3_000)), "exceeds 16384 bytes"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("http://keylane:hunter2@{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                drop(stream.write_all(reply.as_bytes()).await);
                drop(tokio::io::copy(&mut stream, &mut tokio::io::sink()).await);
            }
        });
        assert_waits(&proxy, "http://127.0.0.1:9/", cause).await;
    }
}

#[tokio::test]
async fn private_addresses_are_still_refused() {
    let guarded = || WebhookConfig::new().unsigned().allow_http();
    for (config, host) in [
        (guarded().proxy(DEAD), "localhost"),
        (guarded().proxy(DEAD).proxy_resolves(), "[::1]"),
        #[cfg(target_os = "linux")]
        (guarded().proxy(DEAD).proxy_resolves(), "0x7f.1"),
        (guarded().proxy(DEAD).proxy_resolves().no_proxy("localhost"), "localhost"),
        (guarded().proxy_resolves(), "localhost"),
    ] {
        let failure = sending(config, &format!("http://{host}:9/")).await.failure().await;
        assert!(failure.contains("is a loopback address"), "{failure}");
    }
}

#[test]
fn a_bad_url_is_refused_without_being_shown() {
    for url in [
        "socks5://a:hunter2@p:1",
        "https://a:hunter2@p:1",
        "a:hunter2@p:1",
        "http://a:hunter2",
        "http://p:1/hunter2",
        "",
    ] {
        let config: WebhookConfig = toml::from_str(&format!("unsigned = true\nproxy = '{url}'")).unwrap();
        let shown = format!("{config:?} {}", WebhookSink::new(config.clone()).unwrap_err());
        assert!(shown.contains("http://[user:password@]host:port") && !shown.contains("hunter2"), "{shown}");
    }
}
