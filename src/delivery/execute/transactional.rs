//! Transactional runs: all records of a run in one transaction, fewer after a failure.

use std::{collections::BTreeSet, pin::pin, sync::Arc, time::Duration};

use super::{
    active_run::ActiveRun,
    attempt::{decide, end_expired},
    context::ExecContext,
    gate::stop_if_open,
    slot::Transacted,
};
use crate::{
    delivery::{lock_probe::PROBE_INTERVAL, outcome::Outcome, signals::failed},
    handler::{Entry, HandlerError},
    model::record::{Change, Delay, OnFailure, Record, RecordId, Wait},
    state::{ownership::Ticket, wake::owner::FollowUps},
    store::{ENDED, TransactionalRun, Work, WriteSet},
    telemetry::{Signal, meter::Attempt},
};

/// A record of a part. A part is the records that one transaction tries together.
#[derive(Clone)]
struct PartRecord {
    /// The index of its lane in the run.
    lane: usize,
    record: Arc<Record>,
    /// Whether the record was tried before, so that its lane may have a stop. An uncounted attempt leaves no
    /// failure.
    stops_lane: bool,
    /// Its deadline, on the clock.
    expires: Option<Duration>,
}

impl PartRecord {
    fn has_expired(&self, context: &ExecContext) -> bool {
        self.expires.is_some_and(|expires| expires <= context.clock.now())
    }
}

/// Runs the records in as few transactions as possible. A failure rolls back the whole transaction. Then each
/// half is tried by itself, down to the record that fails.
pub(super) async fn run_in_transactions(
    active: &mut ActiveRun<'_>,
    entry: &Entry,
    call: &Arc<dyn TransactionalRun>,
    context: &ExecContext,
) {
    let mut parts = parts(active);
    let mut locked = known_locks(active, &parts).await;
    while let Some(mut part) = parts.pop() {
        if !active.may_start() {
            return (0..active.lanes()).for_each(|lane| active.stop(lane));
        }
        part.retain(|item| {
            !stop_if_open(active, entry, item.lane, context) && active.next(item.lane).is_some()
        });
        if let Some(at) = part.iter().position(|item| locked.contains(&item.record.delivery.id)) {
            // The earlier records of its lane run first.
            if part[..at].iter().any(|item| item.lane == part[at].lane) {
                parts.push(part.split_off(at));
            } else {
                wait_for_lock(active, &part[at]);
                parts.push(part);
                continue;
            }
        }
        if let Some(expired) = part.iter().position(|item| item.has_expired(context)) {
            // The record ends at its place in the lane: behind the earlier records, before the later ones.
            let rest = part.split_off(expired + usize::from(expired == 0));
            parts.push(rest);
            if expired == 0 {
                end_expired(active, entry, part[0].lane, context).await;
                active.stop(part[0].lane);
                continue;
            }
        }
        match run_part(active, entry, call, &part, context).await {
            None => {}
            Some(Rerun::InHalves) => {
                let second = part.split_off(part.len() / 2);
                parts.extend([second, part]);
            }
            Some(Rerun::Without(records)) => {
                parts.push(part);
                locked.extend(records);
                locked.extend(known_locks(active, &parts).await);
            }
        }
    }
}

/// How a part that was rolled back is tried again.
enum Rerun {
    InHalves,
    /// Without these locked records.
    Without(BTreeSet<RecordId>),
}

/// The locked records of the run, if any lock is known. A completion would wait for each of them until its timeout.
async fn known_locks(active: &mut ActiveRun<'_>, parts: &[Vec<PartRecord>]) -> BTreeSet<RecordId> {
    let Some(slot) = active.lend_slot() else { return BTreeSet::new() };
    let mut locked = BTreeSet::new();
    if slot.locks().expects_locks() {
        let all = parts.concat();
        let set = WriteSet::of_completions(all.iter().map(|item| item.record.delivery.id), &stopping(&all));
        locked = slot.locks().find(&set).await;
    }
    if slot.locks().lanes_block_completions() {
        locked.extend(parts.iter().flat_map(|part| stopping(part)));
    }
    active.take_slot_back(slot);
    locked
}

/// Puts a locked record off, at the cost of no attempt. That write meets the lock too, and so waits for its end.
fn wait_for_lock(active: &mut ActiveRun<'_>, item: &PartRecord) {
    // If the lock is on a record that is held behind this one, the write succeeds at once.
    let delay = if item.stops_lane { PROBE_INTERVAL } else { Duration::ZERO };
    let delay = Delay::of(Wait::Locked, delay).unless_failed(!item.record.is_first_attempt());
    active.end(item.lane, Outcome::of(Change::Delay { delay, stop: true }));
}

