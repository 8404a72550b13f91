//! The input: a week of departures, each an event keyed by its aircraft.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use keylane::OutboxEvent;
use serde::{Deserialize, Serialize};

/// See `DATA.md`.
const WEEK: &str = include_str!("flights-week.csv");

/// A flight left at its scheduled time or earlier.
#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "flight.on_time", key = "{aircraft}")]
pub(crate) struct OnTime {
    pub(crate) aircraft: String,
    pub(crate) flight: Flight,
}

/// A flight left after its scheduled time, or was cancelled.
#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "flight.late", key = "{aircraft}")]
pub(crate) struct Late {
    pub(crate) aircraft: String,
    pub(crate) flight: Flight,
}

impl From<&Flight> for OnTime {
    fn from(flight: &Flight) -> Self {
        Self { aircraft: flight.aircraft(), flight: flight.clone() }
    }
}

impl From<&Flight> for Late {
    fn from(flight: &Flight) -> Self {
        Self { aircraft: flight.aircraft(), flight: flight.clone() }
    }
}

/// A departure, or a flight that was to depart.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Flight {
    /// Line of the file, from 1.
    #[serde(default)]
    pub(crate) row: usize,
    pub(crate) scheduled: String,
    /// Not given: the flight was cancelled.
    pub(crate) departed: Option<String>,
    pub(crate) carrier: String,
    #[serde(rename = "flight")]
    pub(crate) number: u32,
    pub(crate) tail: Option<String>,
    pub(crate) origin: String,
    pub(crate) dest: String,
}

impl Flight {
    /// The key: flights of one aircraft stay in order. Some cancelled flights never got an aircraft.
    pub(crate) fn aircraft(&self) -> String {
        match &self.tail {
            Some(tail) => format!("aircraft-{tail}"),
            None => format!("flight-{}{}", self.carrier, self.number),
        }
    }

    /// Which of the two events it is. The times are in ISO 8601, so they compare as text.
    pub(crate) fn is_on_time(&self) -> bool {
        self.departed.as_ref().is_some_and(|departed| *departed <= self.scheduled)
    }

    /// How long the bookkeeper works on it: 20 to 60 ms, and for one flight in eight more than a
    /// second, so that the next flight of the aircraft catches up with it.
    pub(crate) fn work(&self) -> Duration {
        let hash = hash(self.identity());
        Duration::from_millis(if hash.is_multiple_of(8) { 1000 + hash / 8 % 400 } else { 20 + hash / 8 % 40 })
    }

    /// Whether the bookkeeper fails at the first attempt: about one flight in a hundred.
    pub(crate) fn stumbles(&self) -> bool {
        self.departed.is_some() && (hash(self.identity()) / 1000).is_multiple_of(100)
    }

    /// Equal for flights of one aircraft.
    pub(crate) fn aircraft_hash(&self) -> u64 {
        hash(self.aircraft())
    }

    fn identity(&self) -> impl Hash {
        (&self.scheduled, &self.carrier, self.number)
    }
}

/// The same in every process.
fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The flights of the week, in the order in which they happened.
pub(crate) fn week() -> Result<Vec<Flight>, csv::Error> {
    let mut flights = Vec::new();
    for flight in csv::Reader::from_reader(WEEK.as_bytes()).deserialize() {
        let mut flight: Flight = flight?;
        flight.row = flights.len() + 1;
        flights.push(flight);
    }
    Ok(flights)
}
