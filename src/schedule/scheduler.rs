//! The scheduling half of an outbox: checks events, resolves their handlers and writes records.

use std::{
    borrow::Cow,
    collections::BTreeSet,
    sync::{
        Arc, Once,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use uuid::{ContextV7, Timestamp, Uuid};

use super::{Caller, RawEvent, Routes, ScheduleError, ScheduleOptions, Scheduled, writer::OwnDriver};
use crate::{
    config::{OrderLevel, ScheduleConfig},
    database::{Database, Writer},
    handler::{inherited_headers, is_valid_name},
    model::{
        name::Name,
        record::{
            Cancel, Deadline, DedupKey, Due, Headers, KEY_LIMIT_BYTES, NAME_LIMIT_BYTES, Named, NewRecord,
            OutboxEvent,
        },
    },
    partition::{Partition, PartitionSet},
    rules::debounce::Debounce,
    state::wake::{
        automatic::AutomaticWake,
        owner::OwnerWake,
        written::{Woken, Written},
    },
    store::{ErrorClass, Store, StoreError},
    support::naming::with_names,
    telemetry::trace,
};

/// The most distinct keys that one call may lock at the strict order level.
const STRICT_KEYS: usize = 4_096;

/// New event ids of one call: uuids v7 that rise, by one look at the clock.
struct EventIds {
    counter: ContextV7,
    since_1970: Duration,
}

impl EventIds {
    fn new() -> Self {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { counter: ContextV7::new(), since_1970 }
    }

    fn draw(&self) -> Uuid {
        let (seconds, nanos) = (self.since_1970.as_secs(), self.since_1970.subsec_nanos());
        Uuid::new_v7(Timestamp::from_unix(&self.counter, seconds, nanos))
    }
}

/// What gives each event the headers of the task that schedules it.
pub(crate) type DefaultHeaders = Arc<dyn Fn() -> Headers + Send + Sync>;

/// The scheduling half of an outbox.
pub(crate) struct Scheduler<DB: Database> {
    pub(crate) producer: DB::Producer,
    pub(crate) config: ScheduleConfig,
    pub(crate) default_headers: Option<DefaultHeaders>,
    pub(crate) on_first_event: (Once, Box<dyn Fn() + Send + Sync>),
    pub(crate) routes: Arc<Routes>,
    pub(crate) store: Arc<dyn Store>,
    /// Whether the server may keep named statements of the pool's connections.
    pub(crate) named: bool,
    pub(crate) written: Written,
    pub(crate) owners: Arc<OwnerWake>,
    pub(crate) automatic: Arc<AutomaticWake>,
    /// Whether another client has been found to lead to tables that are delivered.
    pub(crate) has_checked_client: AtomicBool,
    pub(crate) on_early_deadline: Once,
}

impl<DB: Database> Scheduler<DB> {
    /// The writes on a connection of the outbox's own driver.
    pub(crate) fn on<'a>(&'a self, conn: &'a mut DB::Connection) -> OwnDriver<'a, DB> {
        OwnDriver { conn, producer: &self.producer }
    }

    /// Fails if another client would write to tables that no worker has ever used. Only its first success costs statements.
    pub(crate) async fn check_client(
        &self,
        client: &mut dyn Writer,
        caller: Caller,
    ) -> Result<(), StoreError> {
        if self.has_checked_client.load(Relaxed) {
            return Ok(());
        }
        let home = match caller {
            Caller::Async => self.store.location().await,
            Caller::Blocking => super::routes::on_thread(&*self.store, async |store| store.location().await),
        };
        // Scheduling does not need the workers' connection while the list of handlers is known.
        if let Ok(home) = home
            && let Some(other) = client.locate(&home).await?
        {
            let error = other.error("the client", &home);
            if !other.is_served() {
                return Err(StoreError::new("locate tables", ErrorClass::Setup, error));
            }
            tracing::warn!(target: "keylane", "{error}");
        }
        self.has_checked_client.store(true, Relaxed);
        Ok(())
    }

    /// Checks the events, resolves their handlers and inserts their records in the given order.
    pub(crate) async fn schedule(
        &self,
        writer: &mut dyn Writer,
        events: Vec<RawEvent>,
        options: &ScheduleOptions,
        caller: Caller,
    ) -> Result<Vec<Scheduled>, ScheduleError> {
        let options = &*self.with_default_headers(options);
        let events = self.checked(events, options)?;
        if events.is_empty() {
            return Ok(Vec::new());
        }
        if self.config.require_transaction && !writer.in_transaction().await? {
            return Err(ScheduleError::NoTransaction);
        }
        let (mut scheduled, records) = self.resolve(events, options, caller).await?;
        let dedup_key = options.dedup_key.as_deref().map(|text| DedupKey::of(text, &records));
        let write = self.write(writer, &records, dedup_key);
        let is_new = with_names(self.named, write).await?;
        if !is_new {
            scheduled.iter_mut().for_each(|done| (done.records, done.duplicate) = (0, true));
        }
        let (partitions, woken) = self.note(&records);
        if let Some(woken) = woken.filter(|_| is_new && options.due == Due::Now) {
            self.automatic.begin(partitions, woken);
        }
        Ok(scheduled)
    }

    /// Schedules an event in place of the waiting ones of its key and type.
    pub(crate) async fn debounce<E: OutboxEvent>(
        &self,
        writer: &mut dyn Writer,
        (event, wait): (RawEvent, Debounce),
        caller: Caller,
    ) -> Result<Scheduled, ScheduleError> {
        check_key(&event.key)?;
        let key = event.key.clone();
        let waiting = with_names(self.named, writer.waiting_since((&key, E::RECORD_TYPE))).await?;
        // The insert comes first. On MySQL, skipping the table's last row would otherwise lock the gap after it, where all
        // other transactions insert. It also leaves the waiting event in place if this one is refused.
        let options = ScheduleOptions { due: wait.due(waiting), ..ScheduleOptions::new() };
        let scheduled = Scheduled::only(self.schedule(writer, vec![event], &options, caller).await?);
        if waiting.is_some() {
            self.delete(writer, &key, Named::ReplacedBy(scheduled.event_id, E::RECORD_TYPE)).await?;
        }
        Ok(scheduled)
    }

    /// Checks an event and resolves its handlers. Returns the records that [`schedule`](Self::schedule) would
    /// insert.
    pub(crate) async fn records_of(
        &self,
        event: RawEvent,
        options: &ScheduleOptions,
    ) -> Result<Vec<NewRecord>, ScheduleError> {
        let options = &*self.with_default_headers(options);
        let events = self.checked(vec![event], options)?;
        let (_, records) = self.resolve(events, options, Caller::Async).await?;
        self.note(&records);
        Ok(records)
    }

    /// Notes the partitions of these records for the next wake-up. The flag is `None` if a handler's commit will send that.
    fn note(&self, records: &[NewRecord]) -> (PartitionSet, Option<Woken>) {
        let partitions = records.iter().map(|record| record.partition).collect();
        let woken = self.written.note(partitions);
        (partitions, (!self.owners.note_follow_up(partitions)).then_some(woken))
    }

    /// Adds the inherited and default headers and the current trace. The options' own headers of the same names stay.
    fn with_default_headers<'o>(&self, options: &'o ScheduleOptions) -> Cow<'o, ScheduleOptions> {
        let mut headers = inherited_headers();
        headers.extend(self.default_headers.iter().flat_map(|headers| headers()));
        let inherited = trace::inherited(|name| options.headers.get(name).or(headers.get(name)).cloned());
        let all = inherited.iter().chain(&headers).chain(&options.headers);
        // A trace must not make an event fail that fits without it.
        if all.map(|(name, value)| name.len() + value.len()).sum::<usize>() <= self.config.max_header_bytes {
            headers.extend(inherited);
        }
        if headers.is_empty() {
            return Cow::Borrowed(options);
        }
        headers.extend(options.headers.clone());
        Cow::Owned(ScheduleOptions { headers, ..options.clone() })
    }

    /// One record per event and handler.
    async fn resolve(
        &self,
        events: Vec<RawEvent>,
        options: &ScheduleOptions,
        caller: Caller,
    ) -> Result<(Vec<Scheduled>, Vec<NewRecord>), ScheduleError> {
        self.routes.keep_fresh(&*self.store, self.config.route_refresh, caller).await?;
        let mut scheduled = Vec::with_capacity(events.len());
        let mut records = Vec::with_capacity(events.len());
        let ids = EventIds::new();
        let (mut record_type, mut handlers) = (Name::default(), Arc::default());
        for event in events {
            // Most events of a call are of the type of the event before.
            if event.record_type != record_type {
                handlers = self.handlers_of(&event.record_type, caller).await?;
                record_type = event.record_type.clone();
            }
            let event_id = options.event_id.unwrap_or_else(|| ids.draw());
            scheduled.push(Scheduled { event_id, records: handlers.len(), duplicate: false });
            add_records(&mut records, event, event_id, &handlers, options);
        }
        self.on_first_event.0.call_once(&self.on_first_event.1);
        Ok((scheduled, records))
    }

    /// Inserts the dedup key, locks keys if the order is strict, and inserts the records. If the dedup key
    /// exists, writes nothing and returns false.
    async fn write(
        &self,
        writer: &mut dyn Writer,
        records: &[NewRecord],
        dedup_key: Option<DedupKey<'_>>,
    ) -> Result<bool, ScheduleError> {
        let is_strict = self.config.order == OrderLevel::Strict;
        if let Some(dedup_key) = dedup_key.filter(|_| !is_strict)
            && let Some(insert) = writer.insert_deduplicated(dedup_key, records)
        {
            return Ok(insert.await?);
        }
        if let Some(dedup_key) = dedup_key
            && !writer.insert_dedup_key(dedup_key).await?
        {
            return Ok(false);
        }
        if is_strict {
            let keys: BTreeSet<&str> = records.iter().map(|record| record.key.as_str()).collect();
            if keys.len() > STRICT_KEYS {
                return Err(ScheduleError::TooManyKeys { keys: keys.len() });
            }
            let keys: Vec<&str> = keys.into_iter().collect();
            writer.lock_keys(&keys).await?;
        }
        writer.insert(records).await?;
        Ok(true)
    }

    /// Cancels records that are not due yet. Returns their number.
    pub(crate) async fn cancel(
        &self,
        writer: &mut dyn Writer,
        key: &str,
        named: Named,
    ) -> Result<u64, ScheduleError> {
        check_key(key)?;
        if self.config.require_transaction && !writer.in_transaction().await? {
            return Err(ScheduleError::NoTransaction);
        }
        self.delete(writer, key, named).await
    }

    async fn delete(&self, writer: &mut dyn Writer, key: &str, named: Named) -> Result<u64, ScheduleError> {
        let cancel = Cancel { partition: Partition::of(key), key: key.to_owned(), named };
        Ok(with_names(self.named, writer.cancel(&cancel)).await?)
    }

    /// Applies the key of the options, and checks all that needs no database.
    fn checked(
        &self,
        mut events: Vec<RawEvent>,
        options: &ScheduleOptions,
    ) -> Result<Vec<RawEvent>, ScheduleError> {
        if let Some(key) = &options.key {
            events.iter_mut().for_each(|event| event.key.clone_from(key));
        }
        let bytes: usize = options.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        let limit = self.config.max_header_bytes;
        if bytes > limit {
            return Err(ScheduleError::HeadersTooLarge { bytes, limit });
        }
        if events.len() > 1 && options.event_id.is_some() {
            return Err(ScheduleError::SharedEventId { events: events.len() });
        }
        if let Some(event) = events.first().filter(|_| expires_before_due(options)) {
            self.on_early_deadline.call_once(|| {
                tracing::warn!(
                    target: "keylane",
                    record_type = ?event.record_type.as_str(),
                    "an event expires before it is due, so it fails without a call and may block its key: a deadline \
                     counts from scheduling, so add the delay to it (logged only once)"
                );
            });
        }
        options.dedup_key.as_deref().map_or(Ok(()), check_dedup_key)?;
        events.iter().try_for_each(|event| self.check_event(event))?;
        Ok(events)
    }

    fn check_event(&self, event: &RawEvent) -> Result<(), ScheduleError> {
        let RawEvent { record_type, key, content_type, payload } = event;
        check_key(key)?;
        if !is_valid_name(record_type) {
            return Err(ScheduleError::RecordType { record_type: record_type.to_string() });
        }
        let printable = |byte: u8| byte == b' ' || byte.is_ascii_graphic();
        if !(1..=NAME_LIMIT_BYTES).contains(&content_type.len()) || !content_type.bytes().all(printable) {
            return Err(ScheduleError::ContentType { content_type: content_type.to_string() });
        }
        let limit = self.config.max_payload_bytes;
        if payload.len() > limit {
            return Err(ScheduleError::PayloadTooLarge { bytes: payload.len(), limit });
        }
        Ok(())
    }

    /// The handlers of a type by the list in memory. If the list has none, reads the table.
    async fn handlers_of(&self, record_type: &str, caller: Caller) -> Result<Arc<[Name]>, ScheduleError> {
        let mut handlers = self.routes.of(record_type);
        if handlers.is_empty() {
            // The read does not use the connection of the user: a read before the insert would make SQLite
            // refuse the insert if another process wrote meanwhile, and MySQL would read the state at the
            // start of the transaction.
            self.routes.refresh_for(&*self.store, caller).await?;
            handlers = self.routes.of(record_type);
        }
        match handlers.is_empty() {
            true => Err(ScheduleError::NoHandler { record_type: record_type.to_owned() }),
            false => Ok(handlers),
        }
    }
}

