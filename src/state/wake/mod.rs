//! Tells a partition's owner that records were committed, so that it need not wait for its next poll.

pub(crate) mod automatic;
pub(crate) mod notifications;
pub(crate) mod owner;
pub(crate) mod written;
