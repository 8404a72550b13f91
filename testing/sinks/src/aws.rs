//! An SQS queue and an SNS topic on moto, created and read by boto3. moto would lose them in a restart, so outages
//! happen at a gate in front of it.

use std::{net::SocketAddr, sync::LazyLock, time::Duration};

use keylane_aws::Aws;
use keylane_message::Sink;
use keylane_sink::{BrokerSink, SinkConfig};
use serde_json::Value;

use crate::{
    Destination, Gate, Gated, Stored,
    destination::RETRY_AFTER,
    server::{run_with, unique_name},
    variable,
};

static GATE: LazyLock<Gate> = LazyLock::new(|| Gate::to(variable("KEYLANE_TEST_MOTO")));

/// The region and the credentials are given, so the SDK consults no chain and no metadata service.
pub fn at(address: SocketAddr) -> Aws {
    assert!(address.ip().is_loopback());
    Aws::from_env()
        .region("us-east-1")
        .credentials("testing", "testing")
        .endpoint(format!("http://{address}"))
        .unwrap()
}

async fn boto3(action: &str, service: &str, name: &str) -> String {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/aws.py");
    run_with("KEYLANE_TEST_PYTHON", [script, &variable("KEYLANE_TEST_MOTO"), action, service, name]).await
}

fn stored(line: &str) -> Stored {
    let mut message: Value = serde_json::from_str(line).unwrap();
    let headers = serde_json::from_value(message["headers"].take()).unwrap();
    Stored { headers, body: message["body"].as_str().unwrap().into() }
}

macro_rules! destination {
    ($name:ident, $service:ident, $prefix:literal, $too_large:literal, $missing:literal) => {
        pub struct $name(pub String);

        impl $name {
            /// Unlike `create`, not FIFO.
            pub async fn standard() -> Self {
                let this = Self(unique_name());
                boto3("create", stringify!($service), &this.0).await;
                this
            }
        }

        impl $name {
            fn sink_behind(gate: &Gate, timeout: Duration) -> impl Sink + use<> {
                let config = SinkConfig::default().timeout(timeout).retry_after(RETRY_AFTER).concurrency(1);
                BrokerSink::new(at(gate.address).$service(), config).unwrap()
            }
        }

        impl Gated for $name {
            fn gated(&self) -> (impl Sink, String) {
                let gate = Gate::to(variable("KEYLANE_TEST_MOTO"));
                (Self::sink_behind(&gate, crate::TIMEOUT), self.target())
            }
        }

        impl Destination for $name {
            const SERVER: &'static str = "moto";
            const TOO_LARGE: &'static str = $too_large;
            const HAS_BINARY_EVENTS: bool = false;

            async fn create() -> Self {
                let this = Self(unique_name() + ".fifo");
                boto3("create", stringify!($service), &this.0).await;
                this
            }

            fn target(&self) -> String {
                format!("{}{}", $prefix, self.0)
            }

            fn bad_target(&self) -> (String, &'static str) {
                (Self(unique_name()).target(), $missing)
            }

            fn sink(timeout: Duration) -> impl Sink {
                Self::sink_behind(&GATE, timeout)
            }

            async fn read(&self) -> Vec<Stored> {
                boto3("read", stringify!($service), &self.0).await.lines().map(stored).collect()
            }

            async fn detach(&self) {
                boto3("delete", stringify!($service), &self.0).await;
            }

            /// SNS accepts and discards what it receives between the creation of a topic and its subscription.
            async fn attach(&self) {
                GATE.set_open(false);
                boto3("create", stringify!($service), &self.0).await;
                GATE.set_open(true);
            }

            async fn kill(&self) {
                GATE.set_open(false);
            }

            async fn restart(&self) {
                GATE.set_open(true);
            }
        }
    };
}

destination!(Queue, sqs, "", "must be shorter", "does not exist");
destination!(Topic, sns, "arn:aws:sns:us-east-1:123456789012:", "too long", "does not exist");
