//! What the planner fetches next, after answers and events.

mod polls;

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::{
    delivery::{
        fetch::{FetchResult, due::DueProgress},
        fixtures,
    },
    model::record::Record,
    rules::fetch::scan_plan::{Reading, Statement},
};

const CONFIG: usize = 64;

fn config() -> DeliveryConfig {
    DeliveryConfig { batch_size: CONFIG / 4, max_in_flight: CONFIG, ..DeliveryConfig::default() }
}

/// A planner of an instance that owns everything, with what it believes to be in memory.
struct Stage {
    planner: Planner,
    ownership: Ownership,
    now: Instant,
    in_memory: usize,
    /// Records that wait in the database.
    waiting: usize,
}

impl Stage {
    fn new() -> Self {
        let (ownership, now) = (fixtures::owning_all(), Instant::now());
        let planner = Planner::new(&config(), InstanceId::generate(), ListenState::default(), now);
        Self { planner, ownership, now, in_memory: 0, waiting: 0 }
    }

    /// Begins the next fetch, if the planner says so.
    fn begin(&mut self) -> Option<FetchRequest> {
        let in_memory = InMemory { records: self.in_memory, bytes: self.in_memory * 100 };
        let start = FetchStart::default();
        match self.planner.next(in_memory, |_| 0, &self.ownership, self.now) {
            FetchStep::Wait => None,
            FetchStep::CutQueues(_) => {
                self.planner.queues_cut(PartitionSet::EMPTY);
                None
            }
            FetchStep::FetchAll(budget) => {
                Some(self.planner.begin_all(budget, start, &fixtures::instance(&self.ownership)))
            }
            FetchStep::FetchPart(budget) => {
                Some(self.planner.begin_part(budget, start, &fixtures::instance(&self.ownership)))
            }
        }
    }

    fn take(&mut self, request: &FetchRequest, result: &FetchResult, admitted: usize) {
        self.planner.answered(request, result, PartitionSet::EMPTY, self.now);
        self.planner.admitted(request, result, result.records.len(), 0..admitted, self.now);
    }

    /// Answers a fetch with a record for each key, of which `admitted` are admitted.
    fn answer(&mut self, request: FetchRequest, keys: &[&str], (admitted, more): (usize, bool)) {
        let records = (1..).zip(keys).map(|(id, key)| Arc::new(fixtures::record(id, key))).collect();
        self.take(
            &request,
            &FetchResult { more, new: !keys.is_empty(), ..empty(&request, records) },
            admitted,
        );
    }

    /// Begins the next fetch, which must be of these partitions, and answers it.
    fn fetch_of(&mut self, partitions: PartitionSet, keys: &[&str], ends: (usize, bool)) {
        let request = self.begin().expect("a fetch is wanted");
        assert_eq!(request.partitions, partitions);
        self.answer(request, keys, ends);
    }

    /// Fetches if the planner says so, and has the database answer or fail.
    fn fetch(&mut self, fails: bool) -> Option<usize> {
        let request = self.begin()?;
        assert!(request.limit > 0 && !request.partitions.is_empty());
        assert!(request.partitions.without(self.ownership.owned()).is_empty(), "only what is owned");
        assert!(self.in_memory + request.limit <= CONFIG, "never more than memory takes");
        if fails {
            self.planner.failed(&request, self.now);
            return None;
        }
        let brought = request.limit.min(self.waiting);
        let records = (0..brought).map(|id| Arc::new(fixtures::record(id as i64 + 1, "a"))).collect();
        let (more, new) = (brought == request.limit, brought > 0);
        self.take(&request, &FetchResult { more, new, ..empty(&request, records) }, brought);
        self.in_memory += brought;
        self.waiting -= brought;
        Some(brought)
    }

    fn advance(&mut self) {
        self.now = self.now.max(self.planner.next_timer(self.now));
        self.planner.fire(self.in_memory, self.now);
    }
}

fn empty(request: &FetchRequest, records: Vec<Arc<Record>>) -> FetchResult {
    FetchResult { records, scope: request.stops.clone(), ..FetchResult::default() }
}

impl FetchRequest {
    fn is_part(&self) -> bool {
        matches!(self.kind, Kind::Part)
    }

    fn is_asked(&self) -> bool {
        !matches!(self.kind, Kind::All { asked: false, .. })
    }

    fn reading(&self) -> Reading {
        let Kind::All { reading, .. } = &self.kind else { panic!("only a fetch of all has a reading") };
        (**reading).clone()
    }
}

