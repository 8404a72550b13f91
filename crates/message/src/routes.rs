//! The routes of a sink, and the choice of a record's route.

mod outages;

use keylane::{
    Failure, HandlerError, Record, RecordTypes, State,
    handler::{Context, DeadLetterTable},
};

use crate::{
    form::Binding,
    route::{Message, Route},
};

/// The routes of a sink, in order. A record takes the first route that [accepts](Route::accepts) it.
///
/// ```
/// use keylane_message::{Route, Routes};
///
/// let mut routes = Routes::default();
/// routes.add(Route::to("orders").events(["order.placed"]));
/// routes.add(Route::to("everything").dead_letters("dead"));
/// assert!(routes.has_dead_letters());
/// ```
#[derive(Debug, Default)]
pub struct Routes {
    routes: Vec<Route>,
    skip_unrouted: bool,
    has_many_destinations: bool,
    names_destinations: bool,
}

/// Why a record has no message. It should fail permanently, unless it [is undecodable](Self::undecodable).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NoMessage {
    /// No route takes this record type.
    #[error("no route takes the type {0}: add one, or skip unrouted records")]
    Unrouted(String),
    /// The function of [`Route::body`] has failed with this error.
    #[error("the route cannot map the payload: {0}")]
    Body(String),
    /// The route maps a payload that this build cannot decode.
    #[error("the route cannot decode the payload: {0}")]
    Undecodable(String),
}

impl NoMessage {
    /// The error that makes the record wait for another build, if that could send it.
    pub fn undecodable(&self) -> Option<HandlerError> {
        matches!(self, Self::Undecodable(_)).then(|| keylane::inner::undecodable(self.to_string()))
    }
}

/// A record with its route and its mapped payload.
pub struct Selected<'a> {
    /// The route.
    pub route: &'a Route,
    /// The position of the route in its sink, from 0.
    pub position: usize,
    record: &'a Record,
    mapped: Option<crate::route::body::Mapped>,
}

impl Selected<'_> {
    /// The message. `source` is the source of its CloudEvent.
    pub fn message<'a>(&'a self, source: &'a str, binding: Binding) -> Message<'a> {
        self.route.message_with(self.record, self.mapped.as_ref(), source, binding)
    }
}

impl Routes {
    /// Adds a route after the others.
    pub fn add(&mut self, route: Route) {
        self.routes.push(route);
    }

    /// Takes records of all types, and skips those without a route.
    pub fn skip_unrouted(&mut self) {
        self.skip_unrouted = true;
    }

    /// Chooses the route of a record and maps its payload. `None` if the record should complete without being sent,
    /// which is no evidence that the target works.
    ///
    /// # Errors
    /// No route takes the record's type, or the mapping has failed.
    pub fn select<'a>(&'a self, record: &'a Record) -> Result<Option<Selected<'a>>, NoMessage> {
        match self.routes.iter().enumerate().find(|(_, route)| route.accepts(record)) {
            Some((position, route)) => {
                let mapped = route.mapped(record)?;
                Ok(Some(Selected { route, position, record, mapped }))
            }
            None if self.is_meant_for(record) => {
                record.delivery.sends_nothing();
                Ok(None)
            }
            None => Err(NoMessage::Unrouted(record.delivery.record_type.to_string())),
        }
    }

    /// Whether the sink has asked for records of this type, so that one without a route was filtered out.
    pub(crate) fn is_meant_for(&self, record: &Record) -> bool {
        self.skip_unrouted || self.routes.iter().any(|route| route.takes(&record.delivery.record_type))
    }

    /// The problem of each route that can never get a record, or cannot map it.
    pub(crate) fn problems(&self) -> Vec<String> {
        let shadowed =
            self.routes.iter().enumerate().filter(|(at, route)| route.is_shadowed_by(&self.routes[..*at]));
        let problem = |(at, _)| {
            format!(
                "route {} is never used, because earlier routes take all of its types: move it up or remove it; to send a record to \
                 both targets, use two sinks",
                at + 1
            )
        };
        let of_bodies = self
            .routes
            .iter()
            .zip(1..)
            .filter_map(|(route, at)| Some(format!("route {at} {}", route.body_problem()?)));
        shadowed.map(problem).chain(of_bodies).collect()
    }

    /// The route of a record. `None` if no route accepts it.
    pub fn of(&self, record: &Record) -> Option<&Route> {
        self.routes.iter().find(|route| route.accepts(record))
    }

    /// Attaches the retry policy of a record's route, if it has one, to the record's failure.
    pub fn failure(&self, record: &Record, error: HandlerError) -> HandlerError {
        match self.of(record) {
            Some(route) => route.failure(error),
            None => error,
        }
    }

    /// Masks the target in a record's error if it contains the record's key, which must not be logged.
    pub fn without_key(&self, record: &Record, binding: Binding, error: HandlerError) -> HandlerError {
        match self.of(record) {
            Some(route) => route.without_key(record, binding, error),
            None => error,
        }
    }

    /// The record types for which to register a sink: the types of its routes, or all types if a route names
    /// none or unrouted records are skipped.
    pub fn record_types(&self) -> RecordTypes {
        let types = self.routes.iter().map(|route| route.record_types().clone());
        types.reduce(RecordTypes::or).filter(|_| !self.skip_unrouted).unwrap_or_else(RecordTypes::all)
    }

    /// Whether a route has dead letters. The sink then needs a fallback.
    pub fn has_dead_letters(&self) -> bool {
        self.routes.iter().any(Route::has_dead_letters)
    }

    /// Writes a record that has failed permanently into the table of dead letters. `None` if its route does not
    /// use that table. `source` is the source of its CloudEvent.
    pub async fn keep_dead_letter(
        &self,
        context: Context<'_>,
        failure: &Failure,
        source: &str,
        binding: Binding,
    ) -> Option<Result<(), HandlerError>> {
        let record = context.record();
        let target = self.of(record)?.target_in_table(record, source, binding)?;
        Some(match context.state::<DeadLetterTable>() {
            Ok(State(table)) => table.keep(record, failure, &target).await,
            Err(error) => Err(error),
        })
    }

    /// The dead letter of a record that has failed permanently. `None` if its route has no dead letters, or
    /// keeps them in the table.
    pub fn dead_letter<'a>(
        &'a self,
        record: &'a Record,
        failure: &'a Failure,
        source: &'a str,
        binding: Binding,
    ) -> Option<Message<'a>> {
        self.of(record)?.dead_letter(record, failure, source, binding)
    }

    /// The number of routes.
    pub fn count(&self) -> usize {
        self.routes.len()
    }
}
