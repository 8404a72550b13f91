//! Numbered events from SQL to an endpoint, for relays whose databases come and go.

use std::{collections::BTreeSet, ops::Range};

use keylane_testkit::outbox::recorder::bounded;
use tokio::sync::mpsc::UnboundedReceiver;

use super::{stage::endpoint_route, webhook::endpoint};
use crate::server::sql;

pub(super) struct Stream {
    address: String,
    taken: UnboundedReceiver<(String, String)>,
    seen: BTreeSet<String>,
}

impl Stream {
    pub(super) async fn new() -> Self {
        let (address, taken) = endpoint().await;
        Self { address, taken, seen: BTreeSet::new() }
    }

    /// Settings with these lines in `[relay]`.
    pub(super) fn settings(&self, databases: &str) -> String {
        format!(
            "delivery.poll_interval = '100ms'\nmonitoring.sample_interval = '200ms'\n\
             cluster = {{ heartbeat_interval = '500ms', stale_instance_timeout = '10s', rebalance_interval = '500ms' }}\n\
             [relay]\nhealth = '127.0.0.1:0'\nlog = 'json'\n{databases}\n{}",
            endpoint_route("t", &format!("http://{}/", self.address))
        )
    }

    /// Waits for these numbers in order. Redeliveries are allowed.
    pub(super) async fn expect(&mut self, numbers: Range<u32>) {
        for number in numbers.map(|number| number.to_string()) {
            while !self.seen.contains(&number) {
                let (_, body) = bounded(&format!("event {number}"), self.taken.recv()).await.unwrap();
                assert!(!self.seen.insert(body.clone()) || body == number, "{body} arrived before {number}");
            }
        }
    }

    pub(super) async fn flows(&mut self, url: &str, numbers: Range<u32>) {
        schedule(url, numbers.clone()).await;
        self.expect(numbers).await;
    }
}

pub(super) async fn schedule(url: &str, numbers: Range<u32>) {
    let calls = String::from_iter(numbers.map(|number| match url.starts_with("postgres") {
        true => format!("SELECT outbox_schedule('t', 'key', '{number}'::jsonb);"),
        false => format!("CALL outbox_schedule('t', 'key', '{number}', NULL, NULL);"),
    }));
    sql(url, &format!("BEGIN; {calls} COMMIT")).await;
}
