//! Stopped lanes are read a page or a key at a time.

use std::collections::BTreeSet;

use keylane::{
    inner::{Change, NewRecord},
    partition::{Partition, PartitionSet},
};

use crate::{
    outbox::{Outbox, record, settlement, stop},
    target::Target,
};

/// Keys of one partition that collations order differently, and that need escaping.
fn awkward_keys() -> Vec<String> {
    let of_first = |stem: &str| {
        let mut keys = (0..).map(|number| format!("{stem}{number}"));
        keys.find(|key| Partition::of(key) == Partition::of("a")).unwrap()
    };
    ["a", "A", "b ", "B", "_", "'", "\"\\", "{limit}", "é", "🔑"].map(of_first).into()
}

/// Stops three lanes of each key.
async fn stop_all<T: Target>(outbox: &Outbox<T>, keys: &[String]) {
    let lanes =
        keys.iter().flat_map(|key| ["x", "y", "z"].map(|id| NewRecord { handler: id.into(), ..record(key) }));
    let records = Vec::from_iter(lanes);
    outbox.schedule(&records).await;
    let stops =
        outbox.pending().await.iter().map(|record| settlement((record.delivery.id, 0, stop()))).collect();
    outbox.join().await.settle_all(stops).await;
}

pub(crate) async fn stops_are_read_in_pages_of_whole_partitions<T: Target>(outbox: &Outbox<T>) {
    let keys = [awkward_keys(), Vec::from_iter((0..6).map(|number| format!("order-{number}")))].concat();
    stop_all(outbox, &keys).await;
    for limit in [2, 3, 7, 35, 100] {
        let (mut left, mut lanes, mut pages) = (PartitionSet::ALL, Vec::new(), 0);
        while !left.is_empty() {
            let (stops, read) = outbox.store.first_stops(left, limit).await.unwrap();
            let partitions = BTreeSet::from_iter(stops.iter().map(|stop| stop.lane.partition));
            assert!(stops.len() < limit || partitions.len() == 1, "{limit}: {stops:?}");
            assert!(partitions.iter().all(|partition| read.contains(*partition)), "{limit}");
            lanes.extend(stops.into_iter().map(|stop| stop.lane));
            (left, pages) = (left.without(read), pages + 1);
        }
        assert_eq!((lanes.len(), BTreeSet::from_iter(&lanes).len()), (48, 48), "{limit}");
        assert_eq!(pages == 1, limit == 100);
    }
}

pub(crate) async fn stops_are_read_by_key<T: Target>(outbox: &Outbox<T>) {
    let keys = awkward_keys();
    stop_all(outbox, &keys).await;
    for key in &keys {
        let wanted = [key.as_str(), "absent"].map(|key| (Partition::of(key), key.into()));
        let stops = outbox.store.stops_of(&wanted).await.unwrap();
        assert_eq!(stops.len(), 3, "{key}");
        assert!(stops.iter().all(|stop| *stop.lane.key == **key && stop.addressee.is_some()), "{key}");
    }
}

/// A late commit or a delayed record can put an older record behind a newer one.
pub(crate) async fn records_older_than_their_stop_return<T: Target>(outbox: &Outbox<T>) {
    let ids = outbox.schedule_keys(&["order-1", "order-1", "order-1", "order-2", "order-2"]).await;
    let (mut worker, hold) = (outbox.join().await, |id, behind| (id, 0, Change::Hold { behind }));
    worker.settle([(ids[1], 0, stop()), (ids[3], 0, stop())]).await;
    worker.settle([hold(ids[0], ids[1]), hold(ids[2], ids[1]), hold(ids[4], ids[3])]).await;
    worker.settle([(ids[1], 1, Change::CompleteAndResume), (ids[3], 1, Change::CompleteAndResume)]).await;
    assert_eq!(outbox.pending_ids("order-1").await, [ids[0], ids[2]]);
    assert_eq!(outbox.pending_ids("order-2").await, [ids[4]]);
}
