//! The lines that the log writes while brokers are away. librdkafka reports each attempt to connect that fails,
//! several per second. `keylane` has a similar rule in `src/telemetry/outage.rs`, which is not public.

use std::time::Duration;

use rdkafka::{Statistics, error::RDKafkaErrorCode as Code};
use tokio::time::Instant;

/// The time between two lines of an outage.
const EVERY: Duration = Duration::from_secs(60);
/// A broker that requires SASL accepts a connection without it, and closes it at the first request.
pub(crate) const ESTABLISHED_AFTER: Duration = Duration::from_secs(2);

/// The line to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Line {
    Begins,
    GoesOn { lasted: Duration, failures: u64 },
    Ends { lasted: Duration, failures: u64 },
}

/// The current outage, if any.
#[derive(Debug, Default)]
pub(crate) struct Outage(Option<Current>);

#[derive(Debug)]
struct Current {
    began: Instant,
    /// The time of the last line. Written by `failed`.
    told: Instant,
    /// The time of the last failure. Written by `failed`.
    last: Instant,
    failures: u64,
    /// Whether the last report showed a connection, with no failure since. Written by `failed` and `reported`.
    connected: bool,
}

impl Outage {
    pub(crate) fn is_ongoing(&self) -> bool {
        self.0.is_some()
    }

    /// An attempt to connect has failed.
    pub(crate) fn failed(&mut self, now: Instant) -> Option<Line> {
        let Some(current) = &mut self.0 else {
            self.0 = Some(Current { began: now, told: now, last: now, failures: 1, connected: false });
            return Some(Line::Begins);
        };
        (current.last, current.connected) = (now, false);
        current.failures += 1;
        if now.saturating_duration_since(current.told) < EVERY {
            return None;
        }
        current.told = now;
        Some(Line::GoesOn { lasted: current.lasted(), failures: current.failures })
    }

    /// The client reports whether it [is connected](is_connected). Two such reports, with no failure between them, end
    /// the outage.
    pub(crate) fn reported(&mut self, connected: bool) -> Option<Line> {
        let current = self.0.as_mut()?;
        if !(connected && current.connected) {
            current.connected = connected;
            return None;
        }
        let current = self.0.take()?;
        Some(Line::Ends { lasted: current.lasted(), failures: current.failures })
    }
}

impl Current {
    fn lasted(&self) -> Duration {
        self.last.saturating_duration_since(self.began)
    }
}

/// Whether the client is connected to a broker and to its group's coordinator, and is not trying to reach another broker.
/// Failures alone would not tell: the client reports the same one only every 30 s.
pub(crate) fn is_connected(statistics: &Statistics) -> bool {
    let brokers =
        statistics.brokers.values().filter(|broker| !matches!(&*broker.source, "internal" | "logical"));
    let mut states = brokers.map(|broker| broker.state.as_str());
    statistics.cgrp.as_ref().is_none_or(|group| group.state == "up")
        && states.clone().any(|state| state == "UP")
        && states.all(|state| matches!(state, "UP" | "INIT" | "DOWN"))
}

/// Whether a line of librdkafka says that the broker closed a connection before it was established. Such a line ends like
/// `(after 15ms in state UP)`.
pub(crate) fn is_early_disconnect(text: &str) -> bool {
    let millis =
        text.split_once("ms in state UP").and_then(|(start, _)| start.rsplit(' ').next()?.parse().ok());
    text.contains("Disconnected")
        && millis.is_none_or(|millis| Duration::from_millis(millis) < ESTABLISHED_AFTER)
}

/// Whether the error says that a broker cannot be reached. Each other error has a line of its own.
pub(crate) fn is_away(code: Code) -> bool {
    matches!(
        code,
        Code::BrokerTransportFailure
            | Code::AllBrokersDown
            | Code::Resolve
            | Code::Authentication
            | Code::SSL
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_one_line_at_each_end_and_one_a_minute() {
        let (mut outage, start) = (Outage::default(), Instant::now());
        let after = |tenths: u64| start + Duration::from_millis(tenths * 100);
        let lines: Vec<(u64, Line)> =
            (0..1500).filter_map(|tenths| Some((tenths, outage.failed(after(tenths))?))).collect();
        let goes_on = |seconds, failures| Line::GoesOn { lasted: Duration::from_secs(seconds), failures };
        assert_eq!(lines, [(0, Line::Begins), (600, goes_on(60, 601)), (1200, goes_on(120, 1201))]);
        let mut reports = |connected: &[bool]| -> Vec<_> {
            connected.iter().filter_map(|connected| outage.reported(*connected)).collect()
        };
        assert_eq!(reports(&[true, false, false, true]), [], "one report is not the end");
        let ends = Line::Ends { lasted: Duration::from_millis(149_900), failures: 1500 };
        assert_eq!(reports(&[true, true]), [ends]);
        assert_eq!(outage.failed(after(1600)), Some(Line::Begins));
    }

    #[test]
    fn a_broker_that_stays_away_beside_others_makes_no_line_per_report() {
        let (mut outage, start) = (Outage::default(), Instant::now());
        let lines = (0..50).filter_map(|second| match second % 5 {
            0 => outage.reported(true),
            _ => outage.failed(start + Duration::from_secs(second)),
        });
        assert_eq!(lines.collect::<Vec<_>>(), [Line::Begins]);
    }
}
