//! How handlers and tenants share the calls and the memory of an instance, so that a slow one delays no other.
//!
//! A running call cannot be reclaimed. If a handler that hangs could start all 256 calls, every other would wait for its timeouts.
//! A handler may therefore start a call only if it has none, or fewer than three times the free calls, excluding the last
//! ([`handlers`]). Four stuck handlers then hold 192, 48, 12 and 3. A handler's runs may hold half as many records as are outside runs,
//! with large payloads counting as several.
//!
//! Fixed shares would waste capacity, a reserve would go to the second stuck handler, and round-robin frees nothing. The price is
//! that the only busy handler of several leaves a quarter of the calls unused.
//!
//! A *tenant* is a prefix of the key. Each lane then has one tenant, and the lookahead sees it without a payload, so fairness needs no
//! index, statement or column. A tenant in a header could change within a key, and a queue per tenant would slow every insert. Turns go
//! by running lanes, which shares time rather than records. A reserve costs a lone backlog a quarter of its calls, but without it a
//! quiet tenant would wait for a whole slow call. With tenants, handlers take turns too, instead of going by their oldest record.
//!
//! The invariant is that fairness only chooses among lanes that may run, and so never changes the order of a key.
//!
//! `delivery/fairness/` counts what each handler and tenant holds, and `delivery/lanes/queue.rs` gives out the turns.

pub mod handlers;
pub(crate) mod tenants;
