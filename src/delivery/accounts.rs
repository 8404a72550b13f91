//! Serves `Delivery::sends_at`: reserves the turns of accounts, and lets a few calls wait for theirs.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::{
    sync::{Mutex as AsyncMutex, Semaphore},
    time::{Instant, sleep_until, timeout},
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::{
    jitter::jitter_sample,
    reservations::{NO_ANSWER, Reservations, Reserved},
};
use crate::{
    handler::{BoxFuture, Entry, Form, HandlerError, Registry, TestMode, Throttle},
    model::record::Delivery,
    rules::{
        outage::verdict::Postponed,
        rate::{
            Rate,
            account::{Account, NEAR, Need},
        },
    },
    store::{Mode, Store, WantedTurns},
    telemetry::Observers,
};

/// The longest wait for a turn within a call. Waiting there costs no write.
const LONGEST_SLEEP: Duration = Duration::from_secs(1);
/// One in this many calls may sleep, of the instance and of each handler.
const CALLS_PER_SLEEPER: usize = 4;
/// How long a record waits after its reservation has failed.
const ERROR_PAUSE: Duration = Duration::from_secs(5);
/// Idle accounts are forgotten whenever the number of accounts has doubled, from this number on.
const FIRST_SWEEP: usize = 1_024;

/// The accounts of an instance, by the numbers of its handlers.
pub(super) struct Accounts(Vec<Arc<dyn Throttle>>);

struct Shared {
    reservations: Reservations,
    mode: Mode,
    /// The zero of the accounts' times.
    origin: Instant,
    sleepers: Semaphore,
    known: Mutex<Known>,
}

/// An account has an entry for each of its rates. If handlers disagree, neither drops the turns that the other has reserved.
#[derive(Default)]
struct Known {
    accounts: HashMap<(u128, Rate), Arc<AsyncMutex<Account>>>,
    after_sweep: usize,
}

struct OfHandler {
    shared: Arc<Shared>,
    entry: Arc<Entry>,
    sleepers: Semaphore,
    is_under_test: bool,
}

impl Accounts {
    pub(super) fn new(
        registry: &Registry,
        (store, mode): (&Arc<dyn Store>, Mode),
        observers: &Observers,
        concurrency: usize,
    ) -> Self {
        let shared = Arc::new(Shared {
            reservations: Reservations::new(store, observers),
            mode,
            origin: Instant::now(),
            sleepers: Semaphore::new(concurrency / CALLS_PER_SLEEPER),
            known: Mutex::default(),
        });
        let of_handler = |entry: &Arc<Entry>| -> Arc<dyn Throttle> {
            // In a batch, the waits of all records would add up.
            let is_single = matches!(entry.form, Form::Single(_));
            let calls = if is_single { entry.concurrency.unwrap_or(concurrency) } else { 0 };
            Arc::new(OfHandler {
                shared: Arc::clone(&shared),
                entry: Arc::clone(entry),
                sleepers: Semaphore::new(calls / CALLS_PER_SLEEPER),
                is_under_test: registry.test_mode.get() != TestMode::Off,
            })
        };
        Self(registry.entries().map(of_handler).collect())
    }

    pub(super) fn of(&self, entry: &Entry) -> Option<Arc<dyn Throttle>> {
        self.0.get(entry.number).cloned()
    }
}

impl Shared {
    /// Reserves these turns, unless the account is slow and its next turn is far away.
    async fn reserve(
        &self,
        account: &mut Account,
        name: u128,
        limit: Rate,
        turns: u32,
    ) -> Result<(), String> {
        // A stored format. No shared rate has this first character.
        let name = format!("#{name:032x}");
        if limit.interval() >= NEAR {
            let end = self.reservations.reserve(WantedTurns { name: name.clone(), limit, turns: 0 }).await?;
            if !account.is_near(end.ends_in, end.answered - self.origin) {
                return Ok(());
            }
        }
        let Reserved { ends_in, asked, answered } =
            self.reservations.reserve(WantedTurns { name, limit, turns }).await?;
        account.reserved(ends_in, answered - self.origin, answered - asked);
        Ok(())
    }

