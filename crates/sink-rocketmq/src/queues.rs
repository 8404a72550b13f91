//! The writable queues of each topic. The proxy hashes a message group over them, so while some are missing it would move
//! keys to other queues, where their messages overtake earlier ones.

use std::{
    collections::HashMap,
    sync::{Mutex, PoisonError},
};

use keylane_sink::SendError;

use crate::protocol::{MessageQueue, WRITABLE};

/// The most topics that are remembered. Further ones are only checked for missing masters.
const TOPICS: usize = 16_384;

/// The largest number of writable queues that each topic has had.
#[derive(Debug, Default)]
pub(crate) struct Queues(Mutex<HashMap<String, usize>>);

impl Queues {
    /// Returns the number of writable queues, unless some are missing.
    pub(crate) fn check(&self, topic: &str, queues: &[MessageQueue]) -> Result<usize, SendError> {
        let count = on_masters(queues)?;
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match known.get(topic) {
            Some(&most) if count < most => Err(SendError::Unavailable(format!(
                "the topic {topic} has only {count} of its {most} writable queues, which would reorder keys: restore the \
                 brokers, or restart the sink if the change is intended"
            ))),
            Some(&most) if count == most => Ok(count),
            None if known.len() >= TOPICS => Ok(count),
            _ => Ok(*known.entry(topic.to_owned()).insert_entry(count).get()),
        }
    }
}

/// A route lists each queue once per replica. A slave without its master shows an outage even to a new process.
fn on_masters(queues: &[MessageQueue]) -> Result<usize, SendError> {
    let mut brokers: HashMap<&str, usize> = HashMap::new();
    for queue in queues.iter().filter(|queue| WRITABLE.contains(&queue.permission)) {
        let (name, id) = queue.broker.as_ref().map_or(("", 0), |broker| (&*broker.name, broker.id));
        *brokers.entry(name).or_default() += usize::from(id == 0);
    }
    match brokers.iter().find(|(_, count)| **count == 0) {
        Some((name, _)) => Err(SendError::Unavailable(format!("the broker {name} has no master"))),
        None if brokers.is_empty() => Err(SendError::unavailable("the topic has no writable queue")),
        None => Ok(brokers.values().sum()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Broker;

    /// One writable queue for each replica.
    fn route(replicas: &[(&str, i32)]) -> Vec<MessageQueue> {
        let queue = |&(name, id): &(&str, i32)| MessageQueue {
            permission: WRITABLE[1],
            broker: Some(Broker { name: name.to_owned(), id }),
            accept_message_types: Vec::new(),
        };
        replicas.iter().map(queue).collect()
    }

    #[test]
    fn a_slave_without_its_master_is_an_outage_without_any_history() {
        let error = Queues::default().check("t", &route(&[("a", 0), ("a", 1), ("b", 1)])).unwrap_err();
        assert_eq!(error, SendError::unavailable("the broker b has no master"));
    }

    #[test]
    fn a_topic_may_lose_slaves_and_gain_queues_but_not_lose_queues() {
        let queues = Queues::default();
        let check = |replicas: &[(&str, i32)]| queues.check("t", &route(replicas)).ok();
        assert_eq!(check(&[("a", 0), ("a", 1)]), Some(1));
        assert_eq!(check(&[("a", 0), ("b", 0)]), Some(2));
        assert_eq!(check(&[("a", 0), ("a", 1)]), None);
        assert_eq!(check(&[("a", 0), ("b", 0)]), Some(2));
    }
}
