//! The options of handlers that set none of their own.

use crate::{
    config::Config,
    handler::{Defaults, Grouping},
    store::Mode,
};

pub(super) fn defaults(config: &Config, grouping: Option<Grouping>) -> Defaults {
    let ordered = config.mode == Mode::Partitioned;
    Defaults {
        retry: config.retry.clone(),
        timeout: config.delivery.handler_timeout,
        stop_on_first_failure: config.delivery.stop_on_first_failure && ordered,
        on_failure: config.delivery.on_failure,
        circuit_breaker: config.delivery.circuit_breaker.clone(),
        ordered,
        grouping,
    }
}
