//! What can be checked of a route without a record.

use super::{DeadLetters, Route, Text};
use crate::{form::Binding, statuses::FAILURES};

impl Text {
    fn sample(&self, first: &str) -> Option<String> {
        match self {
            Self::Template(template) => Some(template.sample(first)),
            Self::By(_) => None,
        }
    }
}

impl Route {
    /// Runs a sink's validation on the targets and the headers (name and value) of this route, with a harmless value
    /// in every placeholder. Functions are not called.
    ///
    /// # Errors
    /// Why the route cannot work, starting with the field.
    pub fn check(
        &self,
        binding: Binding,
        target: impl Fn(&str) -> Result<(), String>,
        header: impl Fn(&str, &str) -> Result<(), String>,
    ) -> Result<(), String> {
        if self.tombstone && binding != Binding::Kafka {
            return Err("tombstone: only Kafka has tombstones".to_owned());
        }
        for (status, retried) in &self.statuses {
            let field = if *retried { "retry_statuses" } else { "reject_statuses" };
            if binding != Binding::Http {
                return Err(format!("{field}: only webhooks have statuses"));
            } else if !FAILURES.contains(status) {
                return Err(format!("{field}: {status} is not a failure: use statuses from 300 to 599"));
            }
        }
        if let Some(problem) = self.retry.as_ref().and_then(|policy| policy.problems("retry").pop()) {
            return Err(problem);
        }
        let first = if binding == Binding::Http { "https://example.com" } else { "1" };
        let check = |text: &Text| text.sample(first).map_or(Ok(()), |sample| target(&sample));
        check(&self.target).map_err(|problem| format!("to: {problem}"))?;
        if let Some(DeadLetters::Target(text)) = &self.dead_letters {
            check(text).map_err(|problem| format!("dead_letters: {problem}"))?;
        }
        let mut headers = self.headers.iter();
        let checked =
            headers.try_for_each(|(name, value)| header(name, &value.sample("1").unwrap_or_default()));
        checked.map_err(|problem| format!("headers: {problem}"))
    }

    /// Whether these earlier routes take every record that this one takes, so that it is never used.
    pub fn is_shadowed_by(&self, earlier: &[Self]) -> bool {
        // Only a `*` matches a `*`, so a route that takes a pattern as a type takes all types of the pattern.
        let is_taken = |pattern: &str| {
            earlier.iter().any(|route| route.takes(pattern) && route.is_no_stricter_than(self))
        };
        match self.record_types.patterns() {
            Some(patterns) => patterns.iter().all(|pattern| is_taken(pattern)),
            None => is_taken("*"),
        }
    }
}
