//! When a periodic event ticks.
//!
//! Every worker applies `Periodic::step` to the stored [`Progress`], and the database lets one of them store the result.

#[cfg(feature = "cron")]
mod cron;

use std::{
    fmt::Debug,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

const SHORTEST: Duration = Duration::from_secs(1);
const LONGEST: Duration = Duration::from_secs(3_650 * 86_400);
/// A live worker schedules a tick at once, so one that is this late has failed.
const OVERDUE_AFTER: Duration = Duration::from_secs(30);
/// How long after its first missed tick a schedule that nobody declares is forgotten.
const KEPT_FOR: Duration = Duration::from_secs(30 * 86_400);

/// The name and the times of a periodic event; see [`OutboxBuilder::periodic`](crate::OutboxBuilder::periodic).
///
/// The name identifies its progress in the database, so keep it when you change the times. It has 1 to 128 letters, digits
/// or `._-:/`.
#[derive(Clone, Debug)]
#[must_use = "give it to OutboxBuilder::periodic"]
pub struct Periodic {
    name: String,
    /// An error is reported by `build`.
    times: Result<Times, String>,
}

#[derive(Clone, Debug)]
enum Times {
    Every(Duration),
    #[cfg_attr(not(feature = "cron"), expect(dead_code, reason = "only cron expressions are calendars"))]
    Calendar(Arc<dyn Calendar>),
}

/// Times that need a dependency to compute.
trait Calendar: Debug + Send + Sync {
    fn next_after(&self, time: SystemTime) -> Option<SystemTime>;

    #[cfg_attr(not(feature = "cron"), expect(dead_code, reason = "only cron expressions have zones"))]
    fn in_zone(&self, name: &str) -> Result<Times, String>;
}

/// One occurrence of a periodic event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tick {
    /// The time of this tick by its schedule. After downtime, it is the latest time that has passed.
    pub due: SystemTime,
    /// The `due` of the tick before it, so that consecutive ticks cover all time without overlap. For the first tick, it is
    /// when a worker first declared the schedule.
    pub previous: SystemTime,
}

/// What the database stores of a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// When a worker first declared it.
    pub created: SystemTime,
    /// The last tick that was scheduled.
    pub last: Option<SystemTime>,
    /// The next tick, by the schedule of the worker that wrote this.
    pub next: SystemTime,
}

impl Progress {
    pub(crate) fn is_overdue(&self, now: SystemTime) -> bool {
        self.next + OVERDUE_AFTER < now
    }

    /// Whether it was written while the database's clock was ahead. The times until then have ticked, and do not repeat.
    pub(crate) fn is_ahead(&self, now: SystemTime) -> bool {
        now + OVERDUE_AFTER < self.last.unwrap_or(self.created)
    }

    pub(crate) fn is_abandoned(&self, now: SystemTime) -> bool {
        self.next + KEPT_FOR < now
    }
}

/// What a worker does about a schedule now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TickStep {
    pub(crate) tick: Option<Tick>,
    /// To be stored with the tick's event, if it differs.
    pub(crate) progress: Progress,
    /// When the worker looks again.
    pub(crate) wake_at: SystemTime,
}

