//! A topic of one partition with its group and dead-letter topic, and a handler that a test scripts.

use std::{
    fs::File,
    sync::{Arc, Mutex},
};

use keylane::RecordTypes;
use keylane_consumer::{
    Consumer, ConsumerBuilder, ConsumerConfig, HandlerError, InboxDatabase, Message, MessageHandler, Running,
    TransactionalMessageHandler,
};
use keylane_sql::SqlDatabase;

use crate::{
    away::BROKER,
    broker,
    stage::{bounded, config, seen_of},
};

pub(crate) struct Scene {
    pub(crate) topic: String,
    pub(crate) dead: String,
    pub(crate) group: String,
    _broker: File,
}

impl Scene {
    pub(crate) async fn new() -> Self {
        let _broker = BROKER.read().await;
        let (topic, dead) = tokio::join!(broker::topic_of(1), broker::topic_of(1));
        Self { topic, dead, group: broker::unused_name(), _broker }
    }

    /// Sends messages that are named `KEY/ANYTHING`. The name is the event id and the body.
    pub(crate) async fn send(&self, names: impl IntoIterator<Item = impl ToString>) {
        send(&self.topic, names).await;
    }

    pub(crate) fn builder(&self, settings: impl FnOnce(ConsumerConfig) -> ConsumerConfig) -> ConsumerBuilder {
        Consumer::builder(settings(config(&self.group))).dead_letters(&self.dead)
    }

    pub(crate) async fn until_committed(&self, messages: usize) {
        bounded(broker::until_committed(&self.topic, &self.group, messages)).await;
    }

    /// The event ids of the dead letters.
    pub(crate) async fn letters(&self) -> Vec<String> {
        let letters = broker::read(&self.dead).await;
        letters.iter().map(|letter| broker::headers(letter)["keylane-event-id"].clone()).collect()
    }
}

pub(crate) async fn send(topic: &str, names: impl IntoIterator<Item = impl ToString>) {
    let message = |name: String| (name.split('/').next().unwrap().to_owned(), name.clone(), name);
    broker::send(topic, names.into_iter().map(|name| message(name.to_string()))).await;
}

/// The reasons that a health route would show.
pub(crate) fn reasons(running: &Running) -> Vec<String> {
    let health = serde_json::to_value(running.health()).unwrap();
    let reasons = health["reasons"].as_array().into_iter().flatten();
    reasons.map(|reason| reason["reason"].as_str().unwrap().to_owned()).collect()
}

type Rule = dyn Fn(&Message) -> Result<(), HandlerError> + Send + Sync;

/// Decides by a rule, and records its calls.
#[derive(Clone)]
pub(crate) struct Script {
    rule: Arc<Rule>,
    types: RecordTypes,
    calls: Arc<Mutex<Vec<(String, bool)>>>,
}

impl Script {
    pub(crate) fn new(rule: impl Fn(&Message) -> Result<(), HandlerError> + Send + Sync + 'static) -> Self {
        Self { rule: Arc::new(rule), types: RecordTypes::all(), calls: Arc::default() }
    }

    pub(crate) fn accepting() -> Self {
        Self::new(|_| Ok(()))
    }

    pub(crate) fn of_type(mut self, pattern: &str) -> Self {
        self.types = RecordTypes::types([pattern]);
        self
    }

    pub(crate) fn failures(&self) -> usize {
        self.calls.lock().unwrap().iter().filter(|(_, is_ok)| !is_ok).count()
    }

    /// The bodies of the calls that succeeded.
    pub(crate) fn handled(&self) -> Vec<String> {
        self.calls.lock().unwrap().iter().filter(|(_, is_ok)| *is_ok).map(|(body, _)| body.clone()).collect()
    }
}

impl MessageHandler for Script {
    async fn handle(&self, message: &Message) -> Result<(), HandlerError> {
        let result = (self.rule)(message);
        self.calls.lock().unwrap().push((seen_of(message).1, result.is_ok()));
        result
    }

    fn record_types(&self) -> RecordTypes {
        self.types.clone()
    }
}

impl<DB: InboxDatabase> TransactionalMessageHandler<DB> for Script {
    async fn handle(&self, tx: &mut DB::Connection, message: &Message) -> Result<(), HandlerError> {
        <DB as SqlDatabase>::script(tx, "SELECT 1").await?;
        MessageHandler::handle(self, message).await
    }

    fn record_types(&self) -> RecordTypes {
        self.types.clone()
    }
}
