//! The builder, and the running consumer.

use std::{collections::BTreeSet, sync::Arc};

use keylane::{RecordTypes, inner::unhindered};
use keylane_inbox::{Inbox, InboxDatabase};
use keylane_message::is_topic_name;
use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
};

use crate::{
    config::{ConfigError, ConsumerConfig},
    dead::DeadLetters,
    execute::{Claimed, Execute, Plain, Transactional},
    handler::{Declared, MessageHandler, TransactionalMessageHandler},
    health::{Degradation, Finished, Health, HealthHandle, HealthState},
    pump::{Pump, Status},
    route::{self, HandlerType, Route},
    source::{PartitionLag, Source},
};

/// A member of a consumer group. [`Consumer::builder`] creates one.
#[derive(Debug)]
#[non_exhaustive]
pub enum Consumer {}

/// Topics with their handlers.
#[must_use = "call start"]
pub struct ConsumerBuilder {
    config: ConsumerConfig,
    routes: Vec<Route>,
    separates_topics: bool,
    /// The topics of handlers that are declared for one group.
    groups: Vec<(&'static str, &'static str)>,
    dead: Option<String>,
}

/// A running consumer. If it is dropped, it stops without waiting.
#[derive(Debug)]
#[must_use = "keep it, and call shutdown at the end"]
pub struct Running {
    stop: oneshot::Sender<()>,
    task: JoinHandle<ShutdownReport>,
    status: watch::Receiver<Status>,
}

/// The result of a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// Whether all calls in flight ended within `shutdown_timeout`. The others were dropped, and their
    /// messages come again.
    pub graceful: bool,
}

impl Consumer {
    /// Begins a consumer with these settings.
    pub fn builder(config: ConsumerConfig) -> ConsumerBuilder {
        ConsumerBuilder {
            config,
            routes: Vec::new(),
            separates_topics: false,
            groups: Vec::new(),
            dead: None,
        }
    }
}

impl ConsumerBuilder {
    /// Adds a topic whose handler has no inbox: at least once.
    pub fn topic(self, topic: impl Into<String>, handler: impl MessageHandler) -> Self {
        self.execute(topic, HandlerType::of(&handler), handler.record_types(), Arc::new(Plain(handler)))
    }

    /// Adds a topic whose messages are claimed in the inbox, for effects outside the database: at least once,
    /// by one consumer at a time.
    pub fn claimed<DB: InboxDatabase>(
        self,
        topic: impl Into<String>,
        inbox: Inbox<DB>,
        handler: impl MessageHandler,
    ) -> Self {
        self.execute(
            topic,
            HandlerType::of(&handler),
            handler.record_types(),
            Arc::new(Claimed(handler, inbox)),
        )
    }

    /// Adds a topic whose handler writes in the transaction of the inbox: exactly once.
    pub fn transactional<DB: InboxDatabase>(
        self,
        topic: impl Into<String>,
        inbox: Inbox<DB>,
        handler: impl TransactionalMessageHandler<DB>,
    ) -> Self {
        self.execute(
            topic,
            HandlerType::of(&handler),
            handler.record_types(),
            Arc::new(Transactional(handler, inbox)),
        )
    }

    /// Like [`topic`](Self::topic), for the topic that the handler is declared with.
    pub fn handler<H: MessageHandler + Declared>(self, handler: H) -> Self {
        self.declared::<H>().topic(H::TOPIC, handler)
    }

    /// Like [`claimed`](Self::claimed), for the topic that the handler is declared with.
    pub fn claimed_handler<DB: InboxDatabase, H: MessageHandler + Declared>(
        self,
        inbox: Inbox<DB>,
        handler: H,
    ) -> Self {
        self.declared::<H>().claimed(H::TOPIC, inbox, handler)
    }

    /// Like [`transactional`](Self::transactional), for the topic that the handler is declared with.
    pub fn transactional_handler<DB: InboxDatabase, H: TransactionalMessageHandler<DB> + Declared>(
        self,
        inbox: Inbox<DB>,
        handler: H,
    ) -> Self {
        self.declared::<H>().transactional(H::TOPIC, inbox, handler)
    }

    fn declared<H: Declared>(mut self) -> Self {
        self.groups.extend(H::GROUP.map(|group| (H::TOPIC, group)));
        self
    }

    /// Handles an event once per topic. By default the inbox handles it once per group, so an event that arrives on two
    /// topics reaches only one handler.
    ///
    /// Existing rows of the inbox stay valid. One that names no topic counts for all of them.
    pub fn separate_topics(mut self) -> Self {
        self.separates_topics = true;
        self
    }

