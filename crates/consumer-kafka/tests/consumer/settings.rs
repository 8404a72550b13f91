//! Settings from a file.

use keylane_consumer::ConsumerConfig;
use keylane_kafka::KafkaConfig;

#[test]
fn a_password_in_the_wrong_shape_is_not_quoted() {
    for properties in [r#"{"sasl.password": 31337}"#, r#""sasl.password=31337""#] {
        let keys = format!(r#""brokers": "b", "properties": {properties}"#);
        let sink = serde_json::from_str::<KafkaConfig>(&format!("{{{keys}}}")).unwrap_err();
        let consumer =
            serde_json::from_str::<ConsumerConfig>(&format!(r#"{{"group": "g", {keys}}}"#)).unwrap_err();
        for error in [sink.to_string(), consumer.to_string()] {
            assert!(error.contains("quote every value") && !error.contains("31337"), "{error}");
        }
    }
}
