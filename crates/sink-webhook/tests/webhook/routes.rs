//! URL templates and retry policies of routes.

use std::time::Duration;

use keylane::{Outbox, RetryPolicy, Signal, memory::MemoryPool};
use keylane_message::Event;
use keylane_webhook::{Route, Template, WebhookConfig, WebhookSink};

use crate::{
    server::{Server, answer},
    stage::{Stage, config},
};

async fn scheduled(template: &str, key: &str) -> Stage {
    let route = Route::to_template(Template::parse(template).unwrap());
    let stage = Stage::of(WebhookSink::new(config()).unwrap().route(route)).await;
    stage.schedule([(key.to_owned(), "1".to_owned())]).await;
    stage
}

#[tokio::test]
async fn record_data_stays_data_in_a_url() {
    let server = Server::start(|_| answer(200).body("".into()).ok()).await;
    let (orders, host) = (server.url("/orders/{key}/events?k={key}"), server.address.to_string());
    for (template, key, expected) in [
        (&*orders, "order#42", "/orders/order%2342/events?k=order%2342"),
        (&orders, "INV/2024/7", "/orders/INV%2F2024%2F7/events?k=INV%2F2024%2F7"),
        (&orders, "R&D +%?.", "/orders/R%26D%20%2B%25%3F./events?k=R%26D%20%2B%25%3F."),
        ("{key}", &server.url("/a/b?c=d%20"), "/a/b?c=d%20"),
        ("{key}/{header.tenant}", &server.url("/base"), "/base/acm%C3%A9"),
        ("http://{key}", &format!("{host}/a?b"), "/a?b"),
        ("http://{key}/hook", &host, "/hook"),
    ] {
        let stage = scheduled(template, key).await;
        assert_eq!(server.next().await.parts.uri, expected);
        stage.end().await;
    }
}

#[tokio::test]
async fn data_that_would_redirect_the_request_fails_its_record() {
    let server = Server::start(|_| answer(400).body("".into()).ok()).await;
    let (orders, host) = (server.url("/orders/{key}/events"), format!("{}/other?", server.address));
    for (template, key) in [(&*orders, ".."), (&orders, "."), ("http://{key}/hook", &host)] {
        let mut stage = scheduled(template, key).await;
        let failure = stage.failure().await;
        assert!(failure.starts_with("the route's target is"), "{failure}");
        stage.end().await;
    }
    assert!(server.rest().await.is_empty());
}

/// Whether the sink accepts the URL for this key. Nothing is resolved or sent.
fn accepts(template: &str, key: &str) -> bool {
    let template = Template::parse(template).unwrap();
    let url = template.url(&Event::new("1", "placed", key, b"{}"));
    WebhookConfig::new().check_route(&Route::to(url)).is_ok()
}

#[test]
fn data_cannot_cut_off_the_domain() {
    let subdomain = "https://{key}.example.com:8443/hook";
    for key in ["[other.test]", "[2606:4700::1]", "[other.test]:1", "other.test:1", "a[b]"] {
        assert!(!accepts(subdomain, key), "{key}");
    }
    assert!(accepts(subdomain, "acme"));
    assert!(!accepts("https://{key}/hook", "[other.test]"));
    for key in ["[2606:4700::1]", "[2606:4700::1]:8443", "hooks.test:", "hooks.test:8443"] {
        assert!(accepts("https://{key}/hook", key), "{key}");
    }
}

#[test]
fn an_empty_value_cannot_be_a_path_segment() {
    for path in ["/orders/{key}/events", "/orders/{key}", "/{key}?a=b", "/{key}{key}/a", "/a/{key}.{key}/b"] {
        assert!(!accepts(&format!("https://hooks.test{path}"), ""), "{path}");
    }
    for path in ["/a//{type}/", "/{key}{type}", "/{type}{key}", "/{key}.json", "/a?b=/{key}", "/a/?{key}"] {
        assert!(accepts(&format!("https://hooks.test{path}"), ""), "{path}");
    }
    assert!(accepts("https://{key}", "hooks.test/"));
}

