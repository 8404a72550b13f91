//! One fetch from the database: first the stops, then the due records, then the pending records.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{
    due::{DueRead, read_due},
    lookahead::{Listings, PAGE, PASSES, Round, Sample, in_order},
    range_search::Step,
    request::{FetchRequest, FetchResult, Kind, Selection},
};
use crate::{
    delivery::absences::{Missing, Sighting},
    handler::Groups,
    model::record::{Record, RecordId},
    partition::PartitionSet,
    rules::fetch::{
        scan_plan::{Reading, Statement},
        slices::Slices,
    },
    store::{Handlers, IdScan, Listed, Listing, Pick, STOPS_PER_READ, Store, StoreError},
};

/// A search for the head reads past the records of handlers that are left out, in no order. For more partitions than this it is
/// cheaper to let the scan return to those records and pass them in id order.
const FEW_PARTITIONS: usize = 16;

/// Reads from the database. The stops are read before the records: if the list does not name a lane, no other
/// instance has stopped that lane when the records are read. This instance knows its own stops.
pub(crate) async fn fetch(store: &dyn Store, request: &FetchRequest, selection: &Selection) -> FetchResult {
    let probe = selection.probe.as_ref().map(|(search, _)| (search.handler, None));
    let mut result = FetchResult { probe, scope: request.stops.clone(), ..FetchResult::default() };
    let filled = async {
        fill(store, request, selection, &mut result).await?;
        if let Some((search, partitions)) = &selection.probe
            && !partitions.is_empty()
            && let Some(id) = search.run(store, *partitions).await?
        {
            result.probe = Some((search.handler, store.first_of_key(id, &search.members).await?));
        }
        place_unknown(store, &selection.registry.groups, &mut result).await?;
        read_reports(store, selection, &mut result).await
    };
    result.error = filled.await.err();
    result
}

/// Decides whether the handlers that this build lacks can be members of a group. Their routes are read after their
/// records, because a rollout may have just published them.
async fn place_unknown(
    store: &dyn Store,
    groups: &Groups,
    result: &mut FetchResult,
) -> Result<(), StoreError> {
    let unknown = BTreeSet::from_iter(result.handlers().filter(|id| groups.needs_placing(id)).cloned());
    if !unknown.is_empty() {
        let published = store.routes().await?;
        unknown.iter().for_each(|id| groups.place(id, &published));
        result.has_placed = true;
    }
    Ok(())
}

/// Reads what the live workers have, if this build lacks the handler or the type of something that was read.
async fn read_reports(
    store: &dyn Store,
    selection: &Selection,
    result: &mut FetchResult,
) -> Result<(), StoreError> {
    let missing = result.addressees().filter_map(|(id, of)| Missing::of(&selection.registry, id, of));
    let missing = BTreeSet::from_iter(missing);
    if selection.wants_reports || !missing.is_empty() {
        result.sighting = Some(Sighting::read(store, missing).await?);
    }
    Ok(())
}

