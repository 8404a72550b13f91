//! All accounts of an instance: where each record stands, and what the driver has to do for them.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, btree_map::Entry},
    time::Duration,
};

use tokio::sync::oneshot;

use crate::{
    delivery::{jitter::jitter_sample, reservations::Reserved},
    model::record::{AccountId, Place, RecordId},
    partition::PartitionSet,
    rules::rate::{
        account::{Account, Asking, Departure, MOST_WOKEN, Steps},
        lines::Member,
        shared::Turn,
    },
    store::{Mode, WantedTurns},
};

/// How often the limit of an account with waiting records is learned again.
const CHECK_EVERY: Duration = Duration::from_secs(60);
/// The least time between two such wakes of all accounts.
const CHECK_SPACING: Duration = Duration::from_millis(5);
/// With more accounts than this, an idle one is forgotten at once. Otherwise its handlers' limits are kept for a minute.
const MANY_ACCOUNTS: usize = 10_000;
/// For each record that is gone, so many behind it are checked too.
const CHECKED_PER_GONE: usize = 8;
/// In claimed mode, further records only return at their estimates.
const MOST_CLAIMED: usize = 100_000;

/// A turn, or the reason for which the record waits in the table.
pub(super) type Answer = Result<Turn, Refusal>;

pub(super) enum Refusal {
    /// If nobody wakes it, it returns after this time.
    Throttled(Duration),
    Unreserved(String),
}

#[derive(Default)]
struct Known {
    account: Account,
    /// The hash of its name. A new owner knows only a part of it.
    name: u128,
    timer: Option<Duration>,
    last_error: String,
}

pub(super) struct Ledger {
    mode: Mode,
    accounts: BTreeMap<AccountId, Known>,
    /// Of the records that are waiting or woken.
    places: HashMap<RecordId, Place>,
    /// The number of the last place.
    last_number: i64,
    open: PartitionSet,
    sleepers: HashMap<RecordId, oneshot::Sender<Answer>>,
    timers: BTreeSet<(Duration, AccountId)>,
    /// The accounts whose next step is due, because a record has joined or left.
    changed: BTreeSet<AccountId>,
    /// When the driver looks again by itself.
    driver_at: Option<Duration>,
    has_new_work: bool,
    pub(super) requests: Vec<(AccountId, WantedTurns)>,
    pub(super) to_wake: BTreeSet<RecordId>,
    /// Waiting records that may be gone.
    pub(super) to_check: BTreeSet<RecordId>,
}

impl Ledger {
    pub(super) fn new(mode: Mode) -> Self {
        let (accounts, places, sleepers, timers, changed, requests, to_wake, to_check) = Default::default();
        Self {
            mode,
            accounts,
            places,
            last_number: 0,
            open: PartitionSet::ALL,
            sleepers,
            timers,
            changed,
            driver_at: None,
            has_new_work: false,
            requests,
            to_wake,
            to_check,
        }
    }

    /// The number of a record's place, and whether it has stood in a line. A new one is behind all others, also for the next
    /// record of a key. It is at least the id, by which another owner orders the record.
    pub(super) fn number_of(&mut self, record: RecordId) -> (i64, bool) {
        if let Some(place) = self.places.get(&record) {
            return (place.number, true);
        }
        self.last_number = self.last_number.saturating_add(1).max(record);
        // Any replica may claim it next, and there are no keys.
        (if self.mode == Mode::Claimed { record } else { self.last_number }, false)
    }

    pub(super) fn check_at(&self, now: Duration) -> Duration {
        now + CHECK_EVERY.max(CHECK_SPACING.saturating_mul(self.accounts.len() as u32))
    }

    pub(super) fn ask(
        &mut self,
        name: u128,
        place: Place,
        asking: Asking,
        now: Duration,
    ) -> oneshot::Receiver<Answer> {
        let (record, (sender, answer)) = (asking.member.record, oneshot::channel());
        // One of another account stays until the outcome is stored, because a list may still name that account.
        match self.places.get(&record).filter(|before| before.account == place.account) {
            Some(before) if before.line() != place.line() => self.leave(record, Departure::Gone, now),
            Some(_) => drop(self.places.remove(&record)),
            None => {}
        }
        self.sleepers.insert(record, sender);
        self.accounts.entry(place.account).or_default().name = name;
        self.change(place.account, now, |account, steps| account.ask(asking, now, steps));
        self.step_changed(now);
        answer
    }

