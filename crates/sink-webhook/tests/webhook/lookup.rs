//! Endpoints that are looked up for each record.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use keylane::{HandlerError, Record, handler::Rate};
use keylane_webhook::{Endpoint, Lookup, Route, Secret, WebhookConfig, WebhookSink};

use crate::{
    server::{Server, answer},
    stage::{Stage, config},
};

const CUSTOMER: &str = "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD";

/// The record key names the customer. The first lookup of `slow` hangs.
struct Customers {
    base: String,
    has_hung: AtomicBool,
}

impl Lookup for Customers {
    async fn endpoint(&self, record: &Record) -> Result<Option<Endpoint>, HandlerError> {
        let key = record.delivery.key.as_str();
        match key {
            "gone" => return Ok(None),
            "broken" => return Err(HandlerError::permanent("no such customer")),
            "slow" if !self.has_hung.swap(true, Relaxed) => std::future::pending().await,
            "limited" => {
                return Ok(Some(Endpoint::unsigned(&self.base).rate("customer/7", Rate::per_second(2))));
            }
            _ => {}
        }
        Ok(Some(
            Endpoint::new(format!("{}/{key}", self.base), Secret::parse(CUSTOMER)?).header("x-customer", key),
        ))
    }
}

async fn stage(config: WebhookConfig) -> (Stage, Server) {
    let server = Server::start(|_| answer(204).body("".into()).ok()).await;
    let customers = Customers { base: server.url(""), has_hung: AtomicBool::new(false) };
    (
        Stage::of(WebhookSink::with_lookup(config, customers).unwrap().route(Route::to("customers"))).await,
        server,
    )
}

fn events<const N: usize>(keys: [&str; N]) -> [(String, String); N] {
    keys.map(|key| (key.to_owned(), "1".to_owned()))
}

#[tokio::test]
async fn a_customer_gets_its_own_url_secret_and_headers_and_none_of_the_sink() {
    let (mut stage, server) = stage(config().header("authorization", "Bearer ours")).await;
    stage.schedule(events(["gone", "broken", "acme"])).await;
    assert!(stage.failure().await.contains("no such customer"));
    stage.until_idle().await;
    let got = server.next().await;
    assert_eq!(
        (got.parts.uri.path(), got.header("x-customer"), got.header("authorization")),
        ("/acme", "acme", "")
    );
    let seconds = got.header("webhook-timestamp").parse().unwrap();
    let signature = Secret::parse(CUSTOMER).unwrap().sign(got.header("webhook-id"), seconds, &got.body);
    assert_eq!(got.header("webhook-signature"), signature);
    assert_eq!(stage.outbox.admin().counts().await.unwrap().of(keylane::admin::Status::Failed), 1);
    stage.end().await;
}

#[tokio::test]
async fn a_lookup_that_hangs_counts_no_attempt() {
    let (mut stage, server) = stage(config().timeout(Duration::from_secs(1))).await;
    stage.schedule(events(["slow"])).await;
    assert_eq!(server.next().await.parts.uri.path(), "/slow");
    stage.until_idle().await;
    assert_eq!(stage.counted_retries(), 0);
    stage.end().await;
}

#[tokio::test]
async fn the_address_guard_applies_to_a_customer() {
    let (mut stage, _server) = stage(WebhookConfig::new().allow_http()).await;
    stage.schedule(events(["acme"])).await;
    assert!(stage.failure().await.contains("loopback"));
    stage.end().await;
}

#[tokio::test]
async fn a_customer_with_a_rate_gets_its_requests_spaced() {
    let (stage, server) = stage(config()).await;
    let began = tokio::time::Instant::now();
    stage.schedule(events(["limited"; 4])).await;
    for _ in 0..4 {
        server.next().await;
    }
    assert!(began.elapsed() >= Duration::from_millis(1_400), "{:?}", began.elapsed());
}
