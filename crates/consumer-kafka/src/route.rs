//! Which handler gets a message.

use std::sync::Arc;

use keylane::RecordTypes;

use crate::{config::ConfigError, execute::Execute, message::Message};

pub(crate) struct Route {
    pub(crate) topic: Arc<str>,
    pub(crate) types: RecordTypes,
    pub(crate) execute: Arc<dyn Execute>,
}

impl Route {
    /// A message that cannot be read might be of any type, so it must become a dead letter and not be skipped.
    pub(crate) fn takes(&self, message: &Message) -> bool {
        *self.topic == *message.topic()
            && (message.unreadable.is_some() || self.types.takes(message.record_type().unwrap_or_default()))
    }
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
