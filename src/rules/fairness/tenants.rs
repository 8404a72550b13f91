//! Which tenant a key belongs to, and how tenants share the calls and the memory of a handler.
//!
//! A tenant is a prefix of the key, so a lane has exactly one. Nothing here decides about order: these rules only choose
//! among lanes that may run, and among records that the lookahead checks like any others.

use xxhash_rust::xxh3::xxh3_64;

use super::handlers;
use crate::model::name::Name;

/// With fewer calls than this, a reserve would cost a lone backlog up to half of them.
const LEAST_CALLS_FOR_A_RESERVE: usize = 4;
/// The quotas of a handler's tenants add up to memory divided by this number.
const QUOTAS_PART: usize = 16;
/// Picks by quota leave memory divided by this number free, for the handlers that could call their records at once.
const KEPT_PART: usize = 32;
/// A quota is at most the free memory divided by this number, so that some always remains for a further tenant.
const FREE_PER_QUOTA: usize = 4;
/// A tenant may hold this many places of memory for each one that is free.
const HELD_PER_FREE: usize = 7;

/// The hash of a tenant's name. Two names with the same hash would only share their turns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Tenant(u64);

impl Tenant {
    /// The tenant of all keys that name none.
    pub(crate) const UNNAMED: Self = Self(0);
}

/// How keys name their tenants: the setting `delivery.tenant_separator`.
#[derive(Clone, Debug, Default)]
pub(crate) struct TenantSeparator(Option<Name>);

impl TenantSeparator {
    pub(crate) fn new(separator: Option<&str>) -> Self {
        Self(separator.map(Name::from))
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.is_some()
    }

    /// The text before the first separator, unless there is none.
    pub(crate) fn name_in<'a>(&self, key: &'a str) -> Option<&'a str> {
        let end = match self.0.as_ref()?.as_bytes() {
            // A search for a string takes longer to set up than this one takes to finish.
            [only] => key.bytes().position(|byte| byte == *only)?,
            _ => key.find(self.0.as_ref()?.as_str())?,
        };
        key.get(..end).filter(|name| !name.is_empty())
    }

    pub(crate) fn tenant_of(&self, key: &str) -> Tenant {
        self.name_in(key).map_or(Tenant::UNNAMED, |name| Tenant(xxh3_64(name.as_bytes())))
    }
}

/// The calls of one handler.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HandlerCalls {
    pub(crate) running: usize,
    /// How many more the handler could start now.
    pub(crate) free: usize,
}

impl HandlerCalls {
    /// Whether a named tenant with this many of the running calls may start another. A call cannot be taken back, so some
    /// must stay free for tenants that have yet to arrive.
    pub(crate) fn are_open_to(self, running: usize) -> bool {
        let has_reserve = self.running.saturating_add(self.free) >= LEAST_CALLS_FOR_A_RESERVE;
        !has_reserve || handlers::may_call(running, self.free)
    }
}

/// Whether the lookahead may bring more for a tenant whose records, queued or in calls, take `held` places of memory. A lone
/// backlog leaves an eighth of memory free, and several converge on equal parts.
pub(crate) fn may_hold_more(held: usize, free: usize) -> bool {
    held == 0 || held < free.saturating_mul(HELD_PER_FREE)
}

/// What the lookahead may bring for each tenant of a saturated handler, in places of the memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quota {
    /// The places of the whole memory, and those that are free.
    pub(crate) memory: usize,
    pub(crate) free: usize,
    /// The tenants with records that wait for the handler.
    pub(crate) tenants: usize,
}

impl Quota {
    /// Whether to pick another record of a tenant whose waiting records take this many places.
    pub(crate) fn allows(self, waiting: usize) -> bool {
        if self.room() == 0 {
            return false;
        }
        // Without a limit on tenants, thousands of them would fill memory, and the oldest records would starve.
        if waiting == 0 { self.tenants < self.total() } else { waiting < self.size() }
    }

    /// Whether enough of a tenant's quota is free to be worth a listing.
    pub(crate) fn is_half_free(self, waiting: usize) -> bool {
        self.allows(waiting) && waiting <= self.size() / 2
    }

    fn size(self) -> usize {
        (self.total() / self.tenants.max(1)).min(self.room() / FREE_PER_QUOTA)
    }

    fn total(self) -> usize {
        (self.memory / QUOTAS_PART).max(2)
    }

    fn room(self) -> usize {
        self.free.saturating_sub(self.memory / KEPT_PART)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_separator_ends_the_name() {
        let cases = [
            ("/", "acme/order-42", Some("acme")),
            ("/", "acme/eu/order-42", Some("acme")),
            ("/", "acme/", Some("acme")),
            ("/", "order-42", None),
            ("/", "/order-42", None),
            ("::", "a:b::c::d", Some("a:b")),
            ("·", "café·1", Some("café")),
        ];
        for (separator, key, name) in cases {
            assert_eq!(TenantSeparator::new(Some(separator)).name_in(key), name, "{key}");
        }
        assert_eq!(TenantSeparator::default().tenant_of("acme/order-42"), Tenant::UNNAMED);
    }

    #[test]
    fn a_lone_tenant_gets_three_quarters_of_the_calls_from_four_on() {
        let share = |all: usize| {
            let is_open = |running: &usize| {
                HandlerCalls { running: *running, free: all - running }.are_open_to(*running)
            };
            (0..all).take_while(is_open).count()
        };
        assert_eq!([1, 2, 3, 4, 8, 32, 256].map(share), [1, 2, 3, 3, 6, 24, 192]);
        assert!((4..1_000).all(|all| share(all) * 4 <= all * 3));
    }

    #[test]
    fn backlogs_hold_equal_parts_of_memory_and_leave_some_free() {
        let each =
            |tenants: usize| (0..).take_while(|held| may_hold_more(*held, 4_000 - held * tenants)).count();
        assert_eq!([1, 2, 10].map(each), [3_500, 1_867, 395]);
        assert!(may_hold_more(0, 0));
    }

    #[test]
    fn quotas_share_a_sixteenth_of_memory_and_leave_room_for_others() {
        let size = |free, tenants| {
            let quota = Quota { memory: 4_000, free, tenants };
            (0..4_000).take_while(|waiting| quota.allows(*waiting)).count()
        };
        assert_eq!([2, 10, 249, 250].map(|tenants| size(1_000, tenants)), [125, 25, 1, 0]);
        assert_eq!([500, 126, 125].map(|free| size(free, 2)), [93, 1, 0]);
        let quota = Quota { memory: 4_000, free: 1_000, tenants: 2 };
        assert_eq!([0, 62, 63].map(|waiting| quota.is_half_free(waiting)), [true, true, false]);
    }
}
