//! The settings of a seed.

use std::time::Duration;

use fastrand::Rng;
use keylane::{Completed, Config, OrderLevel, RetryPolicy, rules::cluster::lease};

pub(crate) fn ms(dice: &mut Rng, from: u64, to: u64) -> Duration {
    Duration::from_millis(dice.u64(from..to))
}

pub(crate) fn config(dice: &mut Rng) -> Config {
    let mut config = Config::default();
    config.schedule.route_refresh = ms(dice, 500, 5_000);
    if dice.u8(..3) == 0 {
        config.schedule.order = OrderLevel::Strict;
    }
    let delivery = &mut config.delivery;
    delivery.poll_interval = ms(dice, 80, 1_000);
    delivery.batch_size = dice.usize(2..60);
    delivery.max_in_flight = delivery.batch_size + dice.usize(..150);
    delivery.concurrency = dice.usize(1..32);
    delivery.transactional_concurrency = dice.usize(1..5);
    delivery.handler_timeout = ms(dice, 500, 3_000);
    // There are many crashes here. The cluster tests cover records that fail because of crashes.
    delivery.max_crashes = if dice.bool() { 0 } else { 3 };
    config.database.call_timeout = ms(dice, 300, 1_500);
    let cluster = &mut config.cluster;
    cluster.heartbeat_interval = ms(dice, 150, 600);
    cluster.stale_instance_timeout =
        (cluster.heartbeat_interval * dice.u32(4..7)).max(Duration::from_secs(2));
    cluster.rebalance_interval = ms(dice, 100, 1_000);
    cluster.graceful_shutdown_timeout = ms(dice, 1_000, 10_000);
    let longest = lease::longest_hold(config.delivery.handler_timeout, config.database.call_timeout, true);
    cluster.handover_timeout = longest + ms(dice, 0, 4_000);
    cluster.instance_name = Some("node".to_owned());
    let retries = dice.u32(1..8);
    config.retry = match dice.bool() {
        true => RetryPolicy::fixed(ms(dice, 20, 500)).max_retries(retries),
        false => {
            let first = ms(dice, 20, 200);
            RetryPolicy::exponential().initial_delay(first).max_delay(first * 8).max_retries(retries)
        }
    };
    config.retention.completed = match dice.u8(..4) {
        0 => Completed::Keep,
        1 => Completed::Archive,
        _ => Completed::Delete,
    };
    config
}