/// The delay of the first retry after a status 500 with this header.
async fn first_delay(policy: RetryPolicy, header: &'static str) -> Duration {
    let server = Server::start(move |_| answer(500).header(header, "600").body("".into()).ok()).await;
    let sink = WebhookSink::new(config()).unwrap().route(Route::to(server.url("/")).retry(policy));
    let mut stage = Stage::of(sink).await;
    stage.schedule_one("1").await;
    stage.until(|signal| matches!(signal, Signal::RetryScheduled { .. })).await;
    let Some(Signal::RetryScheduled { delay, .. }) = stage.seen.pop() else { panic!("no retry") };
    stage.end().await;
    delay
}

#[tokio::test]
async fn a_route_can_wait_longer_than_its_handler() {
    let hour = Duration::from_secs(3600);
    assert_eq!(first_delay(RetryPolicy::schedule([hour]), "other").await, hour);
    assert_eq!(first_delay(RetryPolicy::standard_webhooks(), "retry-after").await, hour / 6);
}

#[tokio::test]
async fn a_route_has_its_own_number_of_retries() {
    let server = Server::start(|_| answer(500).body("".into()).ok()).await;
    let other = Route::to(server.url("/")).events(["other"]).retry(RetryPolicy::never());
    let route = Route::to(server.url("/")).retry(RetryPolicy::schedule([Duration::from_millis(1); 5]));
    let route = route.without_circuit_breaker();
    let mut stage = Stage::of(WebhookSink::new(config()).unwrap().route(other).route(route)).await;
    stage.schedule_one("1").await;
    stage.failure().await;
    assert_eq!(server.rest().await.len(), 6);
    stage.end().await;
}

#[tokio::test]
async fn an_operators_retry_ends_the_pause_after_a_410() {
    use keylane::admin::{self, Failures, Filter};
    let is_gone = std::sync::atomic::AtomicBool::new(true);
    let status = move || if is_gone.swap(false, std::sync::atomic::Ordering::SeqCst) { 410 } else { 200 };
    let server = Server::start(move |_| answer(status()).body("".into()).ok()).await;
    let route = Route::to(server.url("/")).retry(RetryPolicy::standard_webhooks());
    let mut stage = Stage::of(WebhookSink::new(config()).unwrap().route(route)).await;
    stage.schedule_one("{}").await;
    stage.failure().await;
    stage.schedule((0..5).map(|key| (key.to_string(), "{}".to_owned()))).await;
    let (admin, mut ids) = (stage.outbox.admin(), Vec::new());
    for _ in 0..60 {
        if ids.len() == 6 {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        ids.clear();
        for state in [admin::Stage::Failed, admin::Stage::Retrying] {
            ids.extend(
                admin
                    .records(state, &Filter::all(), 0, 9)
                    .await
                    .unwrap()
                    .items
                    .iter()
                    .map(|record| record.id),
            );
        }
    }
    assert_eq!(admin.retry_records(Failures::Records, &ids).await.unwrap(), 6);
    stage.until_idle().await;
    assert_eq!(server.rest().await.len(), 7);
}

#[tokio::test]
async fn a_route_that_earlier_ones_shadow_is_refused() {
    let server = Server::start(|_| answer(200).body("".into()).ok()).await;
    let (orders, placed) = (["order.*"], ["order.placed"]);
    for (first, second, is_refused) in [(orders, placed, true), (placed, orders, false)] {
        let route = |events| Route::to(server.url("/")).events(events);
        let sink = WebhookSink::new(config()).unwrap().route(route(first)).route(route(second));
        let built = Outbox::builder(MemoryPool::new()).handlers([sink.registration("hooks")]).build().await;
        let error = built.err().map(|error| error.to_string()).unwrap_or_default();
        assert_eq!(error.contains("route 2 is never used"), is_refused, "{error}");
    }
}
