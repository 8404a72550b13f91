//! The task that connects all parts: messages come in, runs go out, offsets follow the finished messages.

mod drain;
mod failures;
mod gate;
mod offsets;
mod runs;
mod settle;
mod skipped;
mod stalls;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::{Arc, mpsc as sync_mpsc},
    time::Duration,
};

use keylane::inner::Breaker;
use rdkafka::{Message as _, message::OwnedMessage};
use tokio::{
    sync::{oneshot, watch},
    task::{Id, JoinSet},
    time::Instant,
};
use xxhash_rust::xxh3::xxh3_64;

use self::{drain::Drain, gate::Gate, skipped::SkippedTypes, stalls::Stalls};
use crate::{
    config::ConsumerConfig,
    consumer::ShutdownReport,
    dead::DeadLetters,
    execute::{Call, Outcome, Watch},
    health::{Degradation, Finished},
    message::Message,
    partition::{LaneKey, Partition},
    route::{self, Route},
    shares::Shares,
    source::{Client, Event, PartitionLag, Place, Source},
    telemetry,
};

const REVIEW_STALLS_EVERY: Duration = Duration::from_secs(1);
/// The most events that are taken before ended runs get their turn.
const EVENTS_IN_A_ROW: usize = 8;

struct Handler {
    route: Route,
    call: Arc<Call>,
    gate: Gate<Arc<Lane>>,
    /// When a wait was last logged.
    wait_logged: Option<Instant>,
}

pub(crate) struct Lane {
    place: Place,
    epoch: u64,
    key: LaneKey,
}

/// The messages of a run, lane by lane.
type Items = Vec<(Arc<Lane>, Vec<Arc<Message>>)>;

/// The report of a run at its end.
enum Report {
    Ran(Vec<Option<Outcome>>),
    LetterNotSent,
}

/// What the task publishes for `Running`.
#[derive(Debug, Default)]
pub(crate) struct Status {
    pub(crate) lags: Vec<PartitionLag>,
    pub(crate) ready: bool,
    pub(crate) reasons: Vec<Degradation>,
    pub(crate) finished: Option<Finished>,
}

pub(crate) struct Pump {
    pub(crate) config: ConsumerConfig,
    handlers: Vec<Handler>,
    topics: HashSet<Arc<str>>,
    /// The assigned topics without a handler that were logged.
    unhandled: HashSet<Arc<str>>,
    skipped: SkippedTypes,
    pub(crate) dead: Option<DeadLetters>,
    pub(crate) source: Source,
    status: watch::Sender<Status>,
    partitions: HashMap<Place, Partition<Message>>,
    /// The next offset of each partition: all messages before it are finished.
    finished: HashMap<Place, i64>,
    /// The lanes that are ready, and what each topic has.
    shares: Shares<Arc<Lane>>,
    /// Lanes that wait for an attempt. The number distinguishes equal times.
    waiting: BTreeMap<(Instant, u64), Arc<Lane>>,
    stalls: Stalls,
    runs: JoinSet<Report>,
    /// The runs in flight, each with the index of its handler.
    under_way: HashMap<Id, (usize, Items, tokio::task::AbortHandle)>,
    drains: Vec<Drain>,
    number: u64,
}

impl Pump {
    pub(crate) fn new(
        config: ConsumerConfig,
        routes: Vec<Route>,
        separates_topics: bool,
        dead: Option<DeadLetters>,
        source: Source,
        status: watch::Sender<Status>,
    ) -> Self {
        let limits = (config.concurrency, config.queue_bytes);
        let topics: HashSet<_> = routes.iter().map(|route| Arc::clone(&route.topic)).collect();
        topics.iter().for_each(|topic| telemetry::register(&config.group, topic));
        let shares = Shares::new(topics.iter().cloned(), limits);
        let timeout = config.handler_timeout;
        let mut pools = HashMap::new();
        let handler = |route: Route| Handler {
            call: Arc::new(Call {
                group: config.group.clone(),
                handler: route.handler.name,
                timeout,
                separates_topics,
                inbox: Watch::default(),
                pool: Arc::clone(pools.entry(route.execute.pool()).or_default()),
            }),
            gate: Gate::new(Breaker::new(config.circuit_breaker.clone(), timeout)),
            wait_logged: None,
            route,
        };
        Self {
            handlers: routes.into_iter().map(handler).collect(),
            config,
            topics,
            unhandled: HashSet::new(),
            dead,
            source,
            status,
            partitions: HashMap::new(),
            finished: HashMap::new(),
            skipped: SkippedTypes::default(),
            shares,
            waiting: BTreeMap::new(),
            stalls: Stalls::default(),
            runs: JoinSet::new(),
            under_way: HashMap::new(),
            drains: Vec::new(),
            number: 0,
        }
    }

    /// Runs until the stop.
    pub(crate) async fn run(mut self, mut stop: oneshot::Receiver<()>) -> ShutdownReport {
        let mut reviews = tokio::time::interval(REVIEW_STALLS_EVERY);
        reviews.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let finished = loop {
            // Free calls come before new messages, of which a backlog always has more.
            while let Some(ended) = self.runs.try_join_next_with_id() {
                self.ended(ended);
            }
            self.wake_due();
            self.start_runs();
            self.end_drains();
            let due = self.next_deadline();
            tokio::select! {
                event = self.source.events.recv() => match event {
                    Some(event) => if let Err(failed) = self.take_events(event) {
                        break failed;
                    },
                    None => break Finished::unexpectedly(),
                },
                Some(ended) = self.runs.join_next_with_id() => self.ended(ended),
                _ = reviews.tick() => self.review_stalls(),
                () = tokio::time::sleep_until(due) => {}
                _ = &mut stop => break Finished::Shutdown,
            }
        };
        if let Finished::Failed { error } = &finished {
            tracing::error!(target: "keylane_consumer", error, "[ALERT] the consumer has failed and stops");
        }
        #[cfg(feature = "metrics")]
        crate::telemetry::export_lag(&self.config.group, &self.status.borrow().lags, &[]);
        self.export_stalls(&BTreeMap::new());
        self.status.send_replace(Status { finished: Some(finished), ..Status::default() });
        self.stop().await
    }

