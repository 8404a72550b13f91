//! Single records from anywhere in a backlog, with which an open circuit tests its target.

use std::time::Duration;

use keylane::{
    inner::{Handlers, NewRecord, Pick},
    partition::{Partition, PartitionSet},
};

use crate::{
    outbox::{Outbox, a_moment, record, retry_after, stop},
    target::Target,
};

pub(crate) async fn a_sample_is_a_record_that_could_be_called<T: Target>(outbox: &Outbox<T>) {
    let ids = outbox.schedule_keys(&["due", "free", "stopped", "stopped", "later"]).await;
    let mut worker = outbox.join().await;
    let (now, in_an_hour) = (retry_after(Duration::ZERO), retry_after(Duration::from_secs(3_600)));
    worker.settle([(ids[0], 0, now), (ids[2], 0, stop()), (ids[4], 0, in_an_hour)]).await;
    outbox.schedule(&[NewRecord { handler: "other".into(), ..record("free") }]).await;
    a_moment().await;
    let own = Handlers::Except(vec!["other".into()]);
    let sample = async |partitions, skip: &[i64], place| {
        let pick = Pick { handlers: &own, ..Pick::new(skip, 1) };
        outbox.store.sample(partitions, pick, place).await.unwrap()
    };
    assert_eq!(sample(PartitionSet::ALL, &[ids[2]], 1.0).await, Some(ids[1]));
    assert_eq!(sample(PartitionSet::ALL, &[ids[2], ids[1]], 1.0).await, Some(ids[0]));
    assert_eq!(sample(PartitionSet::ALL, &[], 0.0).await, Some(ids[0]));
    assert_eq!(sample([Partition::of("later")].into_iter().collect(), &[], 1.0).await, None);
}

pub(crate) async fn a_probe_is_the_first_record_of_its_key<T: Target>(outbox: &Outbox<T>) {
    outbox.schedule(&[NewRecord { handler: "other".into(), ..record("order-1") }]).await;
    let ids = outbox.schedule_keys(&["order-1", "order-2", "order-1", "order-3"]).await;
    let (now, in_an_hour) = (retry_after(Duration::ZERO), retry_after(Duration::from_secs(3_600)));
    outbox.join().await.settle([(ids[1], 0, now), (ids[3], 0, in_an_hour)]).await;
    a_moment().await;
    let (own, mut firsts) = (Handlers::Except(vec!["other".into()]), Vec::new());
    for id in &ids {
        firsts.push(outbox.store.first_of_key(*id, &own).await.unwrap().map(|record| record.delivery.id));
    }
    assert_eq!(firsts, [Some(ids[0]), Some(ids[1]), Some(ids[0]), None]);
}
