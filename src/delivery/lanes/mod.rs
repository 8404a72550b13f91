//! The lanes: the records in memory by key and handler, and what keeps each lane in order.

mod admission;
mod book;
mod fetches;
mod lane;
mod limits;
mod lists;
mod memory;
mod names;
mod parked;
mod ready;
mod releases;
mod station;
mod stop;
mod survey;
mod suspects;
mod table;
mod turns;
mod wishes;

pub(super) use parked::REVIEWED_AT_ONCE;
pub(super) use station::Lanes;
pub(super) use survey::Survey;
pub(super) use wishes::Wishes;
