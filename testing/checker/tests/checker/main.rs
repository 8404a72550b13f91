//! Tests of the checker: valid histories pass, and each mutation of one is caught under its number.

#![allow(clippy::expect_used, clippy::unwrap_used, clippy::panic, missing_docs)]

mod by_hand;
mod causes;
mod claims;
mod cluster;
mod command;
mod deletions;
mod endings;
mod groups;
mod handlers;
mod history;
mod model;
mod movement;
mod mutations;
mod operations;
mod producers;
mod script;
mod settings;
mod valid;
