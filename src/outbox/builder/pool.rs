//! Where the pool of an outbox comes from.

use crate::{database::Database, store::OpenError};

pub(crate) enum PoolSource<DB: Database> {
    Given(DB::Pool),
    /// The pool is created by `build`, because that needs a runtime.
    Url(String, fn(&str) -> Result<DB::Pool, OpenError>),
}

impl<DB: Database> PoolSource<DB> {
    pub(super) fn into_pool(self) -> Result<DB::Pool, OpenError> {
        match self {
            Self::Given(pool) => Ok(pool),
            Self::Url(url, create) => create(&url),
        }
    }
}