    fn take_events(&mut self, first: Event) -> Result<(), Finished> {
        let mut next = Some(first);
        for _ in 0..EVENTS_IN_A_ROW {
            let Some(event) = next.take().or_else(|| self.source.events.try_recv().ok()) else { break };
            match event {
                Event::Message(message, _permit) => self.receive(message),
                Event::Revoked { places, lost, drained } => self.revoke(&places, lost, drained),
                Event::Progress(progress) => self.progress(progress),
                Event::Recreated(place) => self.rewind(&place, 0),
                Event::Ended(why) => return Err(why),
                Event::Reopened { client, before } => self.reopened(client, &before),
            }
        }
        Ok(())
    }

    fn reopened(&mut self, client: Arc<Client>, before: &sync_mpsc::SyncSender<Arc<Client>>) {
        // The thread waits for it.
        let _ = before.send(std::mem::replace(&mut self.source.client, client));
    }

    fn receive(&mut self, raw: OwnedMessage) {
        let Some(topic) = self.topics.get(raw.topic()) else {
            return self.leave_unread(&(raw.topic().into(), raw.partition()));
        };
        let place = (Arc::clone(topic), raw.partition());
        let key = match raw.key() {
            Some(key) => LaneKey::Key(key.to_vec()),
            None => LaneKey::Alone(raw.offset()),
        };
        let offset = raw.offset();
        let mut partition = self.partition_at(&place);
        if partition.goes_back(offset, raw.timestamp().to_millis()) {
            self.rewind(&place, offset);
            partition = self.partition_at(&place);
        }
        let (epoch, mut message) = (partition.epoch, Message::read(&place.0, raw, partition.rewinds));
        let routes = self.handlers.iter().map(|handler| &handler.route);
        let Some((handler, reader)) = route::select(routes, &message, &self.config.group) else {
            return self.skip(&place, &message);
        };
        if self.handlers[handler].route.types.patterns().is_some() {
            message.set_of_listed_type();
        }
        self.number += 1;
        (message.number, message.handler, message.reader) = (self.number.cast_signed(), handler, reader);
        let (hash, size) = (message.raw_key().map_or(self.number, xxh3_64), message.size());
        message.attempts = Some(self.handlers[handler].gate.breaker.track(message.number, hash));
        let partition = self.partition_at(&place);
        let Some(ready) = partition.receive(offset, &key, Arc::new(message)) else { return };
        partition.bytes += size;
        self.shares.receive(&place.0, size);
        if ready {
            self.shares.push(&place.0, Arc::new(Lane { place: place.clone(), epoch, key }));
        }
        self.throttle(&place);
    }

    /// Kafka gives a static member its old assignment, even if a deploy has removed one of its topics.
    fn leave_unread(&mut self, place: &Place) {
        self.source.set_paused(place, true);
        if self.unhandled.insert(Arc::clone(&place.0)) {
            tracing::warn!(
                target: "keylane_consumer", topic = &*place.0,
                "an assigned topic has no handler, so its messages stay unread: change each group.instance.id when \
                 a deploy changes the topics (logged once)"
            );
        }
    }

    fn partition_at(&mut self, place: &Place) -> &mut Partition<Message> {
        self.partitions.entry(place.clone()).or_insert_with(|| {
            self.number += 1;
            Partition::new(self.number)
        })
    }

    /// Finishes a message whose type no handler takes.
    fn skip(&mut self, place: &Place, message: &Message) {
        self.skipped.log(message);
        telemetry::count_skipped(&self.config.group, &place.0, "type");
        if let Some(next) = self.partition_at(place).skip(message.offset()) {
            self.store(place, next);
        }
        self.throttle(place);
    }

    /// The partition of a lane, unless the partition is gone.
    fn partition(&mut self, lane: &Lane) -> Option<&mut Partition<Message>> {
        self.partitions.get_mut(&lane.place).filter(|partition| partition.epoch == lane.epoch)
    }

    /// Counts messages that have left the memory.
    fn forget(&mut self, messages: &[Arc<Message>]) {
        messages.iter().for_each(|message| self.shares.release(message.topic(), message.size()));
    }

    fn wake_due(&mut self) {
        let now = Instant::now();
        while let Some(entry) = self.waiting.first_entry().filter(|entry| entry.key().0 <= now) {
            let lane = entry.remove();
            if self.partition(&lane).is_some_and(|partition| partition.wake(&lane.key)) {
                self.shares.push(&lane.place.0.clone(), lane);
            }
        }
    }

    fn next_deadline(&self) -> Instant {
        let waiting = self.waiting.keys().next().map(|(at, _)| *at);
        let drains = self.drains.iter().map(|drain| drain.deadline).min();
        let far = Instant::now() + Duration::from_secs(60);
        let gates = self.handlers.iter().filter_map(|handler| handler.gate.due).min();
        [waiting, drains, gates].into_iter().flatten().min().unwrap_or(far).min(far)
    }
}
