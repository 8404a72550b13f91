//! Execute: the runs in their tasks, the calls of the user's code, and the outcome of each record.

mod active_run;
mod attempt;
mod call;
mod claim_expiry;
mod context;
mod driver;
mod executor;
mod failure;
mod gate;
mod misused;
mod run;
mod runs;
mod slot;
mod slow_retries;
mod suspension;
mod task;
mod tracked;
mod tracker;
mod transactional;
mod watchdog;

pub(super) use context::ExecContext;
pub(super) use executor::{Event, Executor, ExecutorSetup};
