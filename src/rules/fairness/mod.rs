//! How calls and memory are shared.

pub mod handlers;
pub(crate) mod tenants;
