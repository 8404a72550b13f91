//! The group of the handlers that make no choice.

use super::record_types::{ANY_TEXT, RecordTypes};

/// The name of the default group, which no named group can have.
///
/// All handlers of a key share one order, as in a [named group](super::Registration::group), but each is paused by
/// itself. The exceptions are [independent](super::Registration::independent) handlers, members of a named group, handlers of
/// every type, and sinks.
pub const DEFAULT_GROUP: &str = "(default)";

/// Whether a handler that this build lacks can be a further member beside `members`. It can if it is `published` only for
/// new types. A handler of existing types or of a pattern would block nearly every key for as long as a canary has it.
pub(super) fn admits_missing(members: &[RecordTypes], published: &[&str]) -> bool {
    let is_new = |name: &&str| !name.contains(ANY_TEXT) && !members.iter().any(|member| member.takes(name));
    !published.is_empty() && published.iter().all(is_new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_handler_joins_only_for_new_types() {
        let members = [RecordTypes::types(["order.placed"]), RecordTypes::types(["shipment.*"])];
        for (published, joins) in [
            (&["order.refunded"][..], true),
            (&["order.refunded", "order.placed"], false),
            (&["shipment.lost"], false),
            (&["refund.*"], false),
            (&[], false),
        ] {
            assert_eq!(admits_missing(&members, published), joins, "{published:?}");
        }
    }
}
