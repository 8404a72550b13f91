//! The user's code: its calls take time, fail, panic and hang as the fates of the records say, and are
//! written to the history.

use std::{marker::PhantomData, panic::resume_unwind, sync::Arc, time::Duration};

use fastrand::Rng;
use keylane::{
    BatchHandler, BatchResults, Delivery, FallbackHandler, Handler, HandlerError, OutboxEvent, Record,
    RecordTypes, Registration, TransactionalHandler,
    handler::{Failure, TransactionalBatchHandler},
};
use keylane_checker::{CallKind, End, What};

use crate::{
    backend::{Backend, push_within},
    call::{SharedTimeout, UnderWay},
    fate::{Fate, fate},
    features::RENAMED,
    lines::judge_turn,
    node::{Process, Start},
    outage::destination_of,
    plan::{Form, Habits, HandlerPlan, Plan},
    readers,
    stray::Misuse,
    timing::{SharedLimit, judge_rate},
    told::{Misreading, Moved, MovedAgain, reading},
};

/// The handlers of a process.
pub(crate) fn of<DB: Backend>(
    process: &Arc<Process>,
    plan: &Plan,
    start: Start,
    pool: &DB::Pool,
) -> Vec<Registration> {
    let all = plan.handlers.iter().filter(|handler| start.has(handler));
    let all = all.flat_map(|handler| {
        let handler = &in_build(handler, plan, start);
        let mut both = match plan.habits.versions && start.is_latest() {
            true => registrations(handler, act::<MovedAgain, DB>((process, pool), plan, handler)),
            false => registrations(handler, act::<Moved, DB>((process, pool), plan, handler)),
        };
        let one = grouped(both.remove(0), handler, plan).suspendable(!plan.features.cancels);
        both.insert(0, one.aliases(handler.id.strip_suffix(RENAMED)));
        both
    });
    all.collect()
}

/// Members of the default group make no choice, and neither does a handler that is alone.
fn grouped(one: Registration, handler: &HandlerPlan, plan: &Plan) -> Registration {
    match handler.group {
        Some(_) if plan.features.default_group => one,
        Some(group) => one.group(group),
        None if plan.handlers.len() == 1 => one,
        None => one.independent(),
    }
}

/// A handler as the build of a process declares it.
fn in_build(handler: &HandlerPlan, plan: &Plan, start: Start) -> HandlerPlan {
    let mut declared = handler.clone();
    if plan.features.adopts && !start.is_latest() {
        declared.group = None;
    }
    if plan.features.renames && start.is_latest() && handler.id == plan.handlers[0].id {
        declared.id += RENAMED;
    }
    declared
}

fn act<E, DB: Backend>(
    (process, pool): (&Arc<Process>, &DB::Pool),
    plan: &Plan,
    handler: &HandlerPlan,
) -> impl Fn(CallKind) -> Act<E, DB> {
    |kind| Act {
        in_transactions: handler.form.is_transactional(),
        process: Arc::clone(process),
        pool: pool.clone(),
        kind,
        timeout: plan.config.delivery.handler_timeout,
        shared_timeout: handler.shared_transaction.map(|_| SharedTimeout::default()),
        stops: handler.stop_on_first_failure,
        // A call cannot tell the history which other records fail with its transaction.
        habits: Habits { strays: plan.habits.strays && handler.shared_transaction.is_none(), ..plan.habits },
        fails_undecodable: plan.fails_undecodable(),
        shares_claims_with_unread: plan.is_claimed()
            && plan.habits.versions
            && matches!(handler.form, Form::Batch(_) | Form::MixedBatch(_)),
        account_rate: handler.account_rate.filter(|_| kind != CallKind::Fallback),
        event: PhantomData,
    }
}

