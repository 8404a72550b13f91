//! Parts for the unit tests of this subsystem.

use std::{sync::Arc, time::Duration};

use smallvec::SmallVec;

use super::{
    DeliveryConfig, Dispatcher, Setup,
    execute::ExecContext,
    fairness::shares::{FreeCalls, Shares},
    outcome::{LaneRun, Run},
    work::{Item, LaneId},
};
use crate::{
    database::Database,
    handler::{
        BoxFuture, Call, Context, Defaults, Entry, HandlerError, RecordTypes, Registration, Registry, States,
    },
    memory::{Memory, MemoryPool},
    model::{
        instance::{Generation, InstanceId},
        record::{Delivery, Due, NewRecord, Record},
    },
    partition::Partition,
    rules::fetch::horizon::Server,
    state::{context::InstanceContext, ownership::Ownership},
    store::{FenceRow, Store, StoreSettings, Tables},
    support::clock::Clock,
};

/// The generation of all owned partitions.
pub(super) const GENERATION: Generation = Generation(1);

/// A closure as a handler.
struct Act<F>(F);

impl<F: Fn(&Record) -> Result<(), HandlerError> + Send + Sync + 'static> Call for Act<F> {
    fn call<'a>(&'a self, context: Context<'a>) -> BoxFuture<'a, Result<(), HandlerError>> {
        Box::pin(async move { (self.0)(context.record()) })
    }
}

/// One handler, `h`, of every type.
pub(super) fn registry(
    act: impl Fn(&Record) -> Result<(), HandlerError> + Send + Sync + 'static,
) -> Arc<Registry> {
    registry_of(Registration::single("h", RecordTypes::all(), Act(act)))
}

/// The registry of one handler.
pub(super) fn registry_of(handler: Registration) -> Arc<Registry> {
    build(vec![handler])
}

/// A group of two handlers that do nothing.
pub(super) fn group(ids: [&str; 2]) -> Arc<Registry> {
    build(
        ids.map(|id| Registration::single(id, RecordTypes::all(), Act(|_: &Record| Ok(()))).group("g"))
            .into(),
    )
}

/// Of a record that exists.
pub(super) fn addressee(handler: &str) -> Option<crate::model::record::Addressee> {
    Some(crate::model::record::Addressee { handler: handler.into(), record_type: "t".into() })
}

fn build(handlers: Vec<Registration>) -> Arc<Registry> {
    let defaults = Defaults {
        retry: crate::RetryPolicy::default().max_retries(3),
        timeout: Duration::from_secs(1),
        stop_on_first_failure: true,
        on_failure: None,
        circuit_breaker: None,
        ordered: true,
        grouping: None,
    };
    Arc::new(Registry::build(handlers, States::default(), &defaults, "memory", &|_| None).unwrap())
}

/// The executor has places for any number of runs.
pub(super) const PLAIN: FreeCalls = FreeCalls { transactional: false, free: usize::MAX };
/// The same for runs of transactional handlers.
pub(super) const TRANSACTIONAL: FreeCalls = FreeCalls { transactional: true, free: usize::MAX };

/// The shares of an instance with one handler.
pub(super) fn shares() -> Shares {
    Shares::new([entry()].iter(), DeliveryConfig::default().memory())
}

/// The handler of a registry whose handler does nothing.
pub(super) fn entry() -> Arc<Entry> {
    Arc::clone(registry(|_| Ok(())).entry("h", "t").unwrap())
}

/// All partitions are owned, and the lease is valid.
pub(super) fn owning_all() -> Ownership {
    let ownership = Ownership::new(Clock::pausable());
    let all: Vec<_> = Partition::all().map(|partition| (partition, GENERATION)).collect();
    ownership.grant(&all);
    ownership.renew(ownership.clock().now(), Duration::from_secs(30));
    ownership
}

