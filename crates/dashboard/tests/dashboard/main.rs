//! The dashboard over HTTP and in Chromium, with real workers behind it.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

mod access;
mod actions;
#[cfg(unix)]
mod browser;
mod client;
mod confirmations;
#[cfg(unix)]
mod corrections;
mod editing;
mod finding;
#[cfg(unix)]
mod history;
mod pages;
#[cfg(unix)]
mod setups;
mod shop;
mod timeline;
#[cfg(unix)]
mod webdriver;