fn registrations<E: OutboxEvent, DB: Backend>(
    plan: &HandlerPlan,
    act: impl Fn(CallKind) -> Act<E, DB>,
) -> Vec<Registration> {
    let id = plan.id.as_str();
    let single = act(CallKind::Single);
    if single.habits.unreadable || single.fails_undecodable || single.shares_claims_with_unread {
        return completed(plan, readers::registrations(plan, RecordTypes::event::<E>(), act));
    }
    let one = match plan.form {
        Form::Single => Registration::typed(id, act(CallKind::Single)),
        Form::Batch(size) => Registration::batch(id, size, act(CallKind::Batch)),
        Form::MixedBatch(size) => Registration::mixed_batch(id, size, act(CallKind::Batch)),
        Form::Transactional => Registration::transactional::<DB, _>(id, act(CallKind::Transactional)),
        Form::TransactionalBatch(size) => {
            Registration::transactional_batch::<DB, _>(id, size, act(CallKind::TransactionalBatch))
        }
        Form::TransactionalMixedBatch(size) => {
            Registration::transactional_mixed_batch::<DB, _>(id, size, act(CallKind::TransactionalBatch))
        }
    };
    let fallback = Registration::fallback(id, act(CallKind::Fallback));
    completed(plan, (one, fallback))
}

/// The handler with its options, and its fallback if it has one.
fn completed(plan: &HandlerPlan, (one, fallback): (Registration, Registration)) -> Vec<Registration> {
    let one = one.stop_on_first_failure(plan.stop_on_first_failure).on_failure(plan.on_failure);
    let one = match plan.concurrency {
        Some(calls) => one.concurrency(calls),
        None => one,
    };
    let one = plan.shared_transaction.into_iter().fold(one, Registration::shared_transaction);
    let one = plan.rate.into_iter().fold(one, Registration::rate);
    let one = plan.shared_rate.into_iter().fold(one, |one, limit| one.shared_rate("target", limit.rate()));
    let one = plan.breaker.clone().into_iter().fold(one, Registration::circuit_breaker);
    let one = match &plan.retry {
        Some(policy) => one.retry(policy.clone()),
        None => one,
    };
    [one].into_iter().chain(plan.fallback.then_some(fallback)).collect()
}

/// One handler.
pub(crate) struct Act<E, DB: Backend> {
    /// Whether the handler is transactional.
    in_transactions: bool,
    process: Arc<Process>,
    /// The pool for the handler's own transactions.
    pool: DB::Pool,
    kind: CallKind,
    timeout: Duration,
    shared_timeout: Option<SharedTimeout>,
    /// Whether the handler must stop at the first failure of a lane.
    stops: bool,
    habits: Habits,
    /// Whether a payload that this build cannot read fails at once.
    fails_undecodable: bool,
    /// Whether a call may end with the claim of a record that it cannot read. A typed handler could not name that record.
    shares_claims_with_unread: bool,
    account_rate: Option<SharedLimit>,
    event: PhantomData<fn() -> E>,
}

impl<E, DB: Backend> Act<E, DB> {
    /// Reads payloads, which may panic. Then it is a call whose handler panics.
    pub(crate) fn read<T>(&self, deliveries: &[&Delivery], read: impl FnOnce() -> T) -> T {
        let fate = deliveries.first().and_then(|delivery| self.reading(delivery));
        reading(fate, read).unwrap_or_else(|panic| {
            let what = fate.map_or("another panic", Misreading::name);
            self.process.note(What::Saw { what: what.to_owned() });
            let mut call = self.begin(deliveries);
            call.whole(End::Panicked);
            call.end();
            resume_unwind(panic)
        })
    }

    /// Takes note of records that this build cannot read, if they fail because of that. Then it is a call whose
    /// handler fails for good.
    pub(crate) fn cannot_read(&self, deliveries: &[&Delivery]) {
        if self.fails_undecodable {
            self.saw_failing_payload();
            let mut call = self.begin(deliveries);
            call.whole(End::Permanent);
            call.end();
        }
    }

    fn saw_failing_payload(&self) {
        self.process.note(What::Saw { what: "undecodable and failed".to_owned() });
    }

    /// How the payload of a record is misread in this attempt, if it is.
    fn reading(&self, delivery: &Delivery) -> Option<Misreading> {
        if !self.habits.unreadable {
            return None;
        }
        let (world, kind) = (&self.process.world, self.kind);
        let (event, _) = world.identify(delivery.id, delivery.event_id, &delivery.handler);
        let seed = format!("{event} {} reads {} {kind:?}", delivery.handler, delivery.attempt);
        Misreading::draw(&mut Rng::with_seed(world.seed_of(&seed))).filter(|_| !world.is_settling())
    }
}

