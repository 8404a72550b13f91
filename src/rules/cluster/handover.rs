//! Which handlers may still start calls in a partition that another instance is waiting for.
//!
//! At first none may, and most partitions are free within moments. A handler whose call outlasts that grace period starts no
//! further one there, while the others resume until it has ended. Then the partition tries again. Each try bars at least one
//! more handler, so the handover ends under any traffic.

use std::time::Duration;

/// How long all handlers wait to see whether the calls in flight end.
const GRACE: Duration = Duration::from_millis(400);

/// A set of handlers, as bits.
pub(crate) type Handlers = u64;

/// Handlers beyond the first 64 share their bits, so one may wait for another.
pub(crate) fn bit(handler: usize) -> Handlers {
    1 << (handler % Handlers::BITS as usize)
}

/// The handover of one partition.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    slow: Handlers,
    grace_ends: Option<Duration>,
}

impl Handover {
    /// The handlers that may start no call now, or `None` if the partition is to be drained. `running` have calls in
    /// flight there, and a new call of `in_time` would end before the handover's deadline even if it timed out. A handler that
    /// has skipped a fallback is not in time.
    pub(crate) fn barred(&mut self, running: Handlers, in_time: Handlers, now: Duration) -> Option<Handlers> {
        if self.grace_ends.take_if(|end| *end <= now).is_some() {
            self.slow |= running;
        }
        let free = in_time & !self.slow;
        if running == 0 || free == 0 {
            return None;
        }
        if running & self.slow == 0 {
            self.grace_ends.get_or_insert(now + GRACE);
            return Some(Handlers::MAX);
        }
        Some(!free)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_long_call_bars_its_handler_and_frees_the_others() {
        let mut handover = Handover::default();
        let running = [0b101, 0b001, 0b111, 0b110, 0b010, 0b100, 0];
        let barred = (0..)
            .zip(running)
            .map(|(step, running)| Some(handover.barred(running, 0b111, GRACE * step)? & 0b111));
        assert_eq!(
            Vec::from_iter(barred),
            [Some(0b111), Some(0b001), Some(0b001), Some(0b111), Some(0b011), Some(0b111), None]
        );
    }

    #[test]
    fn a_partition_is_drained_once_no_handler_has_the_time() {
        let mut handover = Handover::default();
        handover.barred(0b001, 0b111, Duration::ZERO);
        assert_eq!(handover.barred(0b001, 0b011, GRACE), Some(!0b010));
        assert_eq!(handover.barred(0b001, 0b001, GRACE), None);
    }
}