    /// A call no longer asks for a turn of these accounts. It has used the turns that it kept, or gives them back.
    pub(super) fn end_call(&mut self, record: RecordId, places: &[Place], is_used: bool, now: Duration) {
        if self.sleepers.remove(&record).is_none() && places.len() < 2 {
            return;
        }
        for place in places {
            self.change(place.account, now, |account, _| {
                account.withdraw(&Member::new(record, place));
                account.settle(record, is_used, now);
            });
        }
        self.step_changed(now);
    }

    pub(super) fn lend(&mut self, account: AccountId, record: RecordId, turn: Turn) {
        self.accounts.get_mut(&account).into_iter().for_each(|known| known.account.lend(record, turn));
    }

    pub(super) fn join(&mut self, record: RecordId, place: Place, now: Duration) {
        // An earlier account of its list has refused it.
        self.leave(record, Departure::Failed(Duration::ZERO), now);
        let has_room = self.mode == Mode::Partitioned || self.places.len() < MOST_CLAIMED;
        if has_room && self.open.contains(place.partition) {
            self.add(record, place, now);
        }
    }

    fn add(&mut self, record: RecordId, place: Place, check_at: Duration) {
        self.places.insert(record, place);
        self.accounts.entry(place.account).or_default().account.join(Member::new(record, &place), check_at);
        self.changed.insert(place.account);
    }

    pub(super) fn adopt(&mut self, records: impl Iterator<Item = (RecordId, Place)>, now: Duration) {
        let mut new = BTreeMap::<AccountId, Vec<Place>>::new();
        for (record, place) in records {
            if !self.places.contains_key(&record) && !self.sleepers.contains_key(&record) {
                let check_at = now + CHECK_SPACING.saturating_mul(self.accounts.len() as u32);
                if new.contains_key(&place.account) || !self.accounts.contains_key(&place.account) {
                    new.entry(place.account).or_default().push(place);
                }
                self.last_number = self.last_number.max(record);
                self.add(record, place, check_at);
            }
        }
        for (id, places) in new {
            // The choice changes with each record that is served.
            let seed = places.iter().fold(0, |seed, place| place.number.wrapping_add(seed));
            let chosen = places.get((jitter_sample(seed, 0) * places.len() as f64) as usize);
            self.change(id, now, |account, _| {
                chosen.into_iter().for_each(|it| account.begin_after(it.line()))
            });
        }
        self.step_changed(now);
    }

    pub(super) fn leave(&mut self, record: RecordId, how: Departure, now: Duration) {
        // Hashing would cost a service without accounts some time for each record.
        if !self.places.is_empty()
            && let Some(place) = self.places.remove(&record)
        {
            let member = Member::new(record, &place);
            self.change(place.account, now, |account, steps| account.leave(&member, how, now, steps));
        }
    }

    pub(super) fn keep_only(&mut self, open: PartitionSet, now: Duration) {
        if std::mem::replace(&mut self.open, open).without(open).is_empty() {
            return;
        }
        let closed = self.places.iter().filter(|(_, place)| !open.contains(place.partition));
        // The last go first, or each would wake its successor.
        for (_, record) in
            BTreeSet::from_iter(closed.map(|(id, place)| (place.number, *id))).into_iter().rev()
        {
            self.leave(record, Departure::Gone, now);
        }
        self.to_wake.retain(|record| self.places.contains_key(record));
        self.step_changed(now);
    }

    /// Each with its token.
    pub(super) fn take_woken(&mut self, most: usize) -> Vec<(RecordId, u8)> {
        let records = std::iter::from_fn(|| self.to_wake.pop_first());
        records.filter_map(|record| Some((record, self.places.get(&record)?.token))).take(most).collect()
    }

    /// The database has failed to wake these.
    pub(super) fn wake_again(&mut self, records: Vec<RecordId>) {
        self.to_wake.extend(records.into_iter().filter(|record| self.places.contains_key(record)));
    }

    /// These records no longer exist. A discard takes many, so those behind them are checked next.
    pub(super) fn forget(&mut self, gone: &[RecordId], now: Duration) {
        let mut last = BTreeMap::<AccountId, (Member, usize)>::new();
        for (record, place) in gone.iter().filter_map(|record| Some((*record, self.places.get(record)?))) {
            let member = Member::new(record, place);
            let found = last.entry(place.account).or_insert((member, 0));
            *found = (found.0.min(member), found.1 + CHECKED_PER_GONE);
        }
        gone.iter().for_each(|record| self.leave(*record, Departure::Gone, now));
        for (id, (member, count)) in last {
            let behind = self.accounts.get(&id).into_iter().flat_map(|known| known.account.behind(&member));
            self.to_check.extend(behind.take(count.min(MOST_WOKEN)));
        }
        self.step_changed(now);
    }

