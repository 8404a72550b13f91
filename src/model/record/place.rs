//! Where a throttled record waits for its account's turn.

use crate::partition::Partition;

/// A part of the hash of an account's name. A stop stores it as `released_to`, so it is negative: a release reads that column as
/// a lower bound of ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AccountId(i64);

impl AccountId {
    /// A stored format.
    pub(crate) fn of(hash: u128) -> Self {
        Self(-((hash as u64 >> 1).max(1) as i64))
    }

    pub(crate) fn from_stored(released_to: i64) -> Option<Self> {
        (released_to < 0).then_some(Self(released_to))
    }

    pub(crate) fn stored(self) -> i64 {
        self.0
    }
}

/// The records of one handler and tenant that wait for an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Line {
    /// The number of the handler.
    pub(crate) handler: u16,
    /// A hash of the tenant's name.
    pub(crate) tenant: u32,
}

/// A record's place in a line. An instance keeps one for each waiting record, so it is packed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub(crate) account: AccountId,
    /// Lower numbers go first.
    pub(crate) number: i64,
    pub(crate) tenant: u32,
    pub(crate) handler: u16,
    pub(crate) partition: Partition,
    /// The low byte of the token of the claim that has delayed it, in claimed mode.
    pub(crate) token: u8,
}

impl Place {
    pub(crate) fn line(&self) -> Line {
        Line { handler: self.handler, tenant: self.tenant }
    }
}
