//! `bench drain --workload`: the paths beside the plain drain.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use clap::ValueEnum;
use keylane::{
    Delivery, Handler, HandlerError, Mode, Outbox, Registration, RetryPolicy, Running, admin::Filter,
};

use super::{
    Count, Curve, Drain, Engine, Event, Figure, Result, Subject, Tally, observing::Observing, rates, watched,
};

const RETRY_DELAY: Duration = Duration::from_millis(1);
const ADD_HEADERS: &str =
    r#"UPDATE keylane_bench_record SET headers = '{"region":"eu-central","user":"u-4711"}'"#;
const MAKE_DUE: &str = "UPDATE keylane_bench_record SET status = 4, next_attempt_at = created_at";

/// What distinguishes a drain from the plain one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// One call in a hundred fails once. Retries wait 1 ms.
    FewFail,
    /// The same with three handlers of each event, which share its key's order.
    FewFailInGroup,
    /// Every call fails once.
    AllFail,
    /// The records were delayed, and are all due.
    Delayed,
    /// Claimed mode.
    Claimed,
    /// With a `tracing` subscriber at INFO, a metrics recorder and two headers.
    Observed,
    /// Every key is blocked by a failed record. The time includes `retry_all`.
    Repaired,
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_possible_value().map_or(Ok(()), |value| f.write_str(value.get_name()))
    }
}

struct Failing {
    workload: Workload,
    is_fixed: Arc<AtomicBool>,
    count: Count,
}

impl Handler for Failing {
    type Event = Event;

    async fn handle(&self, event: Event, delivery: &Delivery) -> std::result::Result<(), HandlerError> {
        let fails = match self.workload {
            Workload::FewFail | Workload::FewFailInGroup => {
                delivery.attempt == 1 && is_one_in_a_hundred(delivery)
            }
            Workload::AllFail => delivery.attempt == 1,
            Workload::Repaired if !self.is_fixed.load(Relaxed) => {
                return Err(HandlerError::permanent("refused"));
            }
            _ => false,
        };
        if fails {
            Err(HandlerError::new("busy"))
        } else {
            Handler::handle(&self.count, event, delivery).await
        }
    }
}

/// The end of an event id is random, so failures fall on any key. The record's id tells the copies of an event apart.
fn is_one_in_a_hundred(delivery: &Delivery) -> bool {
    (delivery.event_id.as_u128() as u32).wrapping_add(delivery.id as u32).is_multiple_of(100)
}

pub(super) async fn measure<E: Engine>(
    drain: &Drain<'_, E>,
    workload: Workload,
) -> Result<([Figure; 4], Curve)> {
    let subject = Subject::With(workload);
    let records = drain.options.records_of(subject);
    let (tally, is_fixed) = (drain.fill(subject, records).await?, Arc::default());
    match workload {
        Workload::Delayed => drain.stage.rewrite(MAKE_DUE).await?,
        Workload::Observed => drain.stage.rewrite(ADD_HEADERS).await?,
        _ => {}
    }
    let _observing = (workload == Workload::Observed).then(Observing::start).transpose()?;
    let mut config = drain.options.tuning.applied_to(drain.stage.config.clone());
    if workload == Workload::Claimed {
        config.mode = Mode::Claimed;
    }
    let handlers = drain.names(subject).map(|name| {
        let handler = Failing { workload, is_fixed: Arc::clone(&is_fixed), count: Count(Arc::clone(&tally)) };
        Registration::typed(name, handler).retry(RetryPolicy::fixed(RETRY_DELAY))
    });
    let outbox = Outbox::builder(drain.remote.pool.clone()).config(config).handlers(handlers).build().await?;
    let blocked = if workload == Workload::Repaired { Some(block_all(drain, &outbox).await?) } else { None };
    is_fixed.store(true, Relaxed);
    let start = drain.meter.start().await?;
    let ((), course) = watched(deliver(&outbox, blocked, &tally), &tally, &drain.stage.bar).await?;
    let cost = drain.meter.stop(start).await?;
    drain.check(subject, &tally).await?;
    let curve = Curve { label: subject.to_string(), unit: "records/s", points: rates(&course) };
    Ok((cost.per_record(records), curve))
}

/// Returns when each record has failed or is held.
async fn block_all<E: Engine>(drain: &Drain<'_, E>, outbox: &Outbox<E>) -> Result<Running> {
    const PENDING: &str = "SELECT COUNT(*) FROM keylane_bench_record WHERE status = 0";
    let (running, mut conn) = (outbox.start().await?, E::connect(&drain.stage.pool).await?);
    while E::number(&mut conn, PENDING).await? > 0 {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    drain.stage.refresh().await?;
    Ok(running)
}

async fn deliver<E: Engine>(outbox: &Outbox<E>, blocked: Option<Running>, tally: &Tally) -> Result<()> {
    let mut after = blocked.is_some().then_some(0);
    while let Some(from) = after {
        after = outbox.admin().retry_all(&Filter::all(), from).await?.next;
    }
    let running = match blocked {
        Some(running) => running,
        None => outbox.start().await?,
    };
    tally.all_handled().await;
    // Signals count holds and failures as settled, so only the shutdown tells that the last outcome is written.
    running.shutdown().await;
    Ok(())
}