pub(super) fn record(id: i64, key: &str) -> Record {
    let delivery = Delivery {
        defect: None,
        destination: Default::default(),
        failing_since: Default::default(),
        id,
        event_id: uuid::Uuid::nil(),
        key: key.into(),
        tenant: None,
        handler: "h".into(),
        record_type: "t".into(),
        content_type: "application/json".into(),
        partition: Partition::of(key),
        generation: GENERATION,
        attempt: 1,
        headers: Default::default(),
        age: Duration::ZERO,
        expires_in: None,
    };
    Record { delivery, payload: Vec::new() }
}

pub(super) fn store(pool: &MemoryPool) -> Arc<dyn Store> {
    let settings = StoreSettings { call_timeout: Duration::from_secs(1), ..StoreSettings::default() };
    Memory::open(pool, settings).unwrap()
}

/// Schedules records of the key `a`.
pub(super) async fn schedule(pool: &MemoryPool, due: &[Due]) {
    let new = |due: &Due| {
        let Record { delivery, payload } = record(0, "a");
        NewRecord {
            event_id: delivery.event_id,
            partition: delivery.partition,
            key: delivery.key.to_string(),
            handler: delivery.handler,
            record_type: delivery.record_type,
            content_type: delivery.content_type,
            payload,
            headers: delivery.headers,
            due: *due,
            deadline: None,
            dedup_key: None,
        }
    };
    let mut tx = pool.begin().await.unwrap();
    let records: Vec<NewRecord> = due.iter().map(new).collect();
    Memory::insert(&mut tx, &Tables::default(), &records).await.unwrap();
    tx.commit().await.unwrap();
}

/// The fence row of an instance on the server in memory.
pub(super) fn fence() -> FenceRow {
    FenceRow::of_settler(InstanceId::generate(), Server::default())
}

/// A dispatcher that owns all partitions and is not started.
pub(super) fn dispatcher() -> Dispatcher {
    Dispatcher::new(Setup {
        store: store(&MemoryPool::new()),
        registry: registry(|_| Ok(())),
        config: DeliveryConfig::default(),
        context: instance(&owning_all()),
        wake: Default::default(),
        listen_state: Default::default(),
        observers: Default::default(),
        fence: fence(),
        longest_hold: Duration::from_secs(55),
        call_timeout: Duration::from_secs(5),
    })
}

/// Records 1 to `count` of the key `a`, with permits, as the lane of a run.
pub(super) fn lanes(ownership: &Ownership, count: i64) -> SmallVec<LaneRun, 1> {
    let items = (1..=count).map(|id| item(ownership, record(id, "a")));
    SmallVec::from([LaneRun::new(LaneId(0), items)])
}

/// A run of these records.
pub(super) fn run(ownership: &Ownership, count: i64) -> Run {
    Run::new(entry(), lanes(ownership, count))
}

/// A record with a permit.
/// A run with a record of key `a`, and one of `b`.
pub(super) fn beside_another_key(ownership: &Ownership) -> Run {
    let mut run = run(ownership, 1);
    run.lanes.push(LaneRun::new(LaneId(9), [item(ownership, record(2, "b"))]));
    run
}

pub(super) fn item(ownership: &Ownership, record: Record) -> Item {
    let permit = ownership.permit(record.delivery.partition).unwrap();
    Item {
        record: Arc::new(record),
        handler: 0,
        permit,
        stops_lane: false,
        tracking: Default::default(),
        expires: None,
        fetched_at: Duration::ZERO,
    }
}

/// A context without an observer.
pub(super) fn instance(ownership: &Ownership) -> InstanceContext {
    InstanceContext::of(ownership.clone(), ownership.clock())
}

pub(super) fn context(ownership: &Ownership) -> ExecContext {
    let limits = (&DeliveryConfig::default(), Duration::from_secs(55));
    let store = store(&MemoryPool::new());
    ExecContext::new(
        &registry(|_| Ok(())),
        (&store, Some(fence())),
        &Default::default(),
        &instance(ownership),
        limits,
    )
}

pub(super) fn lock_probe(store: &Arc<dyn Store>) -> super::lock_probe::LockProbe {
    super::lock_probe::LockProbe::new(store, &instance(&owning_all()), Duration::from_secs(5))
}
