//! The contract of a sink on every broker, and what is particular to each.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod contract;
mod nats;
mod rabbitmq;
mod rocketmq;
mod secure;

macro_rules! tests {
    ($module:ident, $destination:ty, $($test:ident),+) => {
        mod $module {$(
            #[tokio::test(flavor = "multi_thread")]
            #[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
            async fn $test() {
                crate::contract::$test::<$destination>().await;
            }
        )+}
    };
}

macro_rules! contract {
    ($module:ident, $destination:ty) => {
        tests!(
            $module,
            $destination,
            every_format_keeps_event_id_and_trace,
            a_rejected_message_blocks_only_its_key,
            a_dead_letter_has_the_reason_and_frees_its_key,
            an_outage_completes_nothing_and_costs_no_attempt,
            late_acknowledgements_invert_nothing
        );
    };
}

macro_rules! kills {
    ($module:ident, $destination:ty) => {
        tests!($module, $destination, three_kills_during_100_000_records_lose_nothing);
    };
}

contract!(kafka_contract, keylane_sink_tests::kafka::Topic);
contract!(nats_contract, keylane_sink_tests::nats::Stream);
contract!(rabbitmq_contract, keylane_sink_tests::rabbitmq::Queue);
contract!(rocketmq_contract, keylane_sink_tests::rocketmq::Topic);
contract!(webhook_contract, keylane_sink_tests::webhook::Endpoint);

kills!(kafka_kills, keylane_sink_tests::kafka::Topic);
kills!(nats_kills, keylane_sink_tests::nats::Stream);
kills!(rabbitmq_kills, keylane_sink_tests::rabbitmq::Queue);
kills!(rocketmq_kills, keylane_sink_tests::rocketmq::Topic);
