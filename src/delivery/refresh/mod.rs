//! Reads what other processes may have changed about the records in memory: their waits, and the requests of operators.

pub(crate) mod failing;
pub(crate) mod requests;
