//! `bench drain`: a backlog, from the start of a consumer to its last outcome written.

mod group;
mod observing;
mod outage;
mod references;
mod stopped;
mod subject;
mod workload;

use std::{iter, sync::Arc, time::Duration};

use futures::FutureExt;
use keylane::{Registration, Running};

use self::subject::{Form, Subject};
use super::{
    Result, engine,
    engine::Engine,
    handler::{Count, HANDLER},
    meter::{Figure, Meter},
    options::{self, Load},
    plot::Curve,
    report::Report,
    stage::Stage,
    tally::{self, Event, Tally},
    turns::{Measured, in_turn},
    watch::{rates, watched},
};

#[cfg(feature = "kafka")]
pub(super) use references::in_batches;
pub(super) use subject::Options;

/// Events per call of the batch handler: as many as the loop written by hand fetches.
const HANDLER_BATCH: usize = 500;
/// Calls per shared transaction.
const SHARED_CALLS: usize = 100;

/// Drains with each subject in turn, as many times as `--runs` says.
///
/// # Errors
/// If a statement fails, if a subject has not done all its work, or if several handlers are to be transactional.
pub(super) async fn run<E: Engine>(stage: &Stage<E>, options: &Options) -> Result<Report> {
    if options.handler_form.transactional() && options.handlers.get() > 1 {
        // All would update the row of a key. After a deadlock a call is repeated, and its records count twice.
        return Err("--handlers is for handlers that are not transactional: give 1, or another form".into());
    }
    let mut report = Report::new("drain", E::NAME);
    let (remote, _proxy) = stage.delayed(options.rtt)?;
    let bench = Drain { stage, remote, options, meter: Meter::open(&stage.pool).await? };
    let subjects = options.subjects::<E>();
    let references = subjects.iter().copied().filter(|subject| *subject != Subject::Library);
    let pairs: Vec<_> = match options.variants().is_empty() {
        false => references.map(|variant| (variant, Subject::Library)).collect(),
        true => references.map(|reference| (Subject::Library, reference)).collect(),
    };
    let bench = &bench;
    let measure = |subject| {
        let measured = async move {
            Ok::<Measured, _>(match (options.outage, options.stopped, subject) {
                (Some(outage), ..) => outage::measure(bench, subject, outage).await?.into(),
                (_, Some(keys), _) => stopped::measure(bench, subject, keys.get()).await?.into(),
                (.., Subject::With(workload)) => workload::measure(bench, workload).await?.into(),
                _ => bench.measure(subject).await?.into(),
            })
        };
        measured.boxed()
    };
    in_turn(stage, &options.show, &mut report, subjects, &pairs, measure).await?;
    describe(stage, options, &mut report);
    Ok(report)
}

/// The notes that a reader of the figures needs.
fn describe<E: Engine>(stage: &Stage<E>, options: &Options, report: &mut Report) {
    if let Some(keys) = options.stopped {
        return report.note(format!(
            "the waits of a healthy handler's events beside {keys} stopped keys, and beside none"
        ));
    }
    if let Some(outage) = options.outage {
        report.note(format!("the first handler fails for {outage:?}; rates count from the first delivery"));
    }
    let Load { keys, payload_bytes } = options.load;
    let records = options.records_of(Subject::Library);
    report.note(format!("{records} records of {payload_bytes} bytes, {keys} keys"));
    let config = options.tuning.applied_to(stage.config.clone()).delivery;
    let (batch, concurrency) = (config.batch_size, config.concurrency);
    report.note(format!(
        "library: batch up to {batch}, concurrency {concurrency}, handlers: {} {}",
        options.handlers, options.handler_form
    ));
    if let Some(rtt) = options.rtt {
        report.note(format!("delivered through a proxy that adds a round-trip time of {rtt:?}"));
    }
    for subject in options.subjects::<E>() {
        let fewer = options.records_of(subject);
        if fewer < records {
            report.note(format!("{subject}: {fewer} records only, because it is slow"));
        }
    }
}

struct Drain<'a, E: Engine> {
    stage: &'a Stage<E>,
    /// The stage as the subjects reach it.
    remote: Stage<E>,
    options: &'a Options,
    meter: Meter<E>,
}

