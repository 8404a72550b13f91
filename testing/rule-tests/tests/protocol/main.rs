//! Exhaustive checks of membership, handover and eviction in a small model that decides by the real rules.
//!
//! Each safeguard is also removed once, to show that the model can find the violation that it prevents.

mod model;
mod state;

use model::{Cluster, Faults, NO_OVERLAP, NO_STALE_WRITE, Removed};
use stateright::{Checker, HasDiscoveries, Model};

#[test]
fn the_protocol_is_safe_under_every_fault() {
    for faults in [Faults::Handover, Faults::Freeze, Faults::LostSession] {
        Cluster { faults, removed: None }.checker().spawn_dfs().join().assert_properties();
    }
}

#[test]
fn every_safeguard_is_necessary() {
    for (removed, faults, violated) in [
        (Removed::Fence, Faults::Freeze, NO_STALE_WRITE),
        (Removed::Drain, Faults::Handover, NO_OVERLAP),
        (Removed::Window, Faults::LostSession, NO_OVERLAP),
        (Removed::ShortLease, Faults::LostSession, NO_OVERLAP),
        (Removed::BeatComparison, Faults::LostSession, NO_OVERLAP),
        (Removed::Confirmation, Faults::LostSession, NO_OVERLAP),
    ] {
        let checker = Cluster { faults, removed: Some(removed) }.checker();
        let checker = checker.finish_when(HasDiscoveries::AnyOf([violated].into())).spawn_dfs().join();
        assert!(checker.discovery(violated).is_some(), "{violated} without {removed:?}");
    }
}
