//! One replica that cannot deliver, beside others that can.

mod leaving;
mod rejoining;
mod replicas;
