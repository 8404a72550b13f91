//! The pages that change the outbox. GET asks for confirmation, and POST to the same URL acts.

pub(crate) mod bulk;
pub(crate) mod cluster;
mod copies;
pub(crate) mod erase;
mod operator;
pub(crate) mod repair;
pub(crate) mod replace;