async fn fill(
    store: &dyn Store,
    request: &FetchRequest,
    selection: &Selection,
    result: &mut FetchResult,
) -> Result<(), StoreError> {
    let FetchRequest { kind, partitions, stops, skip, limit, bytes, .. } = request;
    if let Kind::All { reading, version, .. } = kind {
        (result.reading, result.version) = (Some(reading.clone()), *version);
        if request.is_speculative() {
            // The version is read before the records: a commit in between is fetched once more.
            result.version = store.version().await?;
            if version.is_some() && result.version == *version {
                return Ok(());
            }
        }
    }
    if !stops.partitions.is_empty() {
        let (waiting, searched) = store.without_handler(stops.partitions).await?;
        (result.stops, result.scope.partitions) = store.first_stops(searched, STOPS_PER_READ).await?;
        result.recalled = waiting;
        result.recalled.retain(|it| {
            result.scope.partitions.contains(it.lane.partition)
                && selection.registry.entry(&it.lane.handler, &it.record_type).is_some()
        });
        result.suspicions = store.suspicions(result.scope.partitions).await?;
    }
    if !stops.keys.is_empty() {
        result.stops.extend(store.stops_of(&Vec::from_iter(stops.keys.iter().cloned())).await?);
    }
    if partitions.is_empty() {
        return Ok(());
    }
    let (handlers, not_due) = (&selection.pending, &selection.not_due);
    let mut pick = Pick { handlers, not_due, bytes: *bytes, ..Pick::new(skip, *limit) };
    if let Some(due) = request.due {
        // However many retries are due, new records get half of the fetch.
        let half = Pick { limit: limit.div_ceil(2), ..pick };
        (result.records, result.due_progress) = read_due(store, due, half).await?;
        result.cluster_changes = result.due_progress.cluster_changes;
    }
    pick = pick.after(&result.records);
    result.due = result.records.len();
    if let Kind::Lookahead(round) = kind {
        // The picked records were listed before this check, so it sees every record that was committed before them.
        if !round.picked.is_empty() {
            result.found.passed = store.first_passed(&round.picked, skip).await?;
        }
        let free = in_order(&round.picked, &result.found.passed, &selection.registry.groups);
        result.records.extend(read_picked(store, free, pick).await?);
        result.due = result.records.len();
        result.found.is_due_slow = request.due.map(|_| !result.due_progress.unread.is_empty());
        let slices = result.due_progress.slices.unwrap_or(round.slices);
        return list_pages(store, round, (*partitions, slices), pick, &mut result.found).await;
    }
    if let Some((step, reading)) = request.search.zip(result.reading.as_mut()) {
        result.search = search_range(store, step, reading, *partitions, pick).await?;
    }
    let (pending, more) = loop {
        let read = match &mut result.reading {
            Some(reading) => {
                let learned = (&mut result.walked, &mut result.is_partial);
                from_the_watermark(store, reading, request, pick, learned).await
            }
            None => by_partition(store, request, pick, &mut result.walked).await,
        };
        match read {
            Ok(found) => break found,
            Err(error) => pick.limit = error.into_smaller_limit(pick.limit)?,
        }
    };
    (result.more, result.new) = (more || result.due_progress.is_full, !pending.is_empty());
    result.records.extend(pending);
    Ok(())
}

async fn read_picked(
    store: &dyn Store,
    mut free: Vec<Listed>,
    pick: Pick<'_>,
) -> Result<Vec<Arc<Record>>, StoreError> {
    while !free.is_empty() {
        match store.read_ready(&Vec::from_iter(free.iter().map(|(id, _)| *id)), pick.bytes).await {
            Ok(mut records) => {
                // An id may have been reused for a lane that was not checked.
                records.retain(|record| free.binary_search(&(record.delivery.id, record.lane())).is_ok());
                return Ok(records);
            }
            Err(error) => free.truncate(error.into_smaller_limit(free.len())?),
        }
    }
    Ok(Vec::new())
}

async fn list_pages(
    store: &dyn Store,
    round: &Round,
    (partitions, slices): (PartitionSet, Slices),
    pick: Pick<'_>,
    found: &mut Listings,
) -> Result<(), StoreError> {
    // Rounds leave out the due records of saturated handlers, so only a sweep brings those of quiet tenants, and the
    // delayed events of the group's other members.
    let seeks_due = !pick.not_due.is_empty();
    let mut listings: [Option<Listing>; PASSES] = Default::default();
    for (page, slot) in round.pages.iter().zip(&mut listings) {
        let Some(page) = page else { continue };
        let (after, sample) = match page.after {
            Some(after) => (after, page.sample),
            None => {
                let after = start_of_sweep(store, partitions, pick.skip, seeks_due).await?;
                (after, Some(Sample { up_to: after, partitions }))
            }
        };
        let listing = slot.insert(store.list_ready(partitions, pick.handlers, after, PAGE).await?);
        if let Some(Sample { up_to, partitions }) = sample.filter(|_| seeks_due) {
            // Older due records are sampled. They only become rows of the listing, to be picked and checked like the others.
            // The sweep lists the later ones anyway, and a backlog of those would fill the sample.
            let read = DueRead { partitions, first: round.first_sampled, slices: Some(slices) };
            let (due, progress) =
                read_due(store, read, Pick { not_due: &[], due_up_to: Some(up_to), ..pick }).await?;
            listing.rows.extend(due.iter().map(|record| (record.delivery.id, record.lane())));
            listing.rows.sort_unstable_by_key(|(id, _)| *id);
            found.sample =
                Some(Sample { up_to, partitions: progress.unread }).filter(|it| !it.partitions.is_empty());
            found.next_sampled = (progress.is_full || found.sample.is_some()).then_some(progress.next);
        }
    }
    found.listings = listings;
    Ok(())
}

