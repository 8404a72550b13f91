//! What follows a failure: a wait, a retry or a dead letter.

use std::{sync::Arc, time::Duration};

use keylane::{HandlerError, rules::lifecycle::Step};
use tokio::time::Instant;

use super::{
    Lane, Pump, Report,
    stalls::{GRACE, LOG_EVERY},
};
use crate::{
    dead::DeadLetters,
    execute::{Failure, Setback},
    health::Stall,
    message::Message,
    telemetry::count_dead_letters,
};

/// The shortest wait of a message whose dead letter could not be sent.
const DEAD_AGAIN: Duration = Duration::from_secs(1);
/// The shortest and the longest wait for the inbox.
const INBOX_AGAIN: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(3));
/// A message that loses more connections than this while the inbox works is the cause itself.
const FREE_INTERRUPTIONS: u32 = 2;
const LONGEST_ERROR: usize = 500;

impl Pump {
    /// The first message of the lane has failed.
    pub(super) fn failed(&mut self, lane: &Arc<Lane>, message: Arc<Message>, (setback, error): Failure) {
        let text = error.text(LONGEST_ERROR);
        if let Some(wait) = self.wait_for_inbox(lane, &message, setback) {
            self.log_wait(&message, &text);
            return self.release(lane, vec![message], Some(wait));
        }
        let policy = error.policy().unwrap_or(&self.config.retry);
        let (alarm, max_delay) = (policy.unavailable_alarm, policy.max_delay);
        // Only another build can read it, and it says nothing about the handler's target.
        if policy.leaves(error.fault()) {
            self.stalls.wait(&lane.place, &message, Stall::Blocked, Duration::ZERO);
            self.log_wait(&message, &text);
            return self.release(lane, vec![message], Some(max_delay));
        }
        let Some(attempts) = &message.attempts else {
            return self.release(lane, vec![message], Some(max_delay));
        };
        let (step, failures) = attempts.failed(&error, &text, policy);
        if let Some(partition) = self.partition(lane) {
            partition.lane(&lane.key).into_iter().for_each(|state| state.failures = failures);
            partition.set_needs_evidence(message.offset(), keylane::inner::is_refutable(&error));
        }
        let delay = match step {
            Step::Wait { delay, .. } => {
                self.stalls.wait(&lane.place, &message, Stall::Target, alarm);
                self.log_wait(&message, &text);
                return self.release(lane, vec![message], Some(delay));
            }
            Step::Retry { delay } => Some(delay),
            _ => None,
        };
        tracing::warn!(
            target: "keylane_consumer",
            topic = message.topic(),
            partition = message.partition(),
            offset = message.offset(),
            event_id = message.event_id(),
            failures,
            again_in_ms = delay.map(|delay| delay.as_millis() as u64),
            error = text,
            "a message has failed"
        );
        // A letter that went back to the topic it came from would be consumed again, without end.
        let dead = self.dead.clone().filter(|dead| **dead.topic() != *message.topic());
        match (delay, dead) {
            (None, Some(dead)) => return self.bury(lane, message, error, failures, dead),
            (None, None) => self.stalls.wait(&lane.place, &message, Stall::Blocked, Duration::ZERO),
            (Some(_), _) => self.stalls.wait(&lane.place, &message, Stall::Target, Duration::MAX),
        };
        self.release(lane, vec![message], Some(delay.unwrap_or(max_delay)));
    }

    /// The delay until the next try, unless the failure is the handler's.
    fn wait_for_inbox(&mut self, lane: &Lane, message: &Message, setback: Setback) -> Option<Duration> {
        let before = self.stalls.waits.get(&message.number).map_or(0, |wait| wait.interruptions);
        let (stall, interruptions) = match setback {
            Setback::Interrupted if before < FREE_INTERRUPTIONS => (Stall::Inbox, before + 1),
            Setback::Failed | Setback::Interrupted => return None,
            Setback::Held => (Stall::Held, before),
            Setback::Inbox => {
                self.handlers[message.handler].gate.pause();
                (Stall::Inbox, 0)
            }
        };
        let wait = self.stalls.wait(&lane.place, message, stall, GRACE);
        wait.interruptions = interruptions;
        Some((wait.since.elapsed() / 2).clamp(INBOX_AGAIN.0, INBOX_AGAIN.1))
    }

    fn log_wait(&mut self, message: &Message, error: &str) {
        let (topic, partition, offset) = (message.topic(), message.partition(), message.offset());
        let logged = &mut self.handlers[message.handler].wait_logged;
        if logged.is_some_and(|at| at.elapsed() < LOG_EVERY) {
            return tracing::debug!(target: "keylane_consumer", topic, partition, offset, error, "a message waits");
        }
        *logged = Some(Instant::now());
        tracing::warn!(
            target: "keylane_consumer", topic, partition, offset, error,
            "a message waits, and no attempt counts (logged once a minute)"
        );
    }

    /// Sends a dead letter, and then marks it in the inbox. Its key waits for both, so no redelivery can follow a later
    /// message.
    fn bury(
        &mut self,
        lane: &Arc<Lane>,
        message: Arc<Message>,
        error: HandlerError,
        failures: u32,
        dead: DeadLetters,
    ) {
        let handler = &self.handlers[message.handler];
        let (execute, call) = (Arc::clone(&handler.route.execute), Arc::clone(&handler.call));
        self.spawn(message.handler, vec![(Arc::clone(lane), vec![Arc::clone(&message)])], async move {
            if let Err(error) = dead.send(&message, failures, &error).await {
                tracing::error!(target: "keylane_consumer", topic = &**dead.topic(), %error, "a dead letter was not sent");
                return Report::LetterNotSent;
            }
            tracing::error!(
                target: "keylane_consumer",
                topic = message.topic(),
                partition = message.partition(),
                offset = message.offset(),
                event_id = message.event_id(),
                dead_letters = &**dead.topic(),
                error = error.text(LONGEST_ERROR),
                "[ALERT] a message went to the dead letters"
            );
            count_dead_letters(&call.group, message.topic(), 1);
            message.set_dead();
            Report::Ran(vec![Some(execute.mark_dead(&message, &call).await)])
        });
    }

    pub(super) fn not_buried(&mut self, lane: &Arc<Lane>, messages: Vec<Arc<Message>>) {
        if let Some(dead) = self.dead.as_ref().filter(|dead| dead.is_broken())
            && let Ok(anew) = DeadLetters::new(&self.config, dead.topic())
        {
            let broken = self.dead.replace(anew);
            // The end of a client takes up to half a second.
            drop(tokio::task::spawn_blocking(move || drop(broken)));
        }
        // Each round calls the handler again, so the wait grows.
        let first = messages.first().filter(|_| self.partition(lane).is_some());
        let since =
            first.map(|first| self.stalls.wait(&lane.place, first, Stall::Blocked, Duration::ZERO).since);
        let wait = since.map_or(DEAD_AGAIN, |since| since.elapsed() / 2).min(self.config.retry.max_delay);
        self.release(lane, messages, Some(wait.max(DEAD_AGAIN)));
    }
}
