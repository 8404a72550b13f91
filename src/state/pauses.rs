//! The last pause of each handler that this instance has seen. Its records were not failing meanwhile.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use crate::model::name::Name;

/// On the clock. A pause that still lasts ends at `Duration::MAX`.
#[derive(Default)]
pub(super) struct Pauses(BTreeMap<Name, Range<Duration>>);

impl Pauses {
    /// Takes the handlers that are paused now.
    pub(super) fn follow(&mut self, paused: &[Name], now: Duration) {
        for (_, pause) in self.0.iter_mut().filter(|(handler, _)| !paused.contains(handler)) {
            pause.end = pause.end.min(now);
        }
        for handler in paused {
            if self.0.get(handler).is_none_or(|pause| pause.end <= now) {
                self.0.insert(handler.clone(), now..Duration::MAX);
            }
        }
    }

    /// How long ago the handler's last pause began and ended.
    pub(super) fn last(&self, handler: &str, now: Duration) -> Option<(Duration, Duration)> {
        let (_, pause) = self.0.iter().find(|(of, _)| **of == *handler)?;
        Some((now.saturating_sub(pause.start), now.saturating_sub(pause.end)))
    }
}