/// The parts of the run, the first one last. A record that has failed before is likely to
/// fail again: it is tried by itself, so that its failure rolls back nothing else.
fn parts(active: &ActiveRun<'_>) -> Vec<Vec<PartRecord>> {
    let mut records = Vec::new();
    for lane in 0..active.lanes() {
        records.extend(active.rest(lane).map(|item| PartRecord {
            lane,
            record: Arc::clone(&item.record),
            stops_lane: item.stops_lane
                || item.record.failures() > 0
                || item.record.delivery.failing_since.is_failing(),
            expires: item.expires,
        }));
    }
    let parts = records.chunk_by(|one, next| !one.stops_lane && !next.stops_lane);
    let mut parts: Vec<Vec<PartRecord>> = parts.map(<[PartRecord]>::to_vec).collect();
    parts.reverse();
    parts
}

/// The records that may have stopped their lanes.
fn stopping(part: &[PartRecord]) -> Vec<RecordId> {
    part.iter().filter(|item| item.stops_lane).map(|item| item.record.delivery.id).collect()
}

/// The tickets on which a part depends. A handover waits for the whole run, whereas each claim ends alone.
fn tickets(active: &ActiveRun<'_>, part: &[PartRecord], context: &ExecContext) -> Vec<Ticket> {
    let rest = |lane| active.rest(lane).map(|item| item.permit.ticket());
    if context.is_claimed {
        let lanes = part.chunk_by(|one, next| one.lane == next.lane);
        lanes.flat_map(|of_lane| rest(of_lane[0].lane).take(of_lane.len())).collect()
    } else {
        (0..active.lanes()).flat_map(rest).collect()
    }
}

/// The last check before the call, which may have waited for a connection.
fn may_start(entry: &Entry, part: &[PartRecord], tickets: &[Ticket], context: &ExecContext) -> bool {
    !context.instance.pauses().is_paused(&entry.id)
        && tickets.iter().all(Ticket::may_start)
        && !part.iter().any(|item| item.has_expired(context))
}

/// Tries some records in one transaction.
async fn run_part(
    active: &mut ActiveRun<'_>,
    entry: &Entry,
    call: &Arc<dyn TransactionalRun>,
    part: &[PartRecord],
    context: &ExecContext,
) -> Option<Rerun> {
    let (_, rest) = part.split_first()?;
    let started = context.clock.now();
    let Some(mut slot) = active.lend_slot() else {
        part.iter().for_each(|item| active.stop(item.lane));
        return None;
    };
    for of_lane in part.chunk_by(|one, next| one.lane == next.lane) {
        active.begin(of_lane[0].lane, of_lane.len(), started);
    }
    let tickets = tickets(active, part, context);
    let work = Work {
        records: &Vec::from_iter(part.iter().map(|item| &*item.record)),
        stopping: &stopping(part),
        states: &context.states,
        timeout: entry.timeout,
        may_start: &|| may_start(entry, part, &tickets, context),
        may_continue: &|| {
            tickets.first().is_some_and(Ticket::lease_holds) && !tickets.iter().any(Ticket::is_discarded)
        },
    };
    let rate = entry.enforced_shared_rate().map(|rate| (&context.reservations, rate));
    let (transacted, follow_ups) = active
        .wait(FollowUps::of(context.while_claimed(work.records, pin!(slot.run(&**call, &work, rate)))))
        .await;
    let Some(transacted) = transacted else {
        part.iter().for_each(|item| active.end(item.lane, Outcome::Lost));
        return None;
    };
    if matches!(transacted, Transacted::Committed) {
        follow_ups.wake();
    }
    let transacted = match transacted {
        Transacted::Ended if rest.is_empty() => Transacted::Failed(HandlerError::permanent(ENDED)),
        transacted => transacted,
    };
    let claimed = slot.is_of_claims();
    active.take_slot_back(slot);
    context.transacted(entry, &transacted, started);
    if matches!(transacted, Transacted::Committed | Transacted::Failed(_) | Transacted::Ended) {
        context.called(entry, started);
    }
    end_part(active, entry, part, transacted, claimed, context).await
}