    fn account(&self, name: u128, rate: Rate) -> Arc<AsyncMutex<Account>> {
        let known = &mut *self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.accounts.len() >= FIRST_SWEEP.max(2 * known.after_sweep) {
            let now = self.origin.elapsed();
            known.accounts.retain(|_, account| {
                Arc::strong_count(account) > 1 || !account.try_lock().is_ok_and(|it| it.is_idle(now))
            });
            known.after_sweep = known.accounts.len();
        }
        let new = || Arc::new(AsyncMutex::new(Account::new(rate)));
        Arc::clone(known.accounts.entry((name, rate)).or_insert_with(new))
    }
}

impl Throttle for OfHandler {
    fn turn<'a>(
        &'a self,
        account: &'a str,
        rate: Rate,
        delivery: &'a Delivery,
    ) -> BoxFuture<'a, Result<(), HandlerError>> {
        Box::pin(async move {
            if self.entry.form.is_transactional() {
                // On SQLite, the reservation would wait for that very transaction.
                return Err(HandlerError::new(
                    "sends_at: a transactional handler cannot wait for a rate; call the provider from a plain handler",
                ));
            }
            if self.is_under_test {
                return Ok(());
            }
            // A slow database must not use up the handler's timeout, which would count as an attempt.
            let turn = timeout(self.entry.timeout / 2, self.take_turn(account, rate, delivery));
            turn.await.unwrap_or_else(|_| Err(unreserved(NO_ANSWER)))
        })
    }
}

impl OfHandler {
    async fn take_turn(&self, account: &str, rate: Rate, delivery: &Delivery) -> Result<(), HandlerError> {
        let Shared { mode, origin, sleepers, .. } = &*self.shared;
        let name = xxh3_128(account.as_bytes());
        let key = match mode {
            Mode::Partitioned => xxh3_64(delivery.key.as_bytes()),
            // Without an order, each record stands for itself.
            Mode::Claimed => delivery.id.cast_unsigned(),
        };
        let longest = LONGEST_SLEEP.min(self.entry.timeout / 4);
        let began = origin.elapsed();
        let shared = self.shared.account(name, rate);
        // The lock is held during a reservation, so the account's other calls wait for its turns and send none of their own.
        let mut account = shared.lock().await;
        account.follow_retries(delivery.operator_retries());
        loop {
            let now = origin.elapsed();
            match account.ask(key, now) {
                Need::Nothing => return Ok(()),
                Need::Reservation(turns) => {
                    self.shared
                        .reserve(&mut account, name, rate, turns)
                        .await
                        .map_err(|error| unreserved(&error))?;
                }
                Need::Turn(turn) if account.awaits(key, turn, now) => {
                    let permits = self.sleepers.try_acquire().ok().zip(sleepers.try_acquire().ok());
                    let sleep = match (&permits, &self.entry.form) {
                        (Some(_), _) => longest,
                        // Coming back would take as long.
                        (None, Form::Single(_)) => longest.min(account.lead()),
                        (None, _) => Duration::ZERO,
                    };
                    if turn > began + sleep {
                        return Err(throttled(account.defer(turn, now, sleep)));
                    }
                    drop(account);
                    sleep_until(*origin + turn).await;
                    account = shared.lock().await;
                }
                Need::Turn(turn) => {
                    return Err(throttled(account.enqueue(turn, now, jitter_sample(delivery.id, 0))));
                }
            }
        }
    }
}

fn throttled(delay: Duration) -> HandlerError {
    HandlerError::new("the account's rate has no free turn").postponed_for(Postponed::Rate, delay)
}

fn unreserved(cause: &str) -> HandlerError {
    HandlerError::new(format!("sends_at: {cause}")).postponed_for(Postponed::Reservation, ERROR_PAUSE)
}