impl<E: Engine> Drain<'_, E> {
    async fn measure(&self, subject: Subject) -> Result<([Figure; 4], Curve)> {
        let records = self.options.records_of(subject);
        let tally = self.fill(subject, records).await?;
        if self.transactional() {
            self.stage.fill_effects(self.options.load).await?;
        }
        let start = self.meter.start().await?;
        let (running, course) = watched(self.work(subject, &tally), &tally, &self.stage.bar).await?;
        let cost = self.meter.stop(start).await?;
        if let Some(running) = running {
            running.shutdown().await;
        }
        self.check(subject, &tally).await?;
        let curve = Curve { label: subject.to_string(), unit: "records/s", points: rates(&course) };
        Ok((cost.per_record(records), curve))
    }

    /// Fills the emptied table: each event is a record per handler.
    async fn fill(&self, subject: Subject, records: usize) -> Result<Arc<Tally>> {
        if !self.options.variants().is_empty() {
            // Routes and crash counts of the previous subject must not carry over.
            self.stage.set_up().await?;
        }
        let (handlers, load) = (self.options.handlers_of(subject), self.options.load);
        let unused = Arc::new(Tally::new(0, 0..=0));
        let others =
            self.names(subject).skip(1).map(|name| Registration::typed(name, Count(Arc::clone(&unused))));
        self.stage.fill_for(others, records / handlers, |number| Event::numbered(number, load)).await?;
        if subject == Subject::Grouped {
            group::interleave(self.stage).await?;
        }
        if subject == Subject::AfterCrashes {
            let mut conn = E::connect(&self.stage.pool).await?;
            E::execute(&mut conn, "UPDATE keylane_bench_partition SET crashes = 2").await?;
        }
        self.stage.tally(records).await
    }

    /// The names of the library's handlers.
    fn names(&self, subject: Subject) -> impl Iterator<Item = String> {
        let others = (1..self.options.handlers_of(subject)).map(|number| format!("{HANDLER}-{number}"));
        iter::once(HANDLER.to_owned()).chain(others)
    }

    fn transactional(&self) -> bool {
        self.options.handler_form.transactional()
    }

    /// Drains to the end. The library goes on until it is shut down.
    async fn work(&self, subject: Subject, tally: &Arc<Tally>) -> Result<Option<Running>> {
        let pool = &self.remote.pool;
        match subject {
            Subject::Loop if self.transactional() => references::in_transactions::<E>(pool, tally).await?,
            Subject::Loop => references::in_batches::<E>(pool, tally).await?,
            Subject::Best => references::overlapping::<E>(pool, tally).await?,
            Subject::Naive(connections) => {
                references::singly::<E>(pool, tally, connections, self.transactional()).await?
            }
            _ => return self.library(subject, tally).await.map(Some),
        }
        Ok(None)
    }

    async fn library(&self, subject: Subject, tally: &Arc<Tally>) -> Result<Running> {
        let registration = |name: String| {
            let count = Count(Arc::clone(tally));
            match self.options.handler_form {
                Form::Single => Registration::typed(name, count),
                Form::Batch => Registration::mixed_batch(name, HANDLER_BATCH, count),
                Form::Transactional => Registration::transactional::<E, _>(name, count),
                Form::SharedTransaction => {
                    Registration::transactional::<E, _>(name, count).shared_transaction(SHARED_CALLS)
                }
                Form::TransactionalBatch => {
                    Registration::transactional_mixed_batch::<E, _>(name, HANDLER_BATCH, count)
                }
            }
        };
        let config = self.options.tuning.applied_to(self.stage.config.clone());
        let handlers: Vec<Registration> = match subject {
            Subject::Grouped => group::members(tally),
            _ => self.names(subject).map(registration).collect(),
        };
        let running = self.remote.outbox(config, handlers, tally).await?.start().await?;
        tally.all_handled().await;
        match self.transactional() {
            false => tally.all_settled().await,
            // No signal tells when the transactions of the handlers have committed.
            true => {
                while self.stage.left().await? > 0 {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            }
        }
        Ok(running)
    }

    /// Each record handled once, its effect written once, and nothing left.
    async fn check(&self, subject: Subject, tally: &Tally) -> Result<()> {
        let blame = |problem: String| format!("{subject} has not done the work: {problem}");
        tally.check().map_err(|problem| blame(problem.to_string()))?;
        let left = self.stage.left().await?;
        if left > 0 {
            return Err(blame(format!("{left} records are left in the table")).into());
        }
        let effects = self.stage.effects().await?;
        if self.transactional() && effects != tally.records() as i64 {
            return Err(blame(format!("{effects} effects of {} records", tally.records())).into());
        }
        Ok(())
    }
}
