//! When to read due records a second time. The first read leaves out those that wait for older pending records.

use super::request::FetchResult;

/// What the last read of due records may have left out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Withheld {
    Nothing,
    /// The read came with pending records. Until they are all in memory, only polls and timers read again.
    BehindBacklog,
    /// The second read is wanted. It asks for no third, or steady traffic would make every fetch read due records.
    Wanted,
}

impl Withheld {
    /// Takes the result of a fetch of all partitions, which has read due records if `due`. Returns whether to read them now.
    pub(super) fn after(&mut self, due: bool, result: &FetchResult) -> bool {
        let has_backlog = result.new && result.more;
        let is_behind = match *self {
            Self::Nothing => due && result.new,
            Self::BehindBacklog => true,
            Self::Wanted => has_backlog,
        };
        *self = match (is_behind, has_backlog) {
            (false, _) => Self::Nothing,
            (true, true) => Self::BehindBacklog,
            (true, false) => Self::Wanted,
        };
        *self == Self::Wanted
    }
}
