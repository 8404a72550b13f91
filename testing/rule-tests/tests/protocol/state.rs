//! The state of the model: an owner, a peer that joins it, and one partition that is followed.

use std::{collections::BTreeSet, sync::LazyLock, time::Duration};

use keylane::{
    admin::InstanceId,
    inner::{Claim, DeclaredLock},
    partition::{PARTITION_COUNT, Partition},
    rules::cluster::{
        assignment::{Moves, assign, moves},
        takeover::LockObservations,
    },
};
use uuid::Uuid;

/// The key of the owner's lock. The next number withdraws it.
pub(crate) const KEY: i64 = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(crate) now: Duration,
    pub(crate) rows: Rows,
    pub(crate) owner: Owner,
    pub(crate) peer: Peer,
    pub(crate) stale_write: bool,
}

/// What the database holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Rows {
    pub(crate) beat: i64,
    pub(crate) key: i64,
    pub(crate) lock_held: bool,
    /// Whether the owner is evicted, which also closes its fence.
    pub(crate) evicted: bool,
    pub(crate) released: bool,
    /// Whether the peer has the partition. It may call handlers at any time from then on.
    pub(crate) taken: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Owner {
    pub(crate) lease: Duration,
    /// The end of the short lease, while the owner believes that its lock may be declared.
    pub(crate) limit: Option<Duration>,
    /// A request that has succeeded, and when it was sent. Its reply arrives at any later time, or never.
    pub(crate) awaits: Option<(Request, Duration)>,
    pub(crate) work: Work,
    pub(crate) draining: bool,
    /// Whether the current call has been frozen, so that it cannot be cancelled.
    pub(crate) frozen: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Request {
    Beat,
    Check,
    Withdraw,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Work {
    #[default]
    Idle,
    Calling,
    /// The call exists, but is not polled.
    Suspended,
    /// The outcome is on its way to the database.
    Settling,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Peer {
    pub(crate) joined: bool,
    /// The owner's beat, and when it was first seen.
    pub(crate) beat: Option<(i64, Duration)>,
    pub(crate) locks: LockObservations,
    /// The reply to a check, on its way to the peer.
    pub(crate) reply: Option<DeclaredLock>,
    /// An eviction that compares this beat, on its way to the database.
    pub(crate) evicting: Option<i64>,
}

pub(crate) fn owner_id() -> InstanceId {
    Uuid::from_u128(1).into()
}

impl Rows {
    /// Whether the assignment tells the owner to release the last partition, and the peer to claim it.
    pub(crate) fn moves(&self) -> (bool, bool) {
        static DECIDED: LazyLock<[[(bool, bool); 2]; 2]> = LazyLock::new(|| {
            [false, true].map(|evicted| [false, true].map(|released| decide(evicted, released)))
        });
        DECIDED[usize::from(self.evicted)][usize::from(self.released)]
    }
}

fn decide(evicted: bool, released: bool) -> (bool, bool) {
    let (owner, peer) = (owner_id(), Uuid::from_u128(2).into());
    let mut claims = [Claim { owner: Some(owner), ..Claim::default() }; PARTITION_COUNT];
    claims[PARTITION_COUNT - 1].owner = (!released).then_some(owner);
    let live = if evicted { BTreeSet::from([peer]) } else { BTreeSet::from([owner, peer]) };
    let [Moves { release, .. }, Moves { claim, .. }] =
        [owner, peer].map(|me| moves(me, &assign(&live, &claims), &live, &claims));
    let last = Partition::all().last();
    (last.is_some_and(|last| release.contains(last)), last.is_some_and(|last| claim.contains(last)))
}
