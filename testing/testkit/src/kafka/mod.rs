//! The Kafka broker of the tests, and its faults.

pub mod away;
pub mod clients;
pub mod leaders;
pub mod relay;
pub mod topics;
