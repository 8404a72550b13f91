//! Stopped lanes in the order of their urgency.

use std::{fmt, num::ParseIntError, str::FromStr};

use super::{Admin, Filter, StopReason, StoppedLane};
use crate::{model::record::RecordId, store::StoreError};

/// A position in [`Admin::waiting_lanes`]. The default is the start. As text it is a record id, with the prefix `r`
/// once the blocked lanes are past.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LaneCursor {
    past_blocked: bool,
    record: RecordId,
}

impl fmt::Display for LaneCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.past_blocked { "r" } else { "" }, self.record)
    }
}

impl FromStr for LaneCursor {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        let rest = text.strip_prefix('r');
        Ok(Self { past_blocked: rest.is_some(), record: rest.unwrap_or(text).parse()? })
    }
}

impl Admin {
    /// Lists stopped lanes: first all behind a failed, unroutable or undecodable record, then those that resume on their
    /// own. Returns a page, and the cursor of the next one if there is more. Up to two statements, which may have to
    /// skip all lanes of the other kind.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let (lanes, next) = admin.waiting_lanes(&Filter::all(), Default::default(), 100).await?;
    /// assert_eq!((lanes[0].record, next), (record, None));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn waiting_lanes(
        &self,
        filter: &Filter,
        after: LaneCursor,
        limit: usize,
    ) -> Result<(Vec<StoppedLane>, Option<LaneCursor>), StoreError> {
        let (mut filter, mut lanes, mut from) = (filter.clone(), Vec::new(), after.record);
        let wanted = limit.min(i32::MAX as usize) + 1;
        if !after.past_blocked {
            filter.blocked = Some(true);
            (lanes, from) = (self.store.stopped_lanes(&filter, from, wanted).await?, 0);
        }
        if lanes.len() < wanted {
            filter.blocked = Some(false);
            lanes.extend(self.store.stopped_lanes(&filter, from, wanted - lanes.len()).await?);
        }
        let has_more = lanes.len() > limit;
        lanes.truncate(limit);
        let next = lanes.last().filter(|_| has_more).map(|last| LaneCursor {
            past_blocked: !matches!(last.reason, StopReason::Blocked | StopReason::Unroutable),
            record: last.record,
        });
        Ok((lanes, next))
    }
}