fn check_key(key: &str) -> Result<(), ScheduleError> {
    match (key.len(), key.bytes().position(|byte| byte == 0)) {
        (0, _) => Err(ScheduleError::EmptyKey),
        (length, _) if length > KEY_LIMIT_BYTES => Err(ScheduleError::KeyTooLong { length }),
        (_, Some(position)) => Err(ScheduleError::NulInKey { position }),
        _ => Ok(()),
    }
}

/// Adds one record per handler. Most events have one handler, and the record takes the event's contents.
fn add_records(
    records: &mut Vec<NewRecord>,
    event: RawEvent,
    event_id: Uuid,
    handlers: &[Name],
    options: &ScheduleOptions,
) {
    let RawEvent { record_type, key, content_type, payload } = event;
    let Some((last, others)) = handlers.split_last() else { return };
    let (partition, headers) = (Partition::of(&key), options.headers.clone());
    let (due, deadline) = (options.due, options.deadline);
    let dedup_key = options.dedup_key.clone().filter(|_| due != Due::Now);
    let handler = last.clone();
    let record = NewRecord {
        event_id,
        partition,
        key,
        handler,
        record_type,
        content_type,
        payload,
        headers,
        due,
        deadline,
        dedup_key,
    };
    records.extend(others.iter().map(|handler| NewRecord { handler: handler.clone(), ..record.clone() }));
    records.push(record);
}

