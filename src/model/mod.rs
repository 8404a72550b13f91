//! Plain data that every layer shares: records, instances, names and statements.

pub(crate) mod client;
pub(crate) mod codec;
pub(crate) mod instance;
pub(crate) mod name;
pub(crate) mod record;
pub(crate) mod statement;
