//! Decides when to read from the database and how much (`planner.rs`), and reads (`query.rs`). [`rules::fetch`](crate::rules::fetch)
//! explains where a fetch starts.

mod budget;
mod due;
mod head_search;
mod hot_handlers;
mod lookahead;
mod planner;
mod poll_backoff;
mod query;
mod range_search;
mod refusals;
mod request;
mod sizing;
mod stop_reads;
mod withheld;

pub(super) use budget::{Blocked, FetchBudget, FetchStep};
pub(super) use lookahead::{Lookahead, Need};
pub(super) use planner::Planner;
pub(super) use query::fetch;
pub(super) use request::{FetchRequest, FetchResult, Kind, Selection};