    /// Sets the topic for messages that have failed permanently. Without it, they block their keys and are retried
    /// every `max_delay` of the retry policy. So are messages that were read from this topic.
    pub fn dead_letters(mut self, topic: impl Into<String>) -> Self {
        self.dead = Some(topic.into());
        self
    }

    fn execute(
        mut self,
        topic: impl Into<String>,
        handler: HandlerType,
        types: RecordTypes,
        execute: Arc<dyn Execute>,
    ) -> Self {
        self.routes.push(Route { handler, topic: topic.into().into(), types, execute });
        self
    }

    /// Joins the group and begins to consume. Must be called within a Tokio runtime. While Kafka is away, it
    /// waits.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn start(mut self) -> Result<Running, ConfigError> {
        if let Some(warning) = self.config.lower_batch_size() {
            tracing::warn!(target: "keylane_consumer", "{warning}");
        }
        self.config.check()?;
        if let Some((topic, declared)) = self.groups.iter().find(|(_, group)| *group != self.config.group) {
            return Err(ConfigError::Group { topic, declared, group: self.config.group });
        }
        let topics: BTreeSet<&str> = self.routes.iter().map(|route| &*route.topic).collect();
        if let Some(name) =
            topics.iter().copied().chain(self.dead.as_deref()).find(|name| !is_topic_name(name))
        {
            return Err(ConfigError::TopicName(name.to_owned()));
        }
        route::check(&self.routes)?;
        if let Some(topic) = self.dead.as_deref().filter(|dead| topics.contains(dead)) {
            tracing::warn!(
                target: "keylane_consumer", topic,
                "the consumer reads its own dead letters: one that fails again blocks its key in that topic"
            );
        }
        if self.config.circuit_breaker.is_some() && self.config.retry.max_retries == 0 {
            tracing::warn!(
                target: "keylane_consumer",
                "retry.max_retries is 0, but behind a circuit breaker a message is retried until its failure counts"
            );
        }
        let dead = self.dead.map(|topic| DeadLetters::new(&self.config, &topic)).transpose()?;
        let source = Source::start(&self.config, &Vec::from_iter(topics))?;
        let (reports, status) = watch::channel(Status::default());
        let (stop, stopped) = oneshot::channel();
        let pump = Pump::new(self.config, self.routes, self.separates_topics, dead, source, reports);
        Ok(Running { stop, task: tokio::spawn(unhindered(pump.run(stopped))), status })
    }
}

impl Running {
    /// The lag of each partition of this member, from the client's last report. Reports come every 5 s. A partition is
    /// left out while its lag is unknown, as when its leader is unreachable.
    pub fn lag(&self) -> Vec<PartitionLag> {
        self.status.borrow().lags.clone()
    }

    /// The health of the consumer. It makes no request.
    pub fn health(&self) -> Health {
        self.health_handle().health()
    }

    /// A cloneable handle for a health route.
    pub fn health_handle(&self) -> HealthHandle {
        let status = self.status.clone();
        HealthHandle(Arc::new(move || {
            let is_running = status.has_changed().is_ok();
            let status = status.borrow();
            let live = is_running && status.finished.is_none();
            let joining = (!status.ready).then_some(Degradation::NotJoined);
            let reasons = match live {
                true => joining.into_iter().chain(status.reasons.iter().cloned()).collect(),
                false => vec![Degradation::Stopping],
            };
            let state =
                if reasons.is_empty() { HealthState::Healthy } else { HealthState::Degraded(reasons) };
            Health { live, ready: live && status.ready, state }
        }))
    }

    /// Resolves when the consumer has ended. Await it alongside the service's shutdown signal, so that a failed
    /// consumer ends the process.
    ///
    /// # Cancel safety
    /// It may be dropped at any time.
    pub fn finished(&self) -> impl Future<Output = Finished> + Send + use<> {
        let mut status = self.status.clone();
        async move {
            // The task holds the sender until it ends.
            while status.changed().await.is_ok() {}
            status.borrow().finished.clone().unwrap_or_else(Finished::unexpectedly)
        }
    }

    /// Starts no more calls, waits for calls in flight, commits, and leaves the group. If the brokers are away, it gives
    /// up 20 s after the calls, and what was not committed comes again.
    ///
    /// # Cancel safety
    /// If the future is dropped, the shutdown continues by itself.
    pub async fn shutdown(self) -> ShutdownReport {
        let _ = self.stop.send(());
        self.task.await.unwrap_or(ShutdownReport { graceful: false })
    }
}
