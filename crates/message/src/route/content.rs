//! The conditions of a route on a record's content.

use keylane::Record;

use super::Route;

pub(super) enum Condition {
    Header(String, String),
    By(Box<dyn Fn(&Record) -> bool + Send + Sync>),
}

impl Route {
    /// Takes only the records for which this returns true. All conditions of a route must hold.
    ///
    /// Other records try the later routes. If none takes them, they complete without being sent.
    ///
    /// ```
    /// use keylane_message::Route;
    ///
    /// let small = Route::to("orders").events(["order.*"]).when(|record| record.payload.len() < 1000);
    /// ```
    pub fn when(mut self, condition: impl Fn(&Record) -> bool + Send + Sync + 'static) -> Self {
        self.conditions.push(Condition::By(Box::new(condition)));
        self
    }

    /// Like [`Route::when`], for records that were scheduled with exactly this header.
    pub fn when_header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.conditions.push(Condition::Header(name.into(), value.into()));
        self
    }

    /// Whether the route takes this record's type, and its conditions hold.
    pub fn accepts(&self, record: &Record) -> bool {
        let holds = |condition: &Condition| match condition {
            Condition::Header(name, value) => record.delivery.headers.get(name) == Some(value),
            Condition::By(holds) => holds(record),
        };
        self.takes(&record.delivery.record_type) && self.conditions.iter().all(holds)
    }

    /// Whether this route's conditions hold for every record for which those of `other` do.
    pub(super) fn is_no_stricter_than(&self, other: &Self) -> bool {
        let is_same = |pair: (&Condition, &Condition)| matches!(pair, (Condition::Header(a, b), Condition::Header(c, d)) if (a, b) == (c, d));
        self.conditions.iter().all(|own| other.conditions.iter().any(|theirs| is_same((own, theirs))))
    }
}
