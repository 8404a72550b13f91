//! The pages that only read.

pub(crate) mod failures;
pub(crate) mod keys;
mod map;
pub(crate) mod record;
pub(crate) mod records;
pub(crate) mod status;
mod timeline;
