//! The contract of a sink on every broker, and what is particular to each.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod aws;
mod contract;
mod deduplication;
mod nats;
mod nats_clusters;
mod nats_permissions;
mod rabbitmq;
mod rabbitmq_cluster;
mod rocketmq;
mod routes;
mod secure;
mod tenants;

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
            an_error_does_not_quote_a_target_that_has_the_key,
            a_dead_letter_has_the_reason_and_frees_its_key,
            an_outage_completes_nothing_and_costs_no_attempt,
            a_destination_that_stops_working_behind_a_live_server_is_an_outage,
            a_destination_that_is_down_fails_nothing_and_holds_up_no_other,
            a_header_that_the_protocol_cannot_carry_blocks_nothing,
            routes_filter_records_and_map_their_payloads,
            a_record_that_its_route_cannot_decode_waits,
            late_acknowledgements_invert_nothing
        );
    };
}

macro_rules! poison {
    ($module:ident, $destination:ty) => {
        tests!(
            $module,
            $destination,
            a_message_that_closes_the_connection_fails_alone,
            a_message_that_meets_two_outages_is_not_blamed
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
contract!(sns_contract, keylane_sink_tests::aws::Topic);
contract!(sqs_contract, keylane_sink_tests::aws::Queue);
contract!(webhook_contract, keylane_sink_tests::webhook::Endpoint);

// Kafka's client connects to the addresses that the brokers advertise, past any proxy.
poison!(nats_poison, keylane_sink_tests::nats::Stream);
poison!(rabbitmq_poison, keylane_sink_tests::rabbitmq::Queue);
poison!(rocketmq_poison, keylane_sink_tests::rocketmq::Topic);
poison!(sns_poison, keylane_sink_tests::aws::Topic);
poison!(sqs_poison, keylane_sink_tests::aws::Queue);
// Webhooks have a rule of their own: two lost connections with a served request between them cost an attempt.
tests!(
    webhook_poison,
    keylane_sink_tests::webhook::Endpoint,
    a_message_that_closes_the_connection_fails_alone
);

kills!(kafka_kills, keylane_sink_tests::kafka::Topic);
kills!(nats_kills, keylane_sink_tests::nats::Stream);
kills!(rabbitmq_kills, keylane_sink_tests::rabbitmq::Queue);
kills!(rocketmq_kills, keylane_sink_tests::rocketmq::Topic);
