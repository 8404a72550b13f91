//! Execute: the runs in their tasks, the calls of the user's code, and the outcome of each record.

mod attempt;
mod call;
mod context;
mod executor;
mod expiry;
mod failure;
mod flight;
mod gate;
mod late_retries;
mod pilot;
mod run;
mod runs;
mod slot;
mod suspension;
mod task;
mod tracked;
mod tracker;
mod transactional;
mod watch;

pub(super) use context::ExecContext;
pub(super) use executor::{Event, Executor, ExecutorSetup};
