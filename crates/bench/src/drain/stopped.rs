//! `bench drain --stopped`: how long the events of a healthy handler wait beside many stopped keys of another.

use std::{borrow::Cow, sync::Arc, time::Duration};

use keylane::{Delivery, Handler, HandlerError, OutboxEvent, Registration};
use serde::{Deserialize, Serialize};
use tokio::{sync::mpsc, time::Instant};

use super::{
    super::quantile::quantile, Count, Drain, Engine, Event, Figure, HANDLER, Result, Subject, Tally,
};

/// The measurement spans five polls with the default settings. The events of the warm-up meet nearly every partition.
const EVENTS: usize = 2_000;
const WARM_UP: usize = 1_000;
const INTERVAL: Duration = Duration::from_millis(5);

#[derive(Serialize, Deserialize)]
struct Ping {
    number: usize,
}

impl OutboxEvent for Ping {
    const RECORD_TYPE: &'static str = "bench.ping";

    fn key(&self) -> Cow<'_, str> {
        format!("ping-{}", self.number).into()
    }
}

struct Healthy(mpsc::UnboundedSender<(usize, Instant)>);

impl Handler for Healthy {
    type Event = Ping;

    async fn handle(&self, ping: Ping, _: &Delivery) -> std::result::Result<(), HandlerError> {
        self.0.send((ping.number, Instant::now())).map_err(HandlerError::new)
    }
}

/// The waits from the start of each event's transaction to its call.
pub(super) async fn measure<E: Engine>(
    drain: &Drain<'_, E>,
    subject: Subject,
    keys: usize,
) -> Result<Vec<Figure>> {
    stop_keys(drain, if subject == Subject::BesideStopped { keys } else { 0 }).await?;
    let ((called, mut calls), unused) = (mpsc::unbounded_channel(), Arc::new(Tally::new(0, 0..=0)));
    let handlers = [
        Registration::typed(HANDLER, Count(Arc::clone(&unused))),
        Registration::typed("healthy", Healthy(called)),
    ];
    let config = drain.options.tuning.applied_to(drain.stage.config.clone());
    let outbox = drain.remote.outbox(config, handlers, &unused).await?;
    let (running, started) = (outbox.start().await?, Instant::now());
    let warm_up = Vec::from_iter((EVENTS..EVENTS + WARM_UP).map(|number| Ping { number }));
    outbox.transaction(async |tx| outbox.schedule_all(tx, &warm_up).await).await?;
    for _ in 0..WARM_UP {
        calls.recv().await;
    }
    let (ready, mut began) = (started.elapsed(), Vec::new());
    let mut clock = tokio::time::interval(INTERVAL);
    for number in 0..EVENTS {
        clock.tick().await;
        began.push(Instant::now());
        outbox.transaction(async |tx| outbox.schedule(tx, &Ping { number }).await).await?;
    }
    let mut waits = Vec::new();
    for _ in 0..EVENTS {
        let (number, at) = calls.recv().await.ok_or("the workers have ended")?;
        waits.extend(began.get(number).map(|began| (at - *began).as_secs_f64() * 1e3));
    }
    running.shutdown().await;
    if unused.handled() > 0 {
        return Err(format!("{} records of stopped keys were delivered", unused.handled()).into());
    }
    waits.sort_unstable_by(f64::total_cmp);
    let wait = |(name, share)| Figure { name, unit: "ms", value: quantile(&waits, share) };
    let start = Figure { name: "start", unit: "s", value: Some(ready.as_secs_f64()) };
    Ok([("p50", 0.5), ("p95", 0.95), ("p99", 0.99)].map(wait).into_iter().chain([start]).collect())
}

/// Half of the keys are blocked by a failed record, and half wait for a retry in the distant future.
async fn stop_keys<E: Engine>(drain: &Drain<'_, E>, keys: usize) -> Result<()> {
    drain.stage.set_up().await?;
    if keys == 0 {
        return Ok(());
    }
    drain.stage.fill_with(keys, |key| Event::of_key(key, drain.options.load)).await?;
    let later = if E::ONE_WRITER { "4102444800000000" } else { "'2100-01-01'" };
    let statements = [
        "UPDATE keylane_bench_record SET status = 2, attempts = 1 WHERE id % 2 = 0".to_owned(),
        format!(
            "UPDATE keylane_bench_record SET status = 4, attempts = 1, next_attempt_at = {later} WHERE id % 2 = 1"
        ),
        "INSERT INTO keylane_bench_lane (partition_no, record_key, handler, reason, record_id) \
         SELECT partition_no, record_key, handler, CASE status WHEN 2 THEN 'blocked' ELSE 'retrying' END, id \
         FROM keylane_bench_record"
            .to_owned(),
    ];
    let mut conn = E::connect(&drain.stage.pool).await?;
    for statement in statements.into_iter().chain(E::REFRESH.iter().map(|refresh| (*refresh).to_owned())) {
        E::execute(&mut conn, statement).await?;
    }
    Ok(())
}
