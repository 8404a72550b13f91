//! Fetch: decides when to ask the database, and for what, and takes the answers.

mod answer;
mod budget;
mod head_search;
mod hot_handlers;
mod listening;
mod lookahead;
mod planner;
mod query;
mod sizing;
mod stop_reads;
mod withheld;

pub(super) use answer::Answer;
pub(super) use budget::Blocked;
pub(super) use lookahead::{Lookahead, Need};
pub(super) use planner::{Planner, Step};
pub(super) use query::{FetchRequest, FetchResult, Selection, fetch};
