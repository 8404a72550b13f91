//! Helpers for testing handlers and the code that schedules events.
//!
//! [`delivery`], [`record`] and [`failure`] build the arguments of a handler. [`scheduled`], [`scheduled_events`],
//! [`make_due`] and [`run_until_idle`] work on a real outbox, [in memory](crate::memory) or on a test database.
//! `docs/testing-handlers.md` in the repository has recipes.

mod arguments;
mod outbox;

pub use arguments::{delivery, failure, record};
pub use outbox::{ScheduledEvent, TestError, make_due, run_until_idle, scheduled, scheduled_events};
