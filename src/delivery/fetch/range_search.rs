//! The periodic search for the head while fetches leave out a handler.
//!
//! No index has the handler, so this search must read past that handler's whole backlog. It takes one range of ids per fetch,
//! and new records are delivered in between. Only liveness depends on it: whatever could break the order of a key makes
//! the next fetch search its partition at once.

use crate::model::record::RecordId;

/// One range of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// From the lowest pending record of any handler.
    First,
    After(RecordId),
}

#[derive(Default)]
pub(super) struct RangeSearch {
    /// The next step of the search in progress.
    next: Option<Step>,
    /// Whether another search must follow. The one in progress may already have passed the record.
    is_wanted: bool,
    /// Whether a scan since the last poll may have left a late commit behind.
    has_doubt: bool,
    has_yielded: bool,
}

impl RangeSearch {
    pub(super) fn want(&mut self) {
        self.is_wanted = true;
    }

    /// Makes the next poll search.
    pub(super) fn doubt(&mut self) {
        self.has_doubt = true;
    }

    pub(super) fn poll(&mut self) {
        self.is_wanted |= std::mem::take(&mut self.has_doubt);
    }

    pub(super) fn is_active(&self) -> bool {
        self.next.is_some() || self.is_wanted
    }

    /// The step that a fetch takes. Of the fetches that new records are waiting for, only every second one takes a step.
    pub(super) fn begin(&mut self, is_awaited: bool) -> Option<Step> {
        self.has_yielded = is_awaited && !self.has_yielded;
        if self.has_yielded {
            return None;
        }
        self.next = self.next.or_else(|| std::mem::take(&mut self.is_wanted).then_some(Step::First));
        self.next
    }

    /// A step has ended, and so has the search unless there is a `next` one.
    pub(super) fn end(&mut self, next: Option<Step>) {
        self.next = next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_that_is_wanted_during_another_follows_it() {
        let mut search = RangeSearch::default();
        assert_eq!(search.begin(false), None);
        search.want();
        assert_eq!(search.begin(false), Some(Step::First));
        search.end(Some(Step::After(7)));
        search.want();
        assert_eq!(search.begin(false), Some(Step::After(7)));
        search.end(None);
        assert_eq!(search.begin(false), Some(Step::First));
        search.end(None);
        assert!(!search.is_active());
    }

    #[test]
    fn steady_traffic_slows_a_search_but_does_not_stop_it() {
        let mut search = RangeSearch::default();
        search.want();
        assert_eq!([(); 4].map(|()| search.begin(true).is_some()), [false, true, false, true]);
    }

    #[test]
    fn a_doubt_waits_for_the_poll() {
        let mut search = RangeSearch::default();
        search.doubt();
        assert!(!search.is_active());
        search.poll();
        assert!(search.is_active());
    }
}