/// The id after which a sweep lists. It skips what precedes the backlog, where completed and delayed records may fill any
/// part of the table.
async fn start_of_sweep(
    store: &dyn Store,
    partitions: PartitionSet,
    in_memory: &[RecordId],
    seeks_due: bool,
) -> Result<RecordId, StoreError> {
    let head = store.find_head(partitions, in_memory, &Handlers::Every).await?;
    let after = head.first.map_or(head.horizon.last_id, |first| first.saturating_sub(1));
    // A backlog of due records has no pending head, but it begins about where those in memory do.
    let oldest = in_memory.iter().min().filter(|_| seeks_due);
    Ok(oldest.map_or(after, |oldest| after.min(*oldest)))
}

/// Takes a step of a range search. Returns the next one, unless it has found the head or reached the end of the table.
async fn search_range(
    store: &dyn Store,
    step: Step,
    reading: &mut Reading,
    partitions: PartitionSet,
    pick: Pick<'_>,
) -> Result<Option<Step>, StoreError> {
    let after = match step {
        Step::First => start_of_sweep(store, partitions, pick.skip, false).await?,
        Step::After(after) => after,
    };
    let listing = store.first_pending(partitions, pick.skip, pick.handlers, after).await?;
    if let Some((head, _)) = listing.rows.first() {
        reading.lower(*head);
        return Ok(None);
    }
    Ok((!listing.is_last()).then_some(Step::After(listing.listed_to)))
}

/// Pending records from the watermark on, and whether there may be more.
async fn from_the_watermark(
    store: &dyn Store,
    reading: &mut Reading,
    request: &FetchRequest,
    pick: Pick<'_>,
    (walked, is_partial): (&mut Option<(usize, Duration)>, &mut bool),
) -> Result<(Vec<Arc<Record>>, bool), StoreError> {
    let (partitions, list) = (request.partitions, reading.listed(pick.limit));
    loop {
        let (statement, mut scan) = (reading.next(), None);
        match statement {
            Statement::AllocateXid => reading.allocated(store.allocate_xid().await?),
            Statement::FindBystanders(of) => reading.bystanders_found(store.find_bystanders(&of).await?),
            Statement::FindHead(of) => {
                let began = Instant::now();
                let handlers = if of.len() <= FEW_PARTITIONS { pick.handlers } else { &Handlers::Every };
                let head = store.find_head(of, pick.skip, handlers).await?;
                // The time that a backlog adds says nothing about the searches of polls.
                *walked = (*handlers == Handlers::Every).then(|| (of.len(), began.elapsed()));
                reading.head_found(&head);
            }
            Statement::FetchByPartition => return by_partition(store, request, pick, walked).await,
            Statement::ScanById { from, reach, ref open, lists, ref ahead } => {
                let (list, ahead) = (if lists { list } else { 0 }, ahead.as_deref());
                scan = Some(IdScan { partitions, from, reach, within: &[], list, open, ahead, pick });
            }
            Statement::ScanOthers { ref within, ref open } => {
                let from = within.first().map_or(0, |(first, _)| *first);
                let reach = within.last().map_or(0, |(_, last)| last.saturating_add(1) - from);
                scan = Some(IdScan { partitions, from, reach, within, list, open, ahead: None, pick });
            }
        }
        let Some(scan) = scan else { continue };
        let (records, horizon) = store.scan_by_id(scan).await?;
        let found = (records.len(), records.last().map(|record| record.delivery.id));
        // A scan that has begun too late is discarded.
        if let Some(more) = reading.scanned(pick.limit, found, &horizon) {
            *is_partial = horizon.is_partial;
            return Ok((records, more));
        }
    }
}

