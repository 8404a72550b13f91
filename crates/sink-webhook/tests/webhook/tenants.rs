//! The tenants of one host share its requests, and together leave some to other hosts.

use std::time::Duration;

use keylane::{Config, DeliveryConfig, Record, Signal};
use keylane_webhook::{Route, WebhookSink};

use crate::{
    server::{Server, answer},
    stage::{Stage, config},
};

/// Far longer than a case may take, so that no slot becomes free by a timeout.
const TIMEOUT: Duration = Duration::from_secs(300);

/// A stage whose first host never responds to the body `hang`. The body `other` goes to the second host.
async fn two_hosts(concurrency: usize) -> (Stage, Server, Server) {
    let shared =
        Server::start(|got| (got.body() != "hang").then(|| answer(200).body("".into()).unwrap())).await;
    let other = Server::start(|_| answer(200).body("".into()).ok()).await;
    let sink = WebhookSink::new(config().timeout(TIMEOUT).concurrency(concurrency)).unwrap();
    let sink = sink.route(Route::to(other.url("/")).when(|record: &Record| record.payload == b"other"));
    let mut settings = Config::default().delivery(DeliveryConfig::default().tenant_separator("/"));
    settings.cluster.handover_timeout = TIMEOUT * 10;
    (Stage::with(sink.route(Route::to(shared.url("/"))), settings).await, shared, other)
}

fn event(key: String, body: &str) -> (String, String) {
    (key, body.to_owned())
}

#[tokio::test]
async fn a_quiet_tenant_passes_backlogs_on_its_own_host() {
    // The concurrency, the tenants with backlogs, and the requests that they get at least.
    for (concurrency, backlogs, requests) in [(32, 1, 23), (32, 2, 23), (32, 4, 23), (8, 1, 5), (4, 1, 2)] {
        let (stage, shared, _other) = two_hosts(concurrency).await;
        stage.schedule((0..200).map(|key| event(format!("big-{}/{key}", key % backlogs), "hang"))).await;
        for _ in 0..requests {
            assert_eq!(shared.next().await.body(), "hang");
        }
        stage.schedule((0..20).map(|key| event(format!("quiet-{}/{key}", key % 2), "quiet"))).await;
        let mut passed = 0;
        while passed < 20 {
            passed += usize::from(shared.next().await.body() == "quiet");
        }
    }
}

#[tokio::test]
async fn many_tenants_on_one_host_leave_requests_to_other_hosts() {
    for (concurrency, most) in [(32, 28), (8, 7), (4, 3), (2, 1)] {
        let (mut stage, shared, other) = two_hosts(concurrency).await;
        stage.schedule((0..100).map(|tenant| event(format!("{tenant}/a"), "hang"))).await;
        stage.until(|signal| matches!(signal, Signal::Settled { .. })).await;
        // The last call of a handler is kept for a tenant that has none.
        let tenant = if concurrency - most > 1 { "0" } else { "new" };
        stage.schedule((0..20).map(|key| event(format!("{tenant}/{key}"), "other"))).await;
        for _ in 0..20 {
            other.next().await;
        }
        let requests = shared.rest().await.len();
        assert!(requests <= most, "{requests} of {concurrency}");
    }
}

#[tokio::test]
async fn a_tenants_backlog_on_one_host_does_not_delay_its_records_for_another() {
    for concurrency in [32, 33, 34, 35, 4] {
        let (stage, _shared, other) = two_hosts(concurrency).await;
        stage.schedule((0..200).map(|key| event(format!("big/{key}"), "hang"))).await;
        stage.schedule([event("big/new".to_owned(), "other")]).await;
        assert_eq!(other.next().await.body(), "other");
    }
}
