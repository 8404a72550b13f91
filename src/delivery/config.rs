//! The settings of delivery.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    model::record::OnFailure,
    rules::fetch::window::{FetchWindow, Sizes},
    rules::{outage::settings::CircuitBreaker, pacing::FetchLimits},
};

/// Settings for fetching records and calling handlers: the table `[delivery]`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct DeliveryConfig {
    /// The longest pause between two fetches when nothing wakes the poller. Default 2 s. A commit in the same
    /// process and a notification wake it; without notifications, fetches are closer together while there are
    /// records of other processes. A longer time saves statements of idle instances; a shorter one shortens
    /// the wait of the first record after a silence.
    #[serde(with = "crate::support::duration::poll_interval")]
    pub poll_interval: Duration,
    /// The length of the lease of a claimed record, in claimed mode. Default 30 s. A lease is renewed while its
    /// record waits or its handler runs. After a crash, the records of the process are redelivered once their leases
    /// have ended. A shorter lease brings them sooner; a longer one outlasts longer pauses of a process.
    #[serde(with = "crate::support::duration::claim_lease")]
    pub claim_lease: Duration,
    /// The most records per fetch or claim. Default 8000: fetches then start at 1000 and grow while a backlog waits
    /// for the database, and claims stay at 1000. Any other value is used from the start. One above 10,000 or above
    /// [`max_in_flight`](field@Self::max_in_flight) is lowered to that, with a warning.
    pub batch_size: usize,
    /// The most records in memory, which is also the most calls that a crash repeats. Default 32,000: memory then
    /// starts at 4000, or twice the [`concurrency`](field@Self::concurrency) if that is more, and grows with the
    /// fetches. Any other value is used from the start; one above 100,000 is lowered to that, with a warning. A quarter
    /// of the initial value is kept for partitions that have nothing in memory, and the calls of one of several
    /// handlers hold at most about a third of it.
    pub max_in_flight: usize,
    /// The most bytes of payloads and headers in memory. Default 64 MiB. Lower it to save memory; raise it for large payloads.
    /// A fetch may exceed it by a quarter, and a single larger record is still delivered, alone.
    pub max_in_flight_bytes: usize,
    /// The most handler calls at once in this process. Default 256. One of several handlers gets at most three
    /// quarters of them. Raise it for handlers that mostly wait; lower it to protect what they call. A handler can
    /// have a lower limit of its own.
    pub concurrency: usize,
    /// The most transactional handler calls at once. Default 4. One of several transactional handlers leaves one of
    /// them to the others. Raise it for slow transactional handlers. Each call holds a connection of the pool,
    /// which needs one connection more than this number.
    pub transactional_concurrency: usize,
    /// How long one handler call may take. Default 30 s. A handler can set its own. With
    /// [`DatabaseConfig::call_timeout`](crate::DatabaseConfig::call_timeout) it must fit into
    /// [`ClusterConfig::handover_timeout`](crate::ClusterConfig::handover_timeout).
    #[serde(with = "crate::support::duration::handler_timeout")]
    pub handler_timeout: Duration,
    /// Whether a failing record stops the later ones of its key. Default true. With false, later records
    /// overtake the failing one, and the order of the key is given up around it.
    pub stop_on_first_failure: bool,
    /// How often the process may crash during a record's call before that record fails. Default 3, counted from the
    /// second crash of a partition's owner on. With 0 such a record is always tried again. The last try waits until a
    /// worker has run for `cluster.handover_timeout` less `database.call_timeout`, so that a crash loop with another cause
    /// fails no record. Raise it if processes are often killed for other reasons.
    pub max_crashes: u32,
    /// Whether a record that has failed permanently blocks the later ones of its key. Default: `block` with
    /// stop-on-first-failure, else `continue`. Set `continue` if the key may continue without the record.
    pub on_failure: Option<OnFailure>,
    /// The circuit breaker of each handler that makes no choice of its own, unless its own retry policy has no
    /// retries. Default: none. Set it so that an outage of a handler's target costs few calls and its records wait,
    /// for up to `retry.max_unavailable`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub circuit_breaker: Option<CircuitBreaker>,
    /// The text that ends the name of a tenant in a key. Default: none. With `"/"`, the key `acme/order-42` belongs to
    /// the tenant `acme`, and keys without a `/` count as one tenant. Set it so that one tenant's backlog does not delay
    /// the others. From a concurrency of 4, a named tenant then gets at most three quarters of a handler's calls, except
    /// in mixed batches and shared transactions. It must not be empty, and claimed mode refuses it.
    pub tenant_separator: Option<String>,
}

/// The defaults, and the sizes from which they are reached. A field cannot tell whether it was set, so the defaults are
/// the limits: no value of the user is ever exceeded.
const DEFAULT_SIZES: Sizes = Sizes { batch: 8_000, in_flight: 32_000 };
const INITIAL_SIZES: Sizes = Sizes { batch: 1_000, in_flight: 4_000 };
const LARGEST_SIZES: Sizes = Sizes { batch: 10_000, in_flight: 100_000 };

