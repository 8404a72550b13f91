//! `bench drain --outage`: what an outage of the handler's target costs, and how fast its backlog drains afterwards.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use keylane::{CircuitBreaker, Delivery, Handler, HandlerError, Observer, Registration, Signal};
use tokio::{sync::Notify, time::Instant};

use super::{Count, Drain, Engine, Event, Figure, Result, Subject, Tally};

/// The target of the first handler, which is down until it is told to recover.
#[derive(Default)]
struct Target {
    is_up: AtomicBool,
    refused: AtomicUsize,
    failed: AtomicUsize,
    delivers: AtomicBool,
    first_delivery: Notify,
}

struct Caller {
    target: Arc<Target>,
    count: Count,
    /// Without a breaker, only a handler that recognizes the outage gets its records through it.
    recognizes: bool,
}

impl Handler for Caller {
    type Event = Event;

    async fn handle(&self, event: Event, delivery: &Delivery) -> std::result::Result<(), HandlerError> {
        if !self.target.is_up.load(Relaxed) {
            self.target.refused.fetch_add(1, Relaxed);
            return Err(match self.recognizes {
                true => HandlerError::unavailable(Duration::from_secs(1)),
                false => HandlerError::new("connection refused"),
            });
        }
        if !self.target.delivers.load(Relaxed) && !self.target.delivers.swap(true, Relaxed) {
            self.target.first_delivery.notify_one();
        }
        Handler::handle(&self.count, event, delivery).await
    }
}

struct Failures(Arc<Target>);

impl Observer for Failures {
    fn on(&self, signal: &Signal) {
        if matches!(signal, Signal::RecordFailed { .. }) {
            self.0.failed.fetch_add(1, Relaxed);
        }
    }
}

/// The drain is timed from the first delivery: the time until a probe notices the recovery is a figure of its own.
pub(super) async fn measure<E: Engine>(
    drain: &Drain<'_, E>,
    subject: Subject,
    outage: Duration,
) -> Result<Vec<Figure>> {
    let records = drain.options.records_of(subject);
    let (tally, target) = (drain.fill(subject, records).await?, Arc::new(Target::default()));
    target.is_up.store(subject == Subject::Library, Relaxed);
    let builder = keylane::Outbox::builder(drain.remote.pool.clone()).observer(Failures(Arc::clone(&target)));
    let builder = builder.config(drain.options.tuning.applied_to(drain.stage.config.clone()));
    let outbox = builder.handlers(handlers(drain, subject, &tally, &target)).build().await?;
    let start = drain.meter.start().await?;
    let running = outbox.start().await?;
    let mut figures = Vec::new();
    if subject != Subject::Library {
        tokio::time::sleep(outage).await;
        let [.., log] = drain.meter.stop(start).await?.per_record(1 << 20);
        let count =
            |name, count: &AtomicUsize| Figure { name, unit: "", value: Some(count.load(Relaxed) as f64) };
        figures =
            vec![count("calls in the outage", &target.refused), count("failed records", &target.failed)];
        figures.push(Figure { name: "log in the outage", unit: "MiB", ..log });
        if target.failed.load(Relaxed) > 0 {
            return Err(format!("{subject}: {} records have failed", target.failed.load(Relaxed)).into());
        }
    }
    let recovered = Instant::now();
    target.is_up.store(true, Relaxed);
    target.first_delivery.notified().await;
    let (noticed, start) = (recovered.elapsed().as_secs_f64(), drain.meter.start().await?);
    tally.all_handled().await;
    let cost = drain.meter.stop(start).await?;
    running.shutdown().await;
    drain.check(subject, &tally).await?;
    if subject != Subject::Library {
        figures.push(Figure { name: "first delivery after", unit: "s", value: Some(noticed) });
    }
    Ok([cost.per_record(records).to_vec(), figures].concat())
}

/// Several handlers form a group, so that the others wait behind the first.
fn handlers<E: Engine>(
    drain: &Drain<'_, E>,
    subject: Subject,
    tally: &Arc<Tally>,
    target: &Arc<Target>,
) -> Vec<Registration> {
    let handlers = drain.names(subject).enumerate().map(|(number, name)| {
        let (count, recognizes) = (Count(Arc::clone(tally)), subject == Subject::BreakerOff);
        let handler = match number {
            0 => Registration::typed(name, Caller { target: Arc::clone(target), count, recognizes }),
            _ => Registration::typed(name, count),
        };
        let handler = if drain.options.handlers.get() > 1 { handler.group("outage") } else { handler };
        if subject == Subject::BreakerOn {
            handler.circuit_breaker(CircuitBreaker::default())
        } else {
            handler
        }
    });
    handlers.collect()
}