/// Pending records of each partition from its head, and whether there may be more.
async fn by_partition(
    store: &dyn Store,
    request: &FetchRequest,
    pick: Pick<'_>,
    walked: &mut Option<(usize, Duration)>,
) -> Result<(Vec<Arc<Record>>, bool), StoreError> {
    let began = Instant::now();
    let records = store.fetch_by_partition(&request.turns(), pick).await?;
    if records.is_empty() {
        *walked = Some((request.partitions.len(), began.elapsed()));
    }
    let more = records.len() >= pick.limit;
    Ok((records, more))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        delivery::{fixtures, scope::Scope},
        memory::MemoryPool,
        model::record::{Change, Due, OnFailure, Settlement},
        partition::Partition,
        rules::fetch::scan_plan::Readings,
        store::NewInstance,
    };

    const DUE: DueRead = DueRead { partitions: PartitionSet::ALL, first: 0, slices: None };

    fn all(readings: &mut Readings, asked: bool) -> Kind {
        let reading = readings.begin(PartitionSet::ALL, PartitionSet::EMPTY, false).into();
        Kind::All { reading, asked, version: None }
    }

    fn request(limit: usize, skip: &BTreeSet<RecordId>) -> FetchRequest {
        FetchRequest {
            kind: all(&mut Readings::default(), true),
            bytes: usize::MAX,
            seq: 1,
            began: Duration::ZERO,
            partitions: PartitionSet::ALL,
            first: 0,
            due: Some(DUE),
            search: None,
            stops: Scope::default(),
            generations: Vec::new(),
            skip: skip.iter().copied().collect(),
            limit,
            handlers: Handlers::Every,
        }
    }

    async fn fetched(pool: &MemoryPool, request: FetchRequest) -> FetchResult {
        let (pending, not_due, registry) = (Handlers::Every, Vec::new(), fixtures::group(["h", "i"]));
        fetch(
            &*fixtures::store(pool),
            &request,
            &Selection { pending, not_due, registry, wants_reports: false, probe: None },
        )
        .await
    }

    /// If its limit cuts a fetch short, the result says what is to be fetched again at once.
    #[tokio::test(start_paused = true)]
    async fn a_fetch_brings_what_is_due_first_and_tells_what_is_left() {
        let pool = MemoryPool::new();
        let later = Due::After(Duration::from_secs(1));
        fixtures::schedule(&pool, &[later, later, later, Due::Now, Due::Now]).await;
        tokio::time::advance(Duration::from_secs(2)).await;
        let mut brought = BTreeSet::new();
        let mut told = Vec::new();
        loop {
            let result = fetched(&pool, request(2, &brought)).await;
            let ids: Vec<RecordId> = result.records.iter().map(|record| record.delivery.id).collect();
            brought.extend(&ids);
            told.push((ids, result.new, result.more, result.due_progress.is_full));
            if !result.more {
                break;
            }
        }
        // Due records take half of a fetch: they cannot delay pending ones for ever.
        let expected = [
            (vec![1, 4], true, true, true),
            (vec![2, 5], true, true, true),
            (vec![3], false, true, true),
            (vec![], false, false, false),
        ];
        assert_eq!(told, expected);
    }

    #[test]
    fn a_fetch_that_nothing_asks_for_is_speculative() {
        let kind = |asked| all(&mut Readings::default(), asked);
        let unasked = || FetchRequest { kind: kind(false), due: None, ..request(1, &BTreeSet::new()) };
        assert!(unasked().is_speculative());
        assert!(!FetchRequest { kind: kind(true), ..unasked() }.is_speculative());
        assert!(!FetchRequest { due: Some(DUE), ..unasked() }.is_speculative());
        let stops = Scope { partitions: PartitionSet::ALL, ..Scope::default() };
        assert!(!FetchRequest { stops, ..unasked() }.is_speculative());
    }

    /// A fetch of a part reads each partition from its head; the time of an empty one shows how long that takes.
    #[tokio::test(start_paused = true)]
    async fn a_part_is_read_from_its_heads() {
        let pool = MemoryPool::new();
        fixtures::schedule(&pool, &[Due::Now, Due::Now]).await;
        let part = |limit, skip: &[RecordId]| FetchRequest {
            kind: Kind::Part,
            ..request(limit, &skip.iter().copied().collect())
        };
        let first = fetched(&pool, part(1, &[])).await;
        assert_eq!((first.records.len(), first.more, first.walked), (1, true, None));
        let second = fetched(&pool, part(2, &[1])).await;
        assert_eq!((second.records.len(), second.more, second.walked), (1, false, None));
        let none = fetched(&pool, part(2, &[1, 2])).await;
        assert_eq!((none.records.len(), none.more), (0, false));
        let exhausts = |request: FetchRequest| [&first, &second].map(|it| request.is_exhausted_by(it));
        assert_eq!(exhausts(part(1, &[])), [false, true]);
        assert_eq!(exhausts(request(1, &BTreeSet::new())), [false; 2]);
        assert_eq!(
            exhausts(FetchRequest { handlers: Handlers::Only("h".into()), ..part(1, &[]) }),
            [false; 2]
        );
        assert_eq!(none.walked.map(|(partitions, _)| partitions), Some(256));
    }

    /// A lane is blocked, and the process that called its record has crashed.
    #[tokio::test(start_paused = true)]
    async fn stops_and_suspicions_are_read_where_they_are_not_known() {
        let pool = MemoryPool::new();
        fixtures::schedule(&pool, &[Due::Now]).await;
        let (store, fence) = (fixtures::store(&pool), fixtures::fence());
        let (id, name, version) = (fence.instance, String::new(), String::new());
        store.join(&NewInstance { id, name, version, fence_rows: 1 }).await.unwrap();
        store.track_call(id, Partition::of("a"), 1).await.unwrap();
        let change = Change::Fail { error: String::new(), lane: OnFailure::Block, counted: true };
        store.settle(fence, &[Settlement { id: 1, event: None, failures: 0, change }]).await.unwrap();
        let beat = store.view().await.unwrap().members[0].beat;
        assert!(store.evict(id, Some(beat)).await.unwrap());
        let found = async |partitions, keys: &[&str]| {
            let keys = keys.iter().map(|key| (Partition::of(key), (*key).into())).collect();
            let request = FetchRequest { stops: Scope { partitions, keys }, ..request(1, &BTreeSet::new()) };
            let result = fetched(&pool, request).await;
            (result.stops.len(), result.suspicions.len())
        };
        let (all, none) = (PartitionSet::ALL, PartitionSet::EMPTY);
        assert_eq!(found(none, &["b"]).await, (0, 0));
        assert_eq!(found(none, &["a"]).await, (1, 0));
        assert_eq!(found(all, &[]).await, (1, 1));
    }

    /// With a known watermark a fetch reads from there on, and searches for no head.
    #[tokio::test(start_paused = true)]
    async fn a_fetch_goes_on_where_the_last_one_has_ended() {
        let (pool, mut readings) = (MemoryPool::new(), Readings::default());
        fixtures::schedule(&pool, &[Due::Now, Due::Now]).await;
        let mut brought = BTreeSet::new();
        let mut walked = Vec::new();
        for _ in 0..3 {
            let kind = all(&mut readings, true);
            let result = fetched(&pool, FetchRequest { kind, ..request(9, &brought) }).await;
            readings.end(result.reading.as_ref().unwrap());
            brought.extend(result.records.iter().map(|record| record.delivery.id));
            walked.push(result.walked.is_some());
        }
        assert_eq!((brought.len(), walked), (2, vec![true, false, false]));
    }
}
