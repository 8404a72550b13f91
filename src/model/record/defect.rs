//! Stored rows that are not valid records.

/// The column of a row that holds a value no record can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(
    not(any(feature = "postgres", feature = "mysql", feature = "sqlite")),
    expect(dead_code, reason = "only SQL rows have these defects")
)]
pub(crate) enum Defect {
    #[error("record_key or handler is not UTF-8")]
    Lane,
    #[error("record_type or content_type is not UTF-8")]
    Type,
    #[error("event_id is not a UUID of 16 bytes")]
    EventId,
    #[error("headers is not a JSON object of strings")]
    Headers,
    #[error("attempts is out of range")]
    Attempts,
}