    pub(super) fn reserved(&mut self, id: AccountId, answer: Result<Reserved, String>, now: Duration) {
        match answer {
            Ok(Reserved { ends_in, asked, answered }) => self.change(id, now, |account, _| {
                account.reserved(ends_in, now.saturating_sub(answered.elapsed()), answered - asked);
            }),
            Err(error) => {
                self.accounts.entry(id).or_default().last_error = error;
                self.change(id, now, |account, steps| account.failed(now, steps));
            }
        }
        self.step_changed(now);
    }

    /// Takes the steps whose time has come. Returns the time of the next one.
    pub(super) fn fire(&mut self, now: Duration) -> Option<Duration> {
        self.changed.extend(self.timers.iter().take_while(|(at, _)| *at <= now).map(|(_, id)| *id));
        self.step_changed(now);
        (self.driver_at, self.has_new_work) = (self.timers.first().map(|(at, _)| *at), false);
        self.driver_at
    }

    pub(super) fn needs_driver(&mut self) -> bool {
        let first = self.timers.first().map(|(at, _)| *at);
        let is_earlier = first.is_some_and(|first| self.driver_at.is_none_or(|at| first < at));
        if is_earlier {
            self.driver_at = first;
        }
        std::mem::take(&mut self.has_new_work) || is_earlier
    }

    pub(super) fn step_changed(&mut self, now: Duration) {
        while let Some(id) = self.changed.pop_first() {
            let check_every = self.check_at(Duration::ZERO);
            let is_crowded = self.accounts.len() > MANY_ACCOUNTS;
            let Some(known) = self.accounts.get_mut(&id) else { continue };
            let mut steps = Steps::default();
            let next = known.account.step(now, check_every, &mut steps);
            // A call that has just been answered still needs its account.
            let is_active = !steps.granted.is_empty() || !steps.refused.is_empty();
            let is_awaited = known.account.expects_records() || !steps.refused.is_empty();
            let kept = if is_crowded && !is_awaited { CHECK_SPACING } else { CHECK_EVERY };
            let forgotten = known.account.idle_from().map(|from| from + kept);
            if let Some(before) = std::mem::replace(&mut known.timer, forgotten.or(next)) {
                self.timers.remove(&(before, id));
            }
            self.carry_out(id, steps, now);
            let Entry::Occupied(known) = self.accounts.entry(id) else { continue };
            match known.get().timer {
                Some(at) if at <= now && !is_active => drop(known.remove()),
                Some(at) => drop(self.timers.insert((at, id))),
                None => {}
            }
        }
    }

    fn change(&mut self, id: AccountId, now: Duration, change: impl FnOnce(&mut Account, &mut Steps)) {
        let (Some(known), mut steps) = (self.accounts.get_mut(&id), Steps::default()) else { return };
        change(&mut known.account, &mut steps);
        self.changed.insert(id);
        self.carry_out(id, steps, now);
    }

    fn carry_out(&mut self, id: AccountId, steps: Steps, now: Duration) {
        let Steps { granted, refused, woken, request } = steps;
        let Some(Known { account, name, last_error, .. }) = self.accounts.get_mut(&id) else { return };
        let refused = refused.into_iter().map(|record| match account.has_failed(now) {
            true => (record, Err(Refusal::Unreserved(last_error.clone()))),
            false => (record, Err(Refusal::Throttled(account.estimate(now)))),
        });
        for (record, answer) in granted.into_iter().map(|(record, turn)| (record, Ok(turn))).chain(refused) {
            self.sleepers
                .remove(&record)
                .into_iter()
                .zip([answer])
                .for_each(|(to, answer)| drop(to.send(answer)));
        }
        self.has_new_work |= request.is_some() || !woken.is_empty();
        // A stored format. No shared rate has this first character.
        let wanted = |(limit, turns)| (id, WantedTurns { name: format!("#{name:032x}"), limit, turns });
        self.requests.extend(request.map(wanted));
        self.to_wake.extend(woken);
    }
}
