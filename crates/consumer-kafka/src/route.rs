//! Which handler gets a message.

use std::{
    any::{TypeId, type_name},
    sync::Arc,
};

use keylane::RecordTypes;

use crate::{
    config::ConfigError,
    execute::Execute,
    message::{Message, Reader},
};

/// Recognises a handler that is registered for several topics.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct HandlerType {
    id: TypeId,
    /// Unlike the id, it can be compared between builds.
    pub(crate) name: &'static str,
}

impl HandlerType {
    pub(crate) fn of<H: 'static>(_: &H) -> Self {
        Self { id: TypeId::of::<H>(), name: type_name::<H>() }
    }
}

pub(crate) struct Route {
    pub(crate) handler: HandlerType,
    pub(crate) topic: Arc<str>,
    pub(crate) types: RecordTypes,
    pub(crate) execute: Arc<dyn Execute>,
}

impl Route {
    /// A message that cannot be read might be of any type, so it must become a dead letter and not be skipped.
    fn takes(&self, topic: &str, message: &Message) -> bool {
        *self.topic == *topic
            && (message.unreadable.is_some() || self.types.takes(message.record_type().unwrap_or_default()))
    }
}

/// The index of the route that gets the message, if any.
///
/// A handler that subscribes to dead letters as well as to another topic is replaying them, so each of the group's
/// letters goes to the handler of its original topic and type. Any other subscriber gets the letters itself.
pub(crate) fn select<'a>(
    routes: impl Iterator<Item = &'a Route> + Clone,
    message: &Message,
    group: &str,
) -> Option<(usize, Reader)> {
    let find = |topic| routes.clone().enumerate().find(|(_, route)| route.takes(topic, message));
    let subscriber = find(message.topic());
    let subscriber_as = |reader| subscriber.map(|(index, _)| (index, reader));
    let Some(target) = message.failed_in().filter(|target| *target != message.topic()) else {
        return subscriber_as(Reader::Owner);
    };
    let is_ours = message.replayed_from(group).is_some();
    let Some((index, owner)) = find(target) else {
        return subscriber_as(if is_ours { Reader::Unknown } else { Reader::Owner });
    };
    let uses_elsewhere = |route: &Route| {
        routes.clone().filter(|other| other.handler == route.handler && other.topic != route.topic).count()
    };
    let is_replay = match subscriber {
        // If several handlers have this type, the subscriber could be any of them.
        Some((_, route)) if route.handler == owner.handler && (!is_ours || uses_elsewhere(route) == 1) => {
            return subscriber_as(Reader::Owner);
        }
        Some((_, route)) => uses_elsewhere(route) > 0,
        None => routes.clone().any(|route| *route.topic == *message.topic() && uses_elsewhere(route) > 0),
    };
    if is_ours && is_replay { Some((index, Reader::Owner)) } else { subscriber_as(Reader::Other) }
}

/// Rejects a handler that would never get one of its types, because the first matching handler gets a message.
pub(crate) fn check(routes: &[Route]) -> Result<(), ConfigError> {
    if routes.is_empty() {
        return Err(ConfigError::Topics("no topic".to_owned()));
    }
    for (at, Route { topic, types, .. }) in routes.iter().enumerate() {
        let is_taken = |pattern: &str| {
            routes[..at].iter().any(|earlier| earlier.topic == *topic && earlier.types.takes(pattern))
        };
        let problem = match types.patterns() {
            None => is_taken("*").then(|| format!("the topic {topic} twice")),
            Some([]) => Some(format!("a handler of the topic {topic} without a type")),
            Some(patterns) => (patterns.iter().find(|pattern| is_taken(pattern)))
                .map(|pattern| format!("two handlers for {pattern} on the topic {topic}")),
        };
        problem.map_or(Ok(()), |problem| Err(ConfigError::Topics(problem)))?;
    }
    Ok(())
}
