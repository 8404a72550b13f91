//! The last ejection of a process, which outlasts its sessions.

use std::{sync::Arc, time::Duration};

use tokio::{sync::watch, time::Instant};

use crate::telemetry::{
    AlarmKind, Observers, Signal, Trouble,
    report::{EjectionReport, TroubleReport},
};

/// `Some` from an ejection until the process delivers again or stops.
pub(crate) type Ejected = Arc<watch::Sender<Option<Ejection>>>;

pub(crate) fn end_alarm(ejected: &Ejected, observers: &Observers) {
    if ejected.send_replace(None).is_some() {
        observers.emit(Signal::AlarmCleared { kind: AlarmKind::Ejected });
    }
}

#[derive(Clone)]
pub(crate) struct Ejection {
    /// As of `at`.
    trouble: Trouble,
    at: Instant,
    backoff: Duration,
    /// The start of the backoff. `None` while the instance waits for its calls.
    pub(crate) left_at: Option<Instant>,
    pub(crate) has_rejoined: bool,
}

impl Ejection {
    pub(crate) fn new(trouble: Trouble, backoff: Duration) -> Self {
        Self { trouble, at: Instant::now(), backoff, left_at: None, has_rejoined: false }
    }

    pub(crate) fn trouble(&self) -> Trouble {
        Trouble { lasted: self.trouble.lasted + self.at.elapsed(), ..self.trouble.clone() }
    }

    /// The rest of the backoff.
    pub(crate) fn rejoins_in(&self) -> Duration {
        self.backoff.saturating_sub(self.left_at.map_or(Duration::ZERO, |at| at.elapsed()))
    }

    pub(crate) fn report(&self) -> EjectionReport {
        let rejoins_in_ms = (!self.has_rejoined).then(|| self.rejoins_in().as_millis() as u64);
        EjectionReport { trouble: TroubleReport::of(self.trouble()), rejoins_in_ms }
    }
}
