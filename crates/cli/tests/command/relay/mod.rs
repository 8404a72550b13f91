//! `keylane relay` as its users run it: a process, rows by SQL, a real broker.

#[cfg(feature = "relay-aws")]
mod aws;
mod broker;
#[cfg(all(feature = "nats", feature = "rabbitmq", feature = "rocketmq"))]
mod brokers;
#[cfg(all(unix, feature = "dashboard", feature = "tls"))]
mod certificates;
mod check;
mod check_elsewhere;
mod check_leaders;
mod check_routes;
mod credentials;
mod databases;
mod dead_letters;
mod engines;
#[cfg(feature = "kafka-ssl")]
mod exits;
mod failover;
mod filters;
mod forms;
mod health;
mod outage;
mod pasting;
pub(crate) mod process;
mod prometheus;
mod refusals;
mod removal;
mod restore;
mod shards;
mod signals;
mod stage;
mod stalls;
mod stream;
mod webhook;

pub(crate) use keylane_testkit::kafka::{away, clients, topics};