impl<E, DB: Backend> Act<E, DB> {
    fn begin(&self, deliveries: &[&Delivery]) -> UnderWay<'_> {
        UnderWay::begin(&self.process, self.kind, (self.in_transactions, self.timeout), deliveries)
    }

    fn admit(&self, delivery: &Delivery) -> Result<(), HandlerError> {
        if !self.process.world.names_destinations() || self.kind == CallKind::Fallback {
            return Ok(());
        }
        let refused =
            |_: &HandlerError| self.process.note(What::Saw { what: "destination refused".to_owned() });
        delivery.sends_to(destination_of(&delivery.key)).inspect_err(refused)
    }

    async fn take_turn(&self, delivery: &Delivery) -> Result<(), HandlerError> {
        let Some(limit) = self.account_rate else { return self.admit(delivery) };
        let account = destination_of(&delivery.key);
        let refused =
            |_: &HandlerError| self.process.note(What::Saw { what: "account throttled".to_owned() });
        let turn = delivery.sends_at(account, limit.rate_at(self.process.world.time.now())).await;
        judge_turn(&self.process, account, delivery, turn.is_ok());
        turn.inspect_err(refused)?;
        judge_rate(&self.process.world, &delivery.handler, Some(account));
        Ok(())
    }

    fn fate(&self, under_way: &UnderWay<'_>, delivery: &Delivery) -> Fate {
        let world = &self.process.world;
        let (event, handler) = world.identify(delivery.id, delivery.event_id, &delivery.handler);
        let (call, repaired) = world.called(event, handler);
        let seed = world.seed_of(&format!("{event} {handler}"));
        if world.has_joins() {
            let may_fail = crate::joins::has_failures(world.seed) && call == 1;
            return crate::joins::fate(seed, handler, world.is_settling(), may_fail);
        }
        if let Some(incident) = world.incident() {
            // A backlog would take minutes more to drain.
            let is_over = incident.backlog_prefix().is_some() && world.is_settling();
            let is_sound = repaired || self.kind == CallKind::Fallback || is_over;
            return incident.fate(seed, delivery, is_sound, self.process.has_sick_handlers());
        }
        let repaired = repaired || self.kind == CallKind::Fallback && !seed.is_multiple_of(4);
        let fate = fate(seed, call, repaired, self.timeout, self.habits.strays, world.is_resting());
        let may_be_slow = self.kind == CallKind::Single || world.has_stall() && seed.is_multiple_of(3);
        let is_slow = may_be_slow && world.is_slow();
        let fate = if is_slow { Fate { takes: self.timeout * 3 / 4, ..fate } } else { fate };
        if self.kind != CallKind::Fallback && self.process.has_sick_handlers() {
            return Fate { end: if fate.end == End::TimedOut { End::TimedOut } else { End::Failed }, ..fate };
        }
        let Some((outage, serves)) =
            world.outage_of(handler, &delivery.key).filter(|_| self.kind != CallKind::Fallback)
        else {
            return fate;
        };
        if world.seed_of(&format!("{seed} is served in call {call}")) % 100 < serves {
            return fate;
        }
        // What a partial outage costs is a matter of chance, so its failures are judged like any others.
        self.process.note(match serves {
            0 => What::MetOutage { call: under_way.call, id: delivery.id, outage: outage as u64 },
            _ => What::Saw { what: "partial outage".to_owned() },
        });
        // Some calls hang instead of being refused, and may end after the outage.
        Fate { end: if fate.end == End::TimedOut { End::TimedOut } else { End::Failed }, ..fate }
    }

    /// Works on all records of a call, one after another. The `rest` of its batch begins with a record that this build cannot
    /// read. If such records fail, that record is the last one of the call.
    pub(crate) async fn work(&self, deliveries: &[&Delivery], rest: &[&Record]) -> BatchResults {
        let unread = rest.first().map(|record| &record.delivery).filter(|_| self.fails_undecodable);
        let called: Vec<&Delivery> = deliveries.iter().copied().chain(unread).collect();
        if called.is_empty() {
            return Vec::new();
        }
        let mut call = self.begin(&called);
        let ids = Vec::from_iter(rest.iter().skip(unread.iter().len()).map(|record| record.delivery.id));
        if !ids.is_empty() {
            self.process.note(What::Withheld { call: call.call, ids });
        }
        let mut failed: Vec<&str> = Vec::new();
        let mut results = Vec::new();
        for delivery in deliveries {
            if self.stops && failed.contains(&delivery.key.as_str()) {
                call.ends.push(End::Dropped);
                results.push(Err(HandlerError::new("one before it has failed")));
                continue;
            }
            let result = match self.take_turn(delivery).await {
                Ok(()) => call.one(self.fate(&call, delivery)).await,
                Err(refusal) => {
                    call.ends.push(End::Unavailable);
                    Err(refusal)
                }
            };
            if result.is_err() {
                failed.push(&delivery.key);
            }
            results.push(result);
        }
        if let Some(unread) = unread {
            self.saw_failing_payload();
            let held_back = self.stops && failed.contains(&unread.key.as_str());
            call.ends.push(if held_back { End::Dropped } else { End::Permanent });
        }
        call.end();
        results
    }

    /// Works on all records, or on none.
    async fn work_whole(
        &self,
        deliveries: &[&Delivery],
        conn: &mut DB::Connection,
    ) -> Result<(), HandlerError> {
        let mut call = self.begin(deliveries);
        self.shared_timeout.iter().for_each(|timeout| timeout.apply_to(&mut call));
        let (mut effects, mut strayed) = (Vec::new(), false);
        for delivery in deliveries {
            let (event, handler) =
                self.process.world.identify(delivery.id, delivery.event_id, &delivery.handler);
            let effect = format!("{event} {handler}");
            let pushed = match self.habits.savepoints {
                true => push_within::<DB>(conn, &self.process, &effect, delivery.attempt).await,
                false => DB::push_effect(conn, &self.process, &effect).await,
            };
            if let Err(error) = pushed {
                call.whole(End::Failed);
                call.end();
                self.process.met_trouble();
                return Err(error);
            }
            effects.push((event, handler.to_owned()));
            if let Err(refusal) = self.admit(delivery) {
                call.whole(End::Unavailable);
                call.end();
                return Err(refusal);
            }
            let fate = self.fate(&call, delivery);
            let mut result = call.one(fate).await;
            if let (Ok(()), Some(stray)) = (&result, fate.stray) {
                strayed = true;
                let (effects, ended) = (std::mem::take(&mut effects), &mut call.has_ended_transaction);
                let misuse = Misuse { stray, process: &self.process, effects, has_ended_transaction: ended };
                result = DB::stray(conn, &self.pool, misuse).await;
            }
            if let Err(error) = result {
                // The transaction fails as a whole, with all its records.
                let end = call.ends.pop().filter(|end| *end != End::Ok).unwrap_or(End::Failed);
                call.whole(end);
                call.end();
                return Err(error);
            }
        }
        if strayed {
            // The handler does not know of the misuse, but the library finds it if the database answers.
            call.whole(End::Refused);
        }
        self.shared_timeout.iter().for_each(|timeout| timeout.pass_on(&call));
        call.end();
        Ok(())
    }
}

