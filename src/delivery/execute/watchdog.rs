//! Finds the drivers whose thread a call has blocked, and replaces them.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    time::{Instant, Interval, MissedTickBehavior, interval},
};

use super::driver::{PendingRun, TaskDriver};

/// The longest time that a call may hold up the other runs of its task.
const HELD_UP: Duration = Duration::from_millis(100);

/// The drivers of several runs.
#[derive(Default)]
pub(super) struct Watchdog {
    /// The drivers, and when each was last relieved. Pushed by `add`, cleaned by each look.
    watched: Vec<(Weak<TaskDriver>, Option<Instant>)>,
    /// Made by the first wait.
    timer: Option<Interval>,
}

impl Watchdog {
    /// Watches a driver. On a runtime of one thread, a call that blocks holds up everything, so there is nothing to watch.
    pub(super) fn add(&mut self, driver: &Arc<TaskDriver>) {
        if driver.runs.len() > 1 && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
            self.watched.push((Arc::downgrade(driver), None));
        }
    }

    /// Waits until calls hold drivers up, and returns others in their places. Cancel safe.
    pub(super) async fn relieved(&mut self) -> Vec<Arc<TaskDriver>> {
        loop {
            if self.watched.is_empty() {
                return std::future::pending().await;
            }
            let timer = self.timer.get_or_insert_with(|| {
                let mut timer = interval(HELD_UP);
                timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
                timer
            });
            timer.tick().await;
            let relieved = self.look(Instant::now());
            if !relieved.is_empty() {
                return relieved;
            }
        }
    }

    fn look(&mut self, now: Instant) -> Vec<Arc<TaskDriver>> {
        let mut others = Vec::new();
        self.watched.retain_mut(|(driver, relieved)| {
            let Some(driver) = driver.upgrade() else { return false };
            // The first relief also reports what has ended.
            let since = match *relieved {
                None => driver.busy_since(),
                Some(relieved) => {
                    driver.busy_since().filter(|_| driver.has_more()).map(|since| since.max(relieved))
                }
            };
            if since.is_some_and(|since| now.saturating_duration_since(since) >= HELD_UP) {
                *relieved = Some(now);
                others.push(Arc::new(driver.relieved()));
            }
            true
        });
        others.iter().for_each(|other| self.add(other));
        others
    }

    /// Lets the drivers begin no further run. Returns the pending runs for a driver which a call may hold up.
    pub(super) fn cancel_all(&mut self) -> Vec<PendingRun> {
        let drivers =
            std::mem::take(&mut self.watched).into_iter().filter_map(|(driver, _)| driver.upgrade());
        drivers.filter(|driver| driver.busy_since().is_some()).flat_map(|driver| driver.cancel()).collect()
    }
}
