//! Where a fetch starts, and why it misses no record.
//!
//! Ids are allocated in order, but become visible in the order of commits. Suppose that transaction T takes id 10 and stays open,
//! while 11 and 12 are committed and delivered. A fetch that continued after 12 would never see 10. One that always started at the
//! lowest id would cross every deleted row, again and again.
//!
//! A fetch therefore usually starts at the *low [`watermark`]*. On PostgreSQL and SQLite, the invariant is that no pending record of the
//! partitions and handlers that it reads lies below it, unless that record is already in memory. It advances only over ids whose
//! transactions have ended, so here it stays at 10 until T ends. Meanwhile [`witnesses`] let fetches continue after 12, and the first
//! one that sees T's end goes back to 10.
//!
//! | Database | How a fetch knows that no lower id can still appear |
//! | --- | --- |
//! | PostgreSQL | The statement that reads the records also returns its snapshot, which lists the open transactions |
//! | SQLite | There is one writer, so ids become visible in order |
//! | MySQL, MariaDB | It cannot know. The watermark passes open transactions, and `store/sql/fetches.rs` reads below the scan |
//!
//! An old id also becomes pending again when a lane is released, a partition is claimed, or a record in memory is given up. The next
//! fetch then searches for the *head* of those partitions, their lowest pending id. A periodic search finds what other
//! processes have repaired (`delivery/fetch/head_search.rs`, or `range_search.rs` while a handler is left out). Hot partitions and handlers are always read from their heads, and delayed
//! records by due time.
//!
//! [`scan_plan`] turns this knowledge into the statements of one fetch, and `window` chooses their size. `delivery/fetch/` decides
//! when to fetch and runs them. `docs/internals/fetching.md` has the proofs.

pub mod horizon;
pub mod id_ranges;
pub mod scan_plan;
pub(crate) mod slices;
pub mod watermark;
pub(crate) mod window;
pub mod witnesses;