impl Periodic {
    /// Ticks at each multiple of `period` since 1970, so every hour means on the hour in UTC. The period may be from a
    /// second to ten years.
    pub fn every(name: impl Into<String>, period: Duration) -> Self {
        let times = match (SHORTEST..=LONGEST).contains(&period) {
            true => Ok(Times::Every(period)),
            false => Err(format!("its period is {period:?}, but must be from 1 s to ten years")),
        };
        Self { name: name.into(), times }
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The first tick after this time, or `None` if the schedule is invalid or never occurs.
    ///
    /// ```
    /// use std::time::{Duration, UNIX_EPOCH};
    ///
    /// let hour = Duration::from_secs(3_600);
    /// let hourly = keylane::Periodic::every("report", hour);
    /// assert_eq!(hourly.next_after(UNIX_EPOCH + hour / 2), Some(UNIX_EPOCH + hour));
    /// ```
    pub fn next_after(&self, time: SystemTime) -> Option<SystemTime> {
        match self.times.as_ref().ok()? {
            Times::Every(period) => {
                // The database stores microseconds.
                let (since, period) = (time.duration_since(UNIX_EPOCH).ok()?.as_micros(), period.as_micros());
                UNIX_EPOCH
                    .checked_add(Duration::from_micros(((since / period + 1) * period).try_into().ok()?))
            }
            Times::Calendar(calendar) => calendar.next_after(time),
        }
    }

    /// Why it cannot tick after `now`.
    pub(crate) fn problem(&self, now: SystemTime) -> Option<String> {
        let never = || "its expression never occurs: check that the month has that day".to_owned();
        self.times.as_ref().err().cloned().or_else(|| self.next_after(now).is_none().then(never))
    }

    /// The last tick after `after` that is no later than `until`. It searches only forward, so that it agrees with
    /// [`next_after`](Self::next_after) when clocks change.
    pub(crate) fn latest(&self, after: SystemTime, mut until: SystemTime) -> Option<SystemTime> {
        let mut latest = self.next_after(after).filter(|at| *at <= until)?;
        while let Some(next) = self.next_after(latest).filter(|at| *at <= until) {
            let middle = next + until.duration_since(next).ok()? / 2;
            match self.next_after(middle).filter(|at| *at <= until) {
                Some(later) => latest = later,
                None => (latest, until) = (next, middle),
            }
        }
        Some(latest)
    }

    /// `started` is when this worker first read the database's clock, and `is_first` whether it has yet to store a step.
    /// `None` if the schedule has no further time.
    pub(crate) fn step(
        &self,
        stored: Option<Progress>,
        (started, is_first): (SystemTime, bool),
        now: SystemTime,
    ) -> Option<TickStep> {
        let progress = stored.unwrap_or(Progress { created: now, last: None, next: now });
        let previous = progress.last.unwrap_or(progress.created);
        // A time before the start counts only if it was missed. Otherwise it belongs to a schedule that has just changed.
        let due = self.latest(previous, now).filter(|due| *due > started || *due >= progress.next);
        let own_next = self.next_after(now.max(previous))?;
        // Workers with different schedules must not keep overwriting each other's next tick.
        let is_outdated = is_first || due.is_some() || progress.next <= now;
        let next = if is_outdated { own_next } else { progress.next };
        Some(TickStep {
            tick: due.map(|due| Tick { due, previous }),
            progress: Progress { last: due.or(progress.last), next, ..progress },
            wake_at: next.min(own_next),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    fn every(seconds: u64) -> Periodic {
        Periodic::every("report", Duration::from_secs(seconds))
    }

    fn progress(last: u64, next: u64) -> Option<Progress> {
        Some(Progress { created: at(1), last: Some(at(last)), next: at(next) })
    }

    #[test]
    fn a_first_deploy_runs_no_past_tick() {
        let step = every(60).step(None, (at(130), true), at(130)).unwrap();
        assert_eq!(
            (step.tick, step.progress),
            (None, Progress { created: at(130), last: None, next: at(180) })
        );
        let first = every(60).step(Some(step.progress), (at(130), false), at(180)).unwrap();
        assert_eq!(first.tick, Some(Tick { due: at(180), previous: at(130) }));
    }

    #[test]
    fn one_tick_covers_downtime() {
        for now in [180, 239, 1_000_000_007] {
            let step = every(60).step(progress(120, 180), (at(now), true), at(now)).unwrap();
            assert_eq!(step.tick, Some(Tick { due: at(now / 60 * 60), previous: at(120) }));
            assert_eq!(every(60).step(Some(step.progress), (at(now), true), at(now)).unwrap().tick, None);
        }
    }

    #[test]
    fn a_changed_schedule_runs_no_time_before_its_deploy() {
        let step = every(60).step(progress(3_600, 7_200), (at(4_000), true), at(4_000)).unwrap();
        assert_eq!((step.tick, step.progress.next), (None, at(4_020)));
        let old = every(3_600).step(Some(step.progress), (at(1), false), at(4_001)).unwrap();
        assert_eq!(old.progress, step.progress, "the old version leaves the row alone");
    }

    #[test]
    fn a_clock_that_steps_back_repeats_no_tick() {
        for (now, is_first) in [(0, true), (60, false), (120, false), (179, true)] {
            let step = every(60).step(progress(120, 180), (at(0), is_first), at(now)).unwrap();
            assert_eq!((step.tick, Some(step.progress), step.wake_at), (None, progress(120, 180), at(180)));
        }
    }
}