fn expires_before_due(options: &ScheduleOptions) -> bool {
    let Some(deadline) = options.deadline else { return false };
    let now = SystemTime::now();
    let delay = match options.due {
        Due::Now => Duration::ZERO,
        Due::After(delay) => delay,
        Due::At(time) | Due::Replacing { at: time, .. } => time.duration_since(now).unwrap_or_default(),
    };
    !delay.is_zero()
        && delay
            >= match deadline {
                Deadline::After(time) => time,
                Deadline::At(time) => time.duration_since(now).unwrap_or_default(),
            }
}

fn check_dedup_key(dedup_key: &str) -> Result<(), ScheduleError> {
    let length = dedup_key.len();
    match (1..=KEY_LIMIT_BYTES).contains(&length) && !dedup_key.contains('\0') {
        true => Ok(()),
        false => Err(ScheduleError::DedupKey { length }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_event_ids_of_a_call_differ_and_rise() {
        let ids = EventIds::new();
        let drawn: Vec<Uuid> = (0..10_000).map(|_| ids.draw()).collect();
        assert!(drawn.is_sorted_by(|before, after| before < after));
        assert!(drawn.iter().all(|id| id.get_version_num() == 7));
        assert_ne!(EventIds::new().draw(), drawn[0]);
    }
}