/// The partition of the key `a`, and all others.
fn one_and_others() -> (PartitionSet, PartitionSet) {
    let one: PartitionSet = [Partition::of("a")].into_iter().collect();
    (one, PartitionSet::ALL.without(one))
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(64) })]

    /// Whatever has failed, been cut or waited for: what waits is fetched in the end, and memory is kept.
    #[test]
    fn whatever_waits_is_fetched(steps in prop::collection::vec(0_u8..7, 1..60)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(async {
            let mut stage = Stage::new();
            for step in steps {
                match step {
                    0 => {
                        stage.waiting += 40;
                        stage.planner.want();
                    }
                    1 | 2 => drop(stage.fetch(false)),
                    3 => drop(stage.fetch(true)),
                    4 => stage.in_memory /= 2,
                    5 => stage.planner.mark_missed(PartitionSet::ALL),
                    _ => stage.advance(),
                }
            }
            stage.planner.want();
            for _ in 0..200 {
                stage.in_memory = 0;
                if stage.fetch(false).is_none() {
                    stage.advance();
                }
            }
            assert_eq!(stage.waiting, 0);
        });
    }
}

/// A fetch that nobody asks for is left out while the version of the database stays the same.
#[tokio::test(start_paused = true)]
async fn what_is_left_or_missed_is_fetched_though_nobody_commits() {
    let mut stage = Stage::new();
    let mut request = stage.begin().unwrap();
    let (none, all) = (PartitionSet::EMPTY, PartitionSet::ALL);
    for (more, missed, next) in [(true, none, None), (false, none, Some(7)), (false, all, None)] {
        stage.take(&request, &FetchResult { more, version: Some(7), ..empty(&request, Vec::new()) }, 0);
        stage.planner.mark_missed(missed);
        stage.planner.want();
        request = stage.begin().unwrap();
        assert!(matches!(request.kind, Kind::All { version, .. } if version == next), "{more} {missed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hot_partition_is_fetched_by_itself_until_it_has_no_more() {
    let (mut stage, (one, others)) = (Stage::new(), one_and_others());
    stage.planner.queues_cut(one);
    stage.fetch_of(one, &["a"], (1, true));
    stage.fetch_of(others, &[], (0, false));
    stage.fetch_of(one, &["a"], (1, false));
    stage.fetch_of(PartitionSet::ALL, &[], (0, false));
    assert!(stage.begin().is_none(), "nothing is wanted");
    stage.planner.queues_cut(one);
    stage.planner.want();
    stage.fetch_of(one, &["a"], (0, true));
    stage.fetch_of(others, &[], (0, false));
    assert!(stage.begin().is_none(), "it has brought nothing that could be admitted");
    stage.planner.released(one);
    stage.fetch_of(one, &["a"], (1, true));
}

/// The fetches of the other handlers have passed over the records of the hot one.
#[tokio::test(start_paused = true)]
async fn a_handler_that_is_no_longer_hot_is_looked_for_everywhere() {
    let mut stage = Stage::new();
    stage.fetch_of(PartitionSet::ALL, &[], (0, false));
    let cut = stage.planner.cut_handlers([(0, "h"), (1, "i")].into_iter(), |number| 40 - number, stage.now);
    assert_eq!(cut, (vec![0], CONFIG / 2));
    let request = stage.begin().expect("it is fetched by itself");
    assert_eq!((request.handlers.clone(), request.is_part()), (Handlers::Only("h".into()), true));
    assert!(request.due.is_some(), "no other fetch brings its due records");
    stage.answer(request, &["a"], (1, true));
    assert!(stage.planner.missed.is_empty());
    // Its next fetch brings all. From then on it is like the others.
    let others = stage.begin().expect("it is the others' turn");
    assert_eq!(others.handlers, Handlers::Except(vec!["h".into()]));
    stage.answer(others, &[], (0, false));
    let request = stage.begin().expect("there was more");
    assert_eq!(request.handlers, Handlers::Only("h".into()));
    stage.answer(request, &["a"], (1, false));
    assert_eq!(stage.planner.missed, PartitionSet::ALL);
    let request = stage.begin().expect("the others too");
    assert_eq!((request.is_part(), request.handlers), (false, Handlers::Every));
}

/// A search that walks over the records of hot handlers takes too long.
#[tokio::test(start_paused = true)]
async fn handlers_are_fetched_together_again_if_to_leave_one_out_takes_too_long() {
    let mut stage = Stage::new();
    stage.planner.cut_handlers([(0, "h"), (1, "i")].into_iter(), |number| 40 - number, stage.now);
    let request = stage.begin().expect("it is fetched by itself");
    stage.answer(request, &["a"], (1, true));
    let request = stage.begin().expect("then the others");
    assert_eq!(request.handlers, Handlers::Except(vec!["h".into()]));
    stage.now += Duration::from_secs(2);
    stage.answer(request, &[], (0, false));
    assert_eq!(stage.planner.missed, PartitionSet::ALL);
    assert_eq!(stage.begin().expect("all are wanted").handlers, Handlers::Every);
}

#[tokio::test(start_paused = true)]
async fn what_could_not_be_admitted_is_not_fetched_again_at_once() {
    let mut stage = Stage::new();
    stage.fetch_of(PartitionSet::ALL, &["a"], (1, true));
    stage.fetch_of(PartitionSet::ALL, &["a"], (0, true));
    assert!(stage.begin().is_none());
    stage.planner.want();
    stage.fetch_of(PartitionSet::ALL, &[], (0, true));
    stage.fetch_of(PartitionSet::ALL, &[], (0, false));
    stage.planner.want_due();
    let request = stage.begin().expect("due records are wanted");
    assert!(request.due.is_some() && !request.is_part() && !request.is_asked(), "others are not");
    let result = FetchResult {
        due_progress: DueProgress { is_full: true, ..DueProgress::default() },
        ..empty(&request, vec![Arc::new(fixtures::record(1, "a"))])
    };
    for (admitted, again) in [(0, false), (1, true)] {
        stage.planner.admitted(&request, &result, 1, 0..admitted, stage.now);
        assert_eq!(stage.planner.due_wanted, again, "{admitted}");
    }
}

#[tokio::test(start_paused = true)]
async fn partitions_take_turns_behind_the_last_record() {
    let mut stage = Stage::new();
    stage.fetch_of(PartitionSet::ALL, &["b", "a"], (2, true));
    let request = stage.begin().expect("there is more");
    let first = Partition::of("a").number().wrapping_add(1);
    let order = request.turns();
    assert_eq!((order[0].number(), order.len()), (first, 256));
    assert_eq!(order.last().copied(), Some(Partition::of("a")));
}

#[tokio::test(start_paused = true)]
async fn a_fetch_that_failed_leaves_all_to_the_next_one() {
    let (mut stage, (one, _)) = (Stage::new(), one_and_others());
    stage.advance();
    stage.fetch_of(PartitionSet::ALL, &[], (0, false));
    let key = Keys::from([(Partition::of("a"), "a".into())]);
    stage.planner.read_stops_again(key.clone());
    stage.planner.mark_missed(one);
    stage.planner.want();
    stage.planner.want_due();
    let request = stage.begin().expect("all is wanted");
    assert_eq!((&request.stops.keys, request.due.is_some(), request.is_asked()), (&key, true, true));
    stage.planner.failed(&request, stage.now);
    assert!(stage.begin().is_none(), "not at once");
    assert_eq!(stage.planner.next_timer(stage.now), stage.now + ERROR_PAUSE);
    stage.now += ERROR_PAUSE;
    let request = stage.begin().expect("after a pause");
    assert_eq!((&request.stops.keys, request.due.is_some(), request.is_asked()), (&key, true, true));
}

/// A lane is released in steps: its partition becomes hot.
#[tokio::test(start_paused = true)]
async fn a_lane_that_is_released_in_steps_is_fetched_by_itself() {
    let (mut stage, (one, others)) = (Stage::new(), one_and_others());
    let request = stage.begin().expect("the first fetch");
    let result = empty(&request, Vec::new());
    stage.planner.answered(&request, &result, one, stage.now);
    stage.planner.admitted(&request, &result, 0, 0..0, stage.now);
    stage.fetch_of(one, &["a"], (1, true));
    stage.fetch_of(others, &[], (0, false));
    stage.fetch_of(one, &["a"], (0, true));
    stage.planner.close(|_| false);
    stage.planner.want();
    stage.fetch_of(PartitionSet::ALL, &[], (0, false));
}

#[tokio::test(start_paused = true)]
async fn large_payloads_make_the_next_fetch_smaller() {
    let mut stage = Stage::new();
    let request = stage.begin().expect("the first fetch");
    assert_eq!(request.limit, CONFIG / 4);
    let large = |id| Arc::new(Record { payload: vec![0; 8 << 20], ..fixtures::record(id, "a") });
    let result = FetchResult { more: true, ..empty(&request, vec![large(1), large(2)]) };
    stage.take(&request, &result, 2);
    // A quarter of 64 MiB, for records of 8 MiB.
    assert_eq!(stage.begin().expect("there is more").limit, 2);
}