impl<E: OutboxEvent, DB: Backend> Handler for Act<E, DB> {
    type Event = E;

    async fn handle(&self, _: E, delivery: &Delivery) -> Result<(), HandlerError> {
        self.work(&[delivery], &[]).await.pop().unwrap_or(Ok(()))
    }
}

impl<E: OutboxEvent, DB: Backend> BatchHandler for Act<E, DB> {
    type Event = E;

    async fn handle(&self, _: Vec<E>, deliveries: &[&Delivery]) -> BatchResults {
        self.work(deliveries, &[]).await
    }
}

impl<E: OutboxEvent, DB: Backend> TransactionalHandler<DB> for Act<E, DB> {
    type Event = E;

    async fn handle(&self, _: E, conn: &mut DB::Connection, delivery: &Delivery) -> Result<(), HandlerError> {
        self.work_whole(&[delivery], conn).await
    }
}

impl<E: OutboxEvent, DB: Backend> TransactionalBatchHandler<DB> for Act<E, DB> {
    type Event = E;

    async fn handle(
        &self,
        _: Vec<E>,
        conn: &mut DB::Connection,
        deliveries: &[&Delivery],
    ) -> Result<(), HandlerError> {
        self.work_whole(deliveries, conn).await
    }
}

impl<E: OutboxEvent, DB: Backend> FallbackHandler for Act<E, DB> {
    type Event = E;

    async fn handle(&self, _: E, failure: &Failure) -> Result<(), HandlerError> {
        self.work(&[&failure.delivery], &[]).await.pop().unwrap_or(Ok(()))
    }
}