/// Gives the records of a part the outcomes that follow from their transaction.
async fn end_part(
    active: &mut ActiveRun<'_>,
    entry: &Entry,
    part: &[PartRecord],
    transacted: Transacted,
    claimed: bool,
    context: &ExecContext,
) -> Option<Rerun> {
    let (first, rest) = part.split_first()?;
    let stop = |active: &mut ActiveRun<'_>| part.iter().for_each(|item| active.stop(item.lane));
    match transacted {
        Transacted::Locked(records) => {
            part.iter().for_each(|item| active.take_back(item.lane));
            return Some(Rerun::Without(records));
        }
        Transacted::Committed => {
            part.iter().for_each(|item| end(active, entry, item, Outcome::Written, context))
        }
        Transacted::Ended => fail_all(active, entry, part, context),
        Transacted::Untried => stop(active),
        Transacted::Aborted(error) => {
            stop(active);
            active.end(first.lane, Outcome::Aborted(Box::new(error)));
            // The others are fetched again behind the first. Claimed records have no order, and would only come
            // again once their leases have ended: they are tried without the first.
            if !claimed {
                rest.iter().for_each(|item| active.end(item.lane, Outcome::Lost));
            }
        }
        Transacted::Unknown(error) => {
            context.observers.emit(error.signal());
            part.iter().for_each(|item| active.end(item.lane, Outcome::Lost));
        }
        Transacted::Lost | Transacted::Failed(_) | Transacted::Conflict(_) if !rest.is_empty() => {
            part.iter().for_each(|item| active.take_back(item.lane));
            return Some(Rerun::InHalves);
        }
        Transacted::Lost => {
            if claimed {
                context.observers.emit(Signal::ClaimsOutlived { records: 1 });
            }
            active.end(first.lane, Outcome::Lost);
        }
        Transacted::Failed(error) | Transacted::Conflict(error) => {
            let outcome = decide(active, first.lane, entry, &first.record, Err(error), context).await;
            active.end(first.lane, outcome);
            // The next transaction of the lane must not be durable before this outcome.
            active.stop(first.lane);
        }
    }
    None
}

/// Fails the records of a transaction that one of their calls has ended. The effects of each may have committed, so none is
/// called again, and no fallback runs. Those behind the first of a key fail too: if they were held, they would run once it
/// is repaired.
fn fail_all(active: &mut ActiveRun<'_>, entry: &Entry, part: &[PartRecord], context: &ExecContext) {
    let error = format!(
        "check whether its effects have committed: it shared a transaction of {} records, and {ENDED}",
        part.len()
    );
    for of_lane in part.chunk_by(|one, next| one.lane == next.lane) {
        let mut rules = entry.lane_rules;
        for item in of_lane {
            context.observers.emit(failed(&item.record, item.record.failures() + 1, &error, rules));
            let change = Change::Fail { error: error.clone(), lane: rules.on_failure, counted: true };
            end(active, entry, item, Outcome::of(change), context);
            // A lane has only one stop.
            rules.on_failure = OnFailure::Continue;
        }
        active.stop(of_lane[0].lane);
    }
}