impl DeliveryConfig {
    /// Lowers sizes that are too large, and returns a warning for each. They are not rejected, because a program may
    /// compute them from the defaults, which were eight times smaller in 0.1.1.
    pub(crate) fn lower_sizes(&mut self) -> Vec<String> {
        let lower = |name: &str, value: &mut usize, most: usize, reason: &str| {
            let set = std::mem::replace(value, most.min(*value));
            (set > most).then(|| {
                format!("delivery.{name} is {set}, but {most} is used: {reason}; set it to {most} or less")
            })
        };
        let limit = "that is its limit";
        let mut warnings = vec![
            lower("max_in_flight", &mut self.max_in_flight, LARGEST_SIZES.in_flight, limit),
            lower("batch_size", &mut self.batch_size, LARGEST_SIZES.batch, limit),
        ];
        if self.batch_size != DEFAULT_SIZES.batch {
            let reason = "a fetch must fit into delivery.max_in_flight";
            warnings.push(lower("batch_size", &mut self.batch_size, self.max_in_flight, reason));
        }
        warnings.into_iter().flatten().collect()
    }

    /// The limits of the memory while fetches have their initial size.
    pub(super) fn memory(&self) -> FetchLimits {
        let batch_size = match self.batch_size == DEFAULT_SIZES.batch {
            true => INITIAL_SIZES.batch.min(self.max_in_flight),
            false => self.batch_size,
        };
        let needed = INITIAL_SIZES.in_flight.max(batch_size).max(self.concurrency.saturating_mul(2));
        let max_in_flight = match self.max_in_flight == DEFAULT_SIZES.in_flight {
            true => needed.min(self.max_in_flight),
            false => self.max_in_flight,
        };
        FetchLimits { batch_size, max_in_flight, max_in_flight_bytes: self.max_in_flight_bytes }
    }

    pub(super) fn window(&self) -> FetchWindow {
        let FetchLimits { batch_size: batch, max_in_flight: in_flight, .. } = self.memory();
        FetchWindow::new(
            Sizes { batch, in_flight },
            Sizes { batch: self.batch_size, in_flight: self.max_in_flight },
        )
    }
}

impl Default for DeliveryConfig {
    fn default() -> Self {
        Self {
            poll_interval: Duration::from_secs(2),
            claim_lease: Duration::from_secs(30),
            batch_size: DEFAULT_SIZES.batch,
            max_in_flight: DEFAULT_SIZES.in_flight,
            max_in_flight_bytes: 64 * 1024 * 1024,
            concurrency: 256,
            transactional_concurrency: 4,
            handler_timeout: Duration::from_secs(30),
            stop_on_first_failure: true,
            max_crashes: 3,
            on_failure: None,
            circuit_breaker: None,
            tenant_separator: None,
        }
    }
}

impl DeliveryConfig {
    /// What is wrong for claimed mode.
    pub(crate) fn problems_of_claims(&self, call_timeout: Duration, problems: &mut Vec<String>) {
        let (lease, poll) = (self.claim_lease, self.poll_interval);
        let least = call_timeout.max(poll).saturating_mul(2);
        if lease < least {
            problems.push(format!(
                "delivery.claim_lease is {lease:?}, but must be at least twice database.call_timeout and twice \
                 delivery.poll_interval ({least:?}): a lease must not end while its renewal is in flight"
            ));
        }
        if self.on_failure == Some(OnFailure::Block) {
            problems.push(
                "delivery.on_failure is block, but in claimed mode the records of a key have no order, so none can wait: \
                 leave it out"
                    .to_owned(),
            );
        }
        if let Some(separator) = &self.tenant_separator {
            problems.push(format!(
                "delivery.tenant_separator is {separator:?}, but claimed mode cannot look past a tenant's backlog: \
                 leave it out, or use partitioned mode"
            ));
        }
    }

    pub(crate) fn problems(&self, problems: &mut Vec<String>) {
        let counts = [
            ("delivery.batch_size", self.batch_size.min(LARGEST_SIZES.batch), LARGEST_SIZES.batch),
            (
                "delivery.max_in_flight",
                self.max_in_flight.min(LARGEST_SIZES.in_flight),
                LARGEST_SIZES.in_flight,
            ),
            ("delivery.concurrency", self.concurrency, 100_000),
            ("delivery.transactional_concurrency", self.transactional_concurrency, 1_000),
        ];
        for (name, value, most) in counts.into_iter().filter(|(_, value, most)| !(1..=*most).contains(value))
        {
            problems.push(format!("{name} is {value}, but must be from 1 to {most}"));
        }
        problems.extend(self.circuit_breaker.iter().flat_map(|it| it.problems("delivery.circuit_breaker")));
        if self.max_in_flight_bytes == 0 {
            problems.push("delivery.max_in_flight_bytes is 0, but must be at least 1".to_owned());
        }
        if self.tenant_separator.as_deref() == Some("") {
            problems.push(
                "delivery.tenant_separator is empty, but needs at least one character, such as \"/\": set that, or leave \
                 it out"
                    .to_owned(),
            );
        }
    }
}
