//! How many partitions may move if a member joins, and leaves before the shares are judged.

use std::{collections::BTreeMap, ops::Range};

use keylane_checker::{Expect, Invariant, Takeover, What};

use crate::script::Script;

const CAUGHT: Option<Invariant> = Some(Invariant::Movement);

/// A history of claims that numbers their generations.
struct Cluster {
    history: Script,
    generations: BTreeMap<u16, i64>,
}

impl Cluster {
    /// The members have equal, contiguous shares, and then `new` joins.
    fn of(members: &[&str]) -> Self {
        let mut cluster = Self { history: Script::default().joined(members), generations: BTreeMap::new() };
        let start = |rank: u16| rank * 256 / u16::try_from(members.len()).unwrap();
        for (rank, member) in (0..).zip(members) {
            cluster = cluster.claim(member, start(rank)..start(rank + 1));
        }
        let cluster = cluster.settle();
        Self { history: cluster.history.joined(&["new"]), ..cluster }
    }

    fn claim(mut self, instance: &str, partitions: Range<u16>) -> Self {
        for partition in partitions {
            let generation = *self.generations.entry(partition).and_modify(|it| *it += 1).or_insert(1);
            self = self.then(What::Claimed { partition, instance: instance.to_owned(), generation });
        }
        self
    }

    fn release(mut self, partitions: Range<u16>) -> Self {
        for partition in partitions {
            let generation = self.generations[&partition];
            self = self.then(What::Unclaimed { partition, generation });
        }
        self
    }

    fn hand_over(self, partitions: Range<u16>, to: &str) -> Self {
        self.release(partitions.clone()).claim(to, partitions)
    }

    fn new_leaves(self) -> Self {
        self.then(What::Left { instance: "new".to_owned() })
    }

    fn new_drains(self) -> Self {
        self.then(What::Draining { instance: "new".to_owned() })
    }

    fn then(self, what: What) -> Self {
        Self { history: self.history.then(what), ..self }
    }

    fn settle(self) -> Self {
        (0..1_001).fold(self, |it, _| it.then(What::Saw { what: String::new() }))
    }

    fn judged(self) -> Option<Invariant> {
        let expect =
            Expect { takeover: Some(Takeover { bound: 1_000, settled: 1_000 }), ..Expect::default() };
        self.settle().history.judged(expect).err().map(|it| it.invariant)
    }
}

#[test]
fn its_share_moves_to_it_and_back() {
    let judged = |released, taken| {
        let shared = Cluster::of(&["a"]).release(0..released).claim("new", 0..taken);
        shared.new_leaves().claim("a", 0..released).judged()
    };
    // It may leave before it has claimed what was released for it.
    for taken in [0, 50, 128] {
        assert_eq!([judged(128, taken), judged(129, taken)], [None, CAUGHT], "{taken}");
    }
}

#[test]
fn each_member_claims_back_only_its_surplus() {
    let judged = |of_a: u16, of_b: u16| {
        let (of_a, of_b) = (128 - of_a..128, 128..128 + of_b);
        let shared = Cluster::of(&["a", "b"]).hand_over(of_a.start..of_b.end, "new");
        shared.new_leaves().claim("a", of_a).claim("b", of_b).judged()
    };
    assert_eq!([judged(43, 42), judged(42, 43)], [None; 2]);
    assert_eq!([judged(43, 43), judged(44, 41), judged(85, 0)], [CAUGHT; 3]);
    // Of three members, the last has the larger share.
    let shared = Cluster::of(&["a", "b", "c"]).hand_over(64..106, "new").hand_over(234..256, "new");
    assert_eq!(
        shared.new_leaves().claim("a", 64..85).claim("b", 85..106).claim("c", 234..256).judged(),
        None
    );
}

#[test]
fn no_partition_flaps() {
    let shared = || Cluster::of(&["a"]).hand_over(7..8, "new");
    assert_eq!(shared().new_leaves().claim("a", 7..8).judged(), None);
    assert_eq!(shared().hand_over(7..8, "new").new_leaves().claim("a", 7..8).judged(), CAUGHT);
    assert_eq!(shared().new_leaves().claim("a", 7..8).hand_over(7..8, "a").judged(), CAUGHT);
}

#[test]
fn a_member_that_stays_moves_its_share_once() {
    let shared = || Cluster::of(&["a"]).hand_over(0..128, "new");
    assert_eq!([shared().judged(), shared().hand_over(128..129, "a").judged()], [None, CAUGHT]);
}

#[test]
fn nothing_moves_back_while_it_is_active() {
    let shared = || Cluster::of(&["a"]).hand_over(0..128, "new");
    assert_eq!(shared().new_drains().hand_over(0..128, "a").new_leaves().judged(), None);
    assert_eq!(shared().hand_over(0..128, "a").new_drains().new_leaves().judged(), CAUGHT);
}

#[test]
fn its_share_may_return_between_its_crash_and_its_eviction() {
    let judged = |shared: Cluster| {
        shared.claim("a", 0..128).then(What::Evicted { instance: "new".to_owned() }).judged()
    };
    let shared = || Cluster::of(&["a"]).release(0..128);
    let crash = What::FaultBegan { fault: "crash".to_owned(), instance: Some("new".to_owned()) };
    assert_eq!([judged(shared().then(crash)), judged(shared())], [None, CAUGHT]);
}

#[test]
fn nothing_moves_if_it_leaves_after_the_shares_were_judged() {
    let left = || Cluster::of(&["a"]).new_drains().settle().new_leaves();
    assert_eq!([left().judged(), left().hand_over(0..1, "a").judged()], [None, CAUGHT]);
}
