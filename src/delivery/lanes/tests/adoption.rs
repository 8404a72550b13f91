//! Members that were blocked separately before they became a group.

use std::collections::BTreeSet;

use super::*;

fn record(id: RecordId, key: &str, handler: &str) -> Record {
    let mut record = fixtures::record(id, key);
    record.delivery.handler = handler.into();
    record
}

fn blocked(id: RecordId, handler: &str) -> Stop {
    let lane = record(id, "a", handler).lane();
    Stop { lane, record: id, addressee: fixtures::addressee(handler), ..stop("a", StopReason::Blocked, 0) }
}

impl Stage {
    /// On key `a`, record 1 has blocked the member `x`, and record 2 the member `y`. Then `x` was repaired.
    fn adopting() -> Self {
        let registry = fixtures::group(["x", "y"]);
        let mut stage = Self {
            entry: Arc::clone(registry.entry("x", "t").unwrap()),
            lanes: Lanes::new(3, fixtures::shares(), registry.groups.clone()),
            ..Self::new()
        };
        stage.list(&[blocked(1, "x"), blocked(2, "y")]);
        stage.list(&[blocked(2, "y")]);
        stage.effects();
        stage
    }

    /// One fetch from a table with these stops and pending records. It reads only the stops that were asked for.
    fn fetch_from(&mut self, stops: &[Stop], pending: &[(RecordId, &str, &str)]) {
        let scope = Scope { keys: self.effects().stops, ..Scope::default() };
        let seq = self.lanes.begin_fetch().seq;
        self.lanes.take_stops(stops, seq, &scope);
        for (id, key, handler) in pending {
            let (record, permit) = (record(*id, key, handler), self.ownership.permit(Partition::of(key)));
            self.lanes.admit(Arc::new(record), Duration::ZERO, permit, Some(&self.entry));
        }
        self.lanes.end_fetch();
    }
}

#[tokio::test(start_paused = true)]
async fn events_after_an_erasure_have_the_order_of_the_group() {
    let mut stage = Stage::adopting();
    for _ in 0..3 {
        stage.fetch_from(&[], &[(3, "a", "y"), (4, "a", "x"), (5, "a", "y")]);
        stage.run(completed);
    }
    assert_eq!(stage.waiting(), [(3, "complete"), (4, "complete"), (5, "complete")]);
}

#[tokio::test(start_paused = true)]
async fn a_blocked_member_delays_the_others_by_one_fetch_under_constant_traffic() {
    let (mut stage, mut pending) = (Stage::adopting(), Vec::new());
    for id in [10, 20, 30] {
        pending.extend([(id, "a", "y"), (id + 1, "a", "x"), (id + 2, "a", "y"), (id + 3, "b", "x")]);
        stage.fetch_from(&[blocked(2, "y")], &pending);
        stage.run(completed);
    }
    let writes = stage.waiting();
    let ids = |kind| BTreeSet::from_iter(writes.iter().filter(|it| it.1 == kind).map(|it| it.0));
    assert!(ids("hold").is_superset(&[10, 12, 20, 22].into()), "{writes:?}");
    assert!(ids("complete").is_superset(&[11, 21, 13, 23, 33].into()), "{writes:?}");
}
