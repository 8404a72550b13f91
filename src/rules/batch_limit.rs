//! How many items a write takes after one has timed out. Repeated as it is, it would time out forever.

use std::time::Duration;

/// The divisor of the size after a timeout. Each further timeout costs the whole time limit, so it is more than two.
const SHRINK: usize = 4;

/// The most items per write. There is no limit until a write times out, and it rises again while writes are quick.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchLimit {
    most: usize,
    /// The time after which the last write timed out.
    timeout: Duration,
}

impl Default for BatchLimit {
    fn default() -> Self {
        Self { most: usize::MAX, timeout: Duration::ZERO }
    }
}

impl BatchLimit {
    /// The size of the next write, if this many items wait.
    pub(crate) fn of(&self, waiting: usize) -> usize {
        waiting.min(self.most)
    }

    /// A write of this size has timed out. Returns whether a smaller one is possible.
    pub(crate) fn shrink(&mut self, size: usize, took: Duration) -> bool {
        if size > 1 {
            *self = Self { most: (size / SHRINK).max(1), timeout: took };
        }
        size > 1
    }

    /// A write of this size has succeeded. The limit doubles if twice the time would be well within the timeout.
    pub(crate) fn written(&mut self, size: usize, took: Duration) {
        if size >= self.most && took < self.timeout / 4 {
            self.most = self.most.saturating_mul(2);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_shrinks_after_a_timeout_and_grows_while_writes_are_quick() {
        let (mut limit, second) = (BatchLimit::default(), Duration::from_secs(1));
        assert_eq!(limit.of(5_000), 5_000);
        assert!(limit.shrink(1_000, 5 * second));
        limit.written(250, 2 * second);
        limit.written(10, Duration::ZERO);
        assert_eq!(limit.of(5_000), 250, "one write was slow, and the other proves nothing");
        limit.written(250, second);
        assert_eq!(limit.of(5_000), 500);
        assert!(limit.shrink(2, second) && !limit.shrink(1, second));
        assert_eq!(limit.of(5_000), 1);
    }
}
