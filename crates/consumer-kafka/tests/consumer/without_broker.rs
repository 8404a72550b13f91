//! Handlers called with messages from `testing`, and the errors they may return.

use anyhow::{Context, anyhow};
use keylane_consumer::{HandlerError, MessageHandler, message_handler, testing::message};

#[message_handler(topic = "orders")]
async fn with_anyhow(cents: u32) -> anyhow::Result<()> {
    match cents {
        0 => Err(anyhow!(HandlerError::permanent("nothing was paid"))).context("billing"),
        _ => Err(anyhow!("busy")),
    }
}

struct Rejected;

impl From<Rejected> for HandlerError {
    fn from(_: Rejected) -> Self {
        Self::permanent("rejected")
    }
}

#[message_handler(topic = "orders")]
async fn with_own_conversion(_: u32) -> Result<(), Rejected> {
    Err(Rejected)
}

#[message_handler(topic = "orders", types("order.*", "refund.paid"))]
async fn with_text(_: u32) -> Result<(), String> {
    Err("text".to_owned())
}

async fn failure(handler: impl MessageHandler, payload: &str) -> (bool, String) {
    let error = handler.handle(&message("orders").payload(payload).build()).await.unwrap_err();
    (error.fault().permanent, error.text(100))
}

#[tokio::test]
async fn each_kind_of_error_keeps_its_meaning() {
    assert_eq!(failure(with_anyhow {}, "0").await, (true, "billing: nothing was paid".into()));
    assert_eq!(failure(with_anyhow {}, "1").await, (false, "busy".into()));
    assert_eq!(failure(with_own_conversion {}, "1").await, (true, "rejected".into()));
    assert_eq!(failure(with_text {}, "1").await, (false, "text".into()));
}

#[test]
fn a_declared_handler_takes_its_types_or_all() {
    assert_eq!(with_text {}.record_types().patterns().unwrap(), ["order.*", "refund.paid"]);
    assert_eq!(with_anyhow {}.record_types().patterns(), None);
}

#[test]
fn a_test_message_is_parsed_like_a_real_one() {
    let built = message("orders").key("order-1").header("tenant", "a").position(2, 7).build();
    assert_eq!((built.key(), built.event_id()), (Some("order-1"), "orders:2:7"));
    assert_eq!(built.headers()["tenant"], "a");
    assert!(built.is_tombstone());
}

#[tokio::test]
async fn the_handles_of_a_consumer_print_no_address_or_secret() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let config = crate::stage::config_at(listener.local_addr().unwrap().to_string(), "billing");
    let (running, _) = crate::stage::accepting(config.property("sasl.password", "hunter2"), "orders");
    let text = format!("{running:?} {:?}", running.health_handle());
    assert!(text.contains("NotJoined") && !text.contains("hunter2") && !text.contains("127.0.0.1"), "{text}");
}
