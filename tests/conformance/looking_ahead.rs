//! The reads that find records behind a backlog.

use std::time::Duration;

use keylane::{
    inner::{Handlers, Listed, NewRecord, Pick},
    partition::{Partition, PartitionSet},
};

use crate::{
    outbox::{Outbox, a_moment, record, retry_after},
    target::Target,
};

fn ids_of(rows: &[Listed]) -> Vec<i64> {
    rows.iter().map(|(id, _)| *id).collect()
}

pub(crate) async fn pages_list_what_is_pending_or_due<T: Target>(outbox: &Outbox<T>) {
    let ids = outbox.schedule_keys(&["due", "later", "it's \\ pending", "last"]).await;
    let (now, in_an_hour) = (retry_after(Duration::ZERO), retry_after(Duration::from_secs(3_600)));
    outbox.join().await.settle([(ids[0], 0, now), (ids[1], 0, in_an_hour)]).await;
    outbox.schedule(&[NewRecord { handler: "other".into(), ..record("due") }]).await;
    a_moment().await;
    let own = Handlers::Except(vec!["other".into()]);
    let list = async |partitions, after| outbox.store.list_ready(partitions, &own, after, 2).await.unwrap();
    let first = list(PartitionSet::ALL, i64::MIN).await;
    assert_eq!(
        (ids_of(&first.rows), first.listed_to, first.is_last()),
        (vec![ids[0], ids[2]], ids[2], false)
    );
    assert_eq!(first.rows[1].1.key, "it's \\ pending");
    let second = list(PartitionSet::ALL, first.listed_to).await;
    assert_eq!((ids_of(&second.rows), second.is_last()), (vec![ids[3]], true));
    let none = list(PartitionSet::ALL, second.listed_to).await;
    assert_eq!((none.rows.len(), none.listed_to, none.is_last()), (0, second.listed_to, true));
    assert_eq!(ids_of(&list([Partition::of("last")].into_iter().collect(), 0).await.rows), [ids[3]]);

    for (skip, first) in [(&[][..], Some(ids[2])), (&ids[2..3], Some(ids[3])), (&ids[2..], None)] {
        let pending = outbox.store.first_pending(PartitionSet::ALL, skip, &own, 0).await.unwrap();
        assert_eq!((ids_of(&pending.rows), pending.is_last()), (Vec::from_iter(first), first.is_none()));
        for partitions in
            [PartitionSet::ALL, ["due", "it's \\ pending", "last"].map(Partition::of).into_iter().collect()]
        {
            assert_eq!(outbox.store.find_head(partitions, skip, &own).await.unwrap().first, first);
        }
    }

    let read = outbox.store.read_ready(&ids, usize::MAX).await.unwrap();
    assert_eq!(Vec::from_iter(read.iter().map(|record| record.delivery.id)), [ids[0], ids[2], ids[3]]);
    assert!(outbox.store.read_ready(&ids, 0).await.is_err(), "over the limit of bytes");
}

pub(crate) async fn the_first_record_that_a_pick_would_pass_is_found_per_handler<T: Target>(
    outbox: &Outbox<T>,
) {
    outbox.schedule(&[NewRecord { handler: "other".into(), ..record("a") }]).await;
    outbox.schedule_keys(&["a", "a", "A", "a", "b", "a", "a"]).await;
    let rows = outbox.store.list_ready(PartitionSet::ALL, &Handlers::Every, 0, 100).await.unwrap().rows;
    let passed = async |picked: &[usize], skip: &[usize]| {
        let picked = Vec::from_iter(picked.iter().map(|at| rows[*at].clone()));
        let skip = Vec::from_iter(skip.iter().map(|at| rows[*at].0));
        let mut passed = outbox.store.first_passed(&picked, &skip).await.unwrap();
        passed.sort();
        Vec::from_iter(passed.iter().map(|found| rows.iter().position(|row| row == found).unwrap()))
    };
    assert_eq!(passed(&[5, 6], &[1]).await, [0, 2]);
    assert_eq!(passed(&[2, 6], &[0, 1]).await, [4]);
    assert!(passed(&[3, 5], &[]).await.is_empty());
    assert!(passed(&[2, 4], &[0, 1]).await.is_empty(), "later records are not passed");
}

/// With an open circuit in a group, the member's pending records are read, but not its due ones.
pub(crate) async fn a_due_record_waits_for_a_handler_whose_due_records_are_left_out<T: Target>(
    outbox: &Outbox<T>,
) {
    let other = || NewRecord { handler: "other".into(), ..record("a") };
    let due = |record| NewRecord { due: keylane::inner::Due::After(Duration::from_millis(1)), ..record };
    outbox.schedule(&[other(), due(other()), due(record("a"))]).await;
    a_moment().await;
    let rows = outbox.store.list_ready(PartitionSet::ALL, &Handlers::Every, 0, 100).await.unwrap().rows;
    let not_due = ["other".into()];
    for skip in [vec![], vec![rows[0].0]] {
        let pick = Pick { not_due: &not_due, ..Pick::new(&skip, 10) };
        assert!(outbox.store.fetch_due(PartitionSet::ALL, pick).await.unwrap().0.is_empty());
    }
    assert_eq!(outbox.store.first_passed(&rows[2..], &[rows[0].0]).await.unwrap(), rows[1..2]);
}

pub(crate) async fn later_due_records_do_not_fill_a_sample_of_older_ones<T: Target>(outbox: &Outbox<T>) {
    let due = |after| NewRecord { due: keylane::inner::Due::After(after), ..record("a") };
    // The later ids are due first.
    outbox.schedule(&[due(Duration::from_millis(500))]).await;
    outbox.schedule(&[due(Duration::from_millis(1)), due(Duration::from_millis(1))]).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    a_moment().await;
    let rows = outbox.store.list_ready(PartitionSet::ALL, &Handlers::Every, 0, 100).await.unwrap().rows;
    let sample = async |last, limit| {
        let pick = Pick { due_up_to: Some(last), ..Pick::new(&[], limit) };
        let (found, _) = outbox.store.fetch_due(PartitionSet::ALL, pick).await.unwrap();
        Vec::from_iter(found.iter().map(|record| record.delivery.id))
    };
    assert_eq!(sample(rows[0].0, 1).await, [rows[0].0]);
    assert_eq!(sample(rows[1].0, 10).await.len(), 2);
    assert!(sample(rows[0].0 - 1, 10).await.is_empty());
}