/// Ends a record that was completed with its transaction, or has failed permanently.
fn end(
    active: &mut ActiveRun<'_>,
    entry: &Entry,
    item: &PartRecord,
    outcome: Outcome,
    context: &ExecContext,
) {
    let ended = context.instance.outages().end(item.record.delivery.id, || context.clock.now());
    ended.into_iter().for_each(|signal| context.observers.emit(signal));
    let attempt = if matches!(outcome, Outcome::Written) { Attempt::Delivered } else { Attempt::Failed };
    context.ended(entry, &item.record, attempt, (active.started(), active.queued_for(item.lane)));
    active.end(item.lane, outcome);
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use tokio::sync::mpsc::unbounded_channel;

    use super::*;
    use crate::{
        delivery::{
            execute::slot::SlotPool,
            fixtures,
            outcome::{LaneRun, Run},
            work::{Item, LaneId},
        },
        memory::MemoryPool,
        model::instance::InstanceId,
        rules::fetch::horizon::Server,
        state::ownership::Ownership,
        store::{ErrorClass, FenceRow, NewInstance, StoreError, Transacted as Ran},
        support::wake::Wake,
        telemetry::{Observer, Observers},
    };

    /// Keeps the records of each transaction, and which of them may have stopped their lanes. A transaction opens
    /// within a millisecond, and `end` ends it.
    struct Trials<F> {
        tried: Mutex<Vec<(Vec<RecordId>, Vec<RecordId>)>>,
        end: F,
    }

    #[async_trait::async_trait]
    impl<F: Fn(&[RecordId]) -> Ran + Send + Sync + 'static> TransactionalRun for Trials<F> {
        async fn run(&self, _: FenceRow, work: &Work<'_>) -> Ran {
            let ids: Vec<RecordId> = work.records.iter().map(|record| record.delivery.id).collect();
            tokio::time::advance(Duration::from_millis(1)).await;
            let ran = if (work.may_start)() { (self.end)(&ids) } else { Ran::Untried };
            self.tried.lock().unwrap().push((ids, work.stopping.to_vec()));
            ran
        }

        async fn run_claimed(&self, owner: FenceRow, work: &Work<'_>) -> Ran {
            self.run(owner, work).await
        }
    }

    /// What is told of the database, as words.
    #[derive(Default)]
    struct Signals(Mutex<Vec<&'static str>>);

    impl Observer for Signals {
        fn on(&self, signal: &Signal) {
            match signal {
                Signal::StoreFailed { call, .. } => self.0.lock().unwrap().push(call),
                Signal::ClaimsOutlived { .. } => self.0.lock().unwrap().push("outlived"),
                _ => {}
            }
        }
    }

    /// Runs two claimed records of two keys in transactions that end as `end` says. Returns what is told, too.
    async fn run_claimed(
        end: impl Fn(&[RecordId]) -> Ran + Send + Sync + 'static,
    ) -> (Told, Vec<&'static str>) {
        let (ownership, signals) = (fixtures::owning_all(), Arc::new(Signals::default()));
        let lanes = vec![items(&ownership, "a", &[1]), items(&ownership, "b", &[2])];
        let observers = Observers::new(vec![Arc::<Signals>::clone(&signals)]);
        let context = ExecContext { observers, ..fixtures::context(&ownership) };
        let told = run_that(true, &context, lanes, end).await;
        (told, std::mem::take(&mut *signals.0.lock().unwrap()))
    }

    /// The tried transactions, and the outcomes of the records as words.
    type Told = (Vec<(Vec<RecordId>, Vec<RecordId>)>, Vec<(RecordId, &'static str)>);

    fn word(outcome: &Outcome) -> &'static str {
        match outcome {
            Outcome::Completed => "completed",
            Outcome::Changed(_) => "changed",
            Outcome::Written => "written",
            Outcome::Untried => "untried",
            Outcome::Aborted(_) => "aborted",
            Outcome::Lost => "lost",
            Outcome::Stale => "stale",
        }
    }

    /// Runs lanes of records in transactions that end as `end` says. Each lane has the items of one key.
    async fn run(
        ownership: &Ownership,
        lanes: Vec<Vec<Item>>,
        end: impl Fn(&[RecordId]) -> Ran + Send + Sync + 'static,
    ) -> Told {
        run_that(false, &fixtures::context(ownership), lanes, end).await
    }

    /// As `run`. `claimed`: the tokens of claims take the place of a fence row.
    async fn run_that(
        claimed: bool,
        context: &ExecContext,
        lanes: Vec<Vec<Item>>,
        end: impl Fn(&[RecordId]) -> Ran + Send + Sync + 'static,
    ) -> Told {
        let (store, me) = (fixtures::store(&MemoryPool::new()), InstanceId::generate());
        let (name, version) = (String::new(), String::new());
        store.join(&NewInstance { id: me, name, version, fence_rows: 2 }).await.unwrap();
        let settler = FenceRow::of_settler(me, Server::default());
        let (freed, evicted) = (Wake::default(), Wake::default());
        let locks = fixtures::lock_probe(&store);
        let slots = SlotPool::new(store, Default::default(), settler, (1, claimed), freed, evicted, locks);
        let done = unbounded_channel().0;
        let lanes = (0..).zip(lanes).map(|(number, items)| LaneRun::new(LaneId(number), items));
        let mut run = Run::new(fixtures::entry(), lanes.collect());
        let mut active = ActiveRun::new(&mut run, Arc::new(slots).slot(), &done);
        let trials = Arc::new(Trials { tried: Mutex::default(), end });
        let call: Arc<dyn TransactionalRun> = Arc::<Trials<_>>::clone(&trials);
        run_in_transactions(&mut active, &fixtures::entry(), &call, context).await;
        let items = run.lanes.iter().flat_map(|lane| &lane.items);
        let ended = items.map(|(item, outcome)| (item.id(), word(outcome))).collect();
        let tried = std::mem::take(&mut *trials.tried.lock().unwrap());
        (tried, ended)
    }

    fn items(ownership: &Ownership, key: &str, ids: &[RecordId]) -> Vec<Item> {
        ids.iter().map(|id| fixtures::item(ownership, fixtures::record(*id, key))).collect()
    }

    fn failed() -> Ran {
        Ran::Failed(HandlerError::new("no"))
    }

    #[tokio::test(start_paused = true)]
    async fn the_records_of_all_lanes_are_tried_together() {
        let ownership = fixtures::owning_all();
        let lanes = vec![items(&ownership, "a", &[1, 3]), items(&ownership, "b", &[2])];
        let (tried, ended) = run(&ownership, lanes, |_| Ran::Committed).await;
        assert_eq!(tried, [(vec![1, 3, 2], vec![])]);
        assert_eq!(ended, [(1, "written"), (3, "written"), (2, "written")]);
    }

    /// The failure of a shared transaction never counts, and a circuit may open before its halves are tried.
    #[tokio::test(start_paused = true)]
    async fn a_record_whose_failures_have_not_counted_is_tried_alone() {
        let ownership = fixtures::owning_all();
        let lanes = vec![items(&ownership, "a", &[1]), items(&ownership, "b", &[2, 3])];
        for (lane, failing_for) in lanes.iter().zip([Some(Duration::from_secs(60)), None]) {
            lane[0].record.delivery.failing_since.set(failing_for, ownership.clock().now());
        }
        let (tried, _) = run(&ownership, lanes, |_| Ran::Committed).await;
        assert_eq!(Vec::from_iter(tried.into_iter().map(|(ids, _)| ids)), [vec![1], vec![2, 3]]);
    }

    #[tokio::test(start_paused = true)]
    async fn halves_are_tried_down_to_the_record_that_fails() {
        let ownership = fixtures::owning_all();
        let lanes = vec![items(&ownership, "a", &[1, 2, 3]), items(&ownership, "b", &[4])];
        let end = |ids: &[RecordId]| if ids.contains(&2) { failed() } else { Ran::Committed };
        let (tried, ended) = run(&ownership, lanes, end).await;
        let tried: Vec<_> = tried.into_iter().map(|(ids, _)| ids).collect();
        assert_eq!(tried, [vec![1, 2, 3, 4], vec![1, 2], vec![1], vec![2], vec![4]]);
        // The outcome of the second one is to be durable before the third is tried.
        assert_eq!(ended, [(1, "written"), (2, "changed"), (3, "untried"), (4, "written")]);
    }

    /// The run has the permits of all its lanes, and each further try could take a whole timeout.
    #[tokio::test(start_paused = true)]
    async fn nothing_is_tried_again_once_any_lane_is_to_be_handed_over() {
        let conflict = || Ran::Conflict(HandlerError::new("deadlock"));
        for (drains_at, end) in [(1, failed as fn() -> Ran), (2, conflict)] {
            let (ownership, calls) = (fixtures::owning_all(), Arc::new(Mutex::new(0)));
            let lanes = vec![items(&ownership, "a", &[1]), items(&ownership, "b", &[2])];
            let (owner, count) = (ownership.clone(), Arc::clone(&calls));
            let drains = move |ids: &[RecordId]| {
                *count.lock().unwrap() += 1;
                if *count.lock().unwrap() == drains_at {
                    owner.drain([crate::partition::Partition::of("b")].into_iter().collect());
                }
                if ids.len() > 1 { failed() } else { end() }
            };
            let (_, ended) = run(&ownership, lanes, drains).await;
            assert_eq!((*calls.lock().unwrap(), ended), (drains_at, vec![(1, "untried"), (2, "untried")]));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_has_failed_before_is_tried_by_itself() {
        let ownership = fixtures::owning_all();
        let mut lane = items(&ownership, "a", &[1, 2, 3, 4]);
        Arc::get_mut(&mut lane[0].record).unwrap().delivery.attempt = 2;
        lane[2].stops_lane = true;
        let (tried, ended) = run(&ownership, vec![lane], |_| Ran::Committed).await;
        let alone = |id| (vec![id], vec![id]);
        assert_eq!(tried, [alone(1), (vec![2], vec![]), alone(3), (vec![4], vec![])]);
        assert!(ended.iter().all(|(_, word)| *word == "written"), "{ended:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_record_that_has_expired_fails_at_its_place_and_is_not_tried() {
        let ownership = fixtures::owning_all();
        let mut lane = items(&ownership, "a", &[1, 2, 3]);
        let other = items(&ownership, "b", &[4]);
        lane[1].expires = Some(ownership.clock().now());
        lane[2].expires = Some(ownership.clock().now() + Duration::from_secs(9));
        let (tried, ended) = run(&ownership, vec![lane, other], |_| Ran::Committed).await;
        assert_eq!(tried, [(vec![1], vec![]), (vec![4], vec![])]);
        assert_eq!(ended, [(1, "written"), (2, "changed"), (3, "untried"), (4, "written")]);
    }

    /// The transaction is open, and then the lease is lost or the deadline passes.
    #[tokio::test(start_paused = true)]
    async fn nothing_is_called_that_may_not_start() {
        let ownership = fixtures::owning_all();
        let lane = items(&ownership, "a", &[1, 2]);
        ownership.lose();
        ownership.renew(ownership.clock().now(), Duration::from_millis(1));
        let (tried, ended) = run(&ownership, vec![lane], |_| Ran::Committed).await;
        assert_eq!(tried.len(), 1);
        assert_eq!(ended, [(1, "untried"), (2, "untried")]);
        ownership.renew(ownership.clock().now(), Duration::from_secs(30));
        let mut lane = items(&ownership, "a", &[1, 2]);
        lane[1].expires = Some(ownership.clock().now() + Duration::from_millis(1));
        let (_, ended) = run(&ownership, vec![lane], |_| Ran::Committed).await;
        assert_eq!(ended, [(1, "untried"), (2, "untried")]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_of_the_database_counts_for_no_record() {
        let ownership = fixtures::owning_all();
        let lanes = vec![items(&ownership, "a", &[1, 2]), items(&ownership, "b", &[3])];
        let aborts = |_: &[RecordId]| Ran::Aborted(StoreError::new("commit", ErrorClass::Reconnect, "no"));
        let (tried, ended) = run(&ownership, lanes, aborts).await;
        assert_eq!(tried.len(), 1, "the database is not asked again");
        assert_eq!(ended, [(1, "aborted"), (2, "lost"), (3, "lost")]);
    }

    #[tokio::test(start_paused = true)]
    async fn what_another_owner_has_settled_is_lost_and_the_others_are_tried_by_themselves() {
        let ownership = fixtures::owning_all();
        let lanes = vec![items(&ownership, "a", &[1]), items(&ownership, "b", &[2])];
        let end = |ids: &[RecordId]| if ids.contains(&2) { Ran::Fenced } else { Ran::Committed };
        let (tried, ended) = run(&ownership, lanes, end).await;
        let tried: Vec<_> = tried.into_iter().map(|(ids, _)| ids).collect();
        assert_eq!(tried, [vec![1, 2], vec![1], vec![2]]);
        assert_eq!(ended, [(1, "written"), (2, "lost")]);
    }

    /// The commit may have happened: a call of a half would be one without a claim.
    #[tokio::test(start_paused = true)]
    async fn claimed_records_whose_commit_is_unknown_are_not_tried_again() {
        let unknown = |_: &[RecordId]| Ran::Unknown(StoreError::new("commit", ErrorClass::Reconnect, "no"));
        let ((tried, ended), told) = run_claimed(unknown).await;
        assert_eq!((tried.len(), ended), (1, vec![(1, "lost"), (2, "lost")]));
        assert_eq!(told, ["commit"]);
    }

    #[tokio::test(start_paused = true)]
    async fn claimed_records_go_on_without_the_one_that_met_a_failure_of_the_database() {
        let aborts = |_: &[RecordId]| Ran::Aborted(StoreError::new("begin", ErrorClass::Reconnect, "no"));
        let ((tried, ended), _) = run_claimed(aborts).await;
        assert_eq!((tried.len(), ended), (1, vec![(1, "aborted"), (2, "untried")]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_claim_that_has_gone_is_told_and_the_others_are_tried_by_themselves() {
        let end = |ids: &[RecordId]| if ids.contains(&2) { Ran::Fenced } else { Ran::Committed };
        let ((tried, ended), told) = run_claimed(end).await;
        assert_eq!((tried.len(), ended), (3, vec![(1, "written"), (2, "lost")]));
        assert_eq!(told, ["outlived"]);
    }
}
