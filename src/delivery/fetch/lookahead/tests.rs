//! Sweeps and tails over a table, without a database.

use super::*;
use crate::delivery::fixtures;

fn row(id: RecordId, key: &str) -> Listed {
    (id, fixtures::record(id, key).lane())
}

/// A lookahead over a table, on a clock that moves only between rounds.
struct Stage {
    lookahead: Lookahead,
    table: Vec<Listed>,
    /// The records that would only wait.
    slow: Vec<RecordId>,
    now: Instant,
    listed: usize,
}

impl Stage {
    fn new(table: impl IntoIterator<Item = Listed>, slow: &[RecordId]) -> Self {
        let (now, table) = (Instant::now(), table.into_iter().collect());
        Self { lookahead: Lookahead::new(now), table, slow: slow.to_vec(), now, listed: 0 }
    }

    /// Plays rounds for this long. Picked records leave the table; returns their ids.
    fn play(&mut self, time: Duration) -> Vec<RecordId> {
        let (until, groups, mut picked) = (self.now + time, Groups::default(), Vec::new());
        while self.now < until {
            assert!(self.lookahead.is_due(true, self.now));
            let need = |(id, _): &Listed| if self.slow.contains(id) { Need::Later } else { Need::Now };
            if let Some(round) =
                self.lookahead.begin(PartitionSet::ALL, 50, &groups, need, Quotas::default(), self.now)
            {
                self.table.retain(|row| !round.picked.contains(row));
                picked.extend(round.picked.iter().map(|(id, _)| *id));
                let listings = round.pages.map(|page| {
                    let page = page?;
                    let rows = self.table.iter().filter(|(id, _)| Some(*id) > page.after).take(PAGE);
                    let highest = self.table.last().map_or(0, |(id, _)| *id).max(page.after.unwrap_or(0));
                    let listing = Listing::new(rows.cloned().collect(), PAGE, highest, highest);
                    self.listed += listing.rows.len();
                    Some(listing)
                });
                self.lookahead.end(Listings { listings, ..Listings::default() }, &groups, self.now);
            }
            self.now = self.lookahead.next_round().unwrap();
        }
        picked
    }
}

#[test]
fn nothing_is_picked_behind_a_record_that_was_passed_over() {
    let table = [row(1, "a"), row(2, "a"), row(3, "b"), row(4, "a"), row(5, "b")];
    assert_eq!(Stage::new(table, &[2]).play(TICK), [1, 3, 5]);
}

#[test]
fn a_long_lane_gets_one_run_per_sweep_and_hides_no_other() {
    let table = (1..=10_000).map(|id| row(id, "hot")).chain([row(10_001, "quiet")]);
    assert_eq!(Stage::new(table, &[]).play(TICK), Vec::from_iter((1..=32).chain([10_001])));
}

#[test]
fn new_records_are_found_without_listing_the_backlog_and_late_ones_by_the_next_sweep() {
    let mut stage = Stage::new((10..=10_000).map(|id| row(id, "hot")), &[10]);
    assert!(stage.play(TAIL_OVERLAP + 2 * TICK).is_empty());
    let swept = stage.listed;
    stage.table.insert(0, row(1, "late"));
    stage.table.push(row(10_002, "new"));
    assert_eq!(stage.play(TICK), [10_002]);
    stage.table.push(row(10_001, "slightly late"));
    assert_eq!((stage.play(TICK), stage.listed - swept), (vec![10_001], 2));
    assert_eq!(stage.play(LEAST_SWEEP_PAUSE), [1]);
}

#[test]
fn the_newest_records_do_not_wait_for_the_first_sweep() {
    let table = (1..=100_000).map(|id| row(id, "hot")).chain([row(100_001, "quiet")]);
    let slow = [1, 100_002 - FIRST_TAIL];
    assert_eq!(Stage::new(table, &slow).play(3 * LEAST_PAUSE), [100_001]);
}

#[test]
fn the_newest_records_do_not_wait_for_a_listing_of_an_import() {
    let mut stage = Stage::new([row(1, "hot")], &[1]);
    stage.play(TICK / 2);
    stage.table.extend((2..=200_000).map(|id| row(id, "hot")).chain([row(200_001, "quiet")]));
    assert_eq!(stage.play(3 * TICK), [200_001]);
    assert!(stage.listed < 3 * PAGE, "{} rows were listed", stage.listed);
}

#[test]
fn a_pick_counts_only_below_the_first_record_that_it_would_pass() {
    let picked = [row(1, "a"), row(3, "a"), row(4, "b")];
    assert_eq!(in_order(&picked, &[row(2, "a")], &Groups::default()), [row(1, "a"), row(4, "b")]);
}

#[test]
fn rounds_leave_half_of_the_time_to_other_fetches() {
    let (now, groups) = (Instant::now(), Groups::default());
    let mut lookahead = Lookahead::new(now);
    assert!(!lookahead.is_due(false, now) && lookahead.next_round().is_none());
    assert!(lookahead.is_due(true, now));
    lookahead.begin(PartitionSet::ALL, 1, &groups, |_| Need::Now, Quotas::default(), now).unwrap();
    let second = Duration::from_secs(1);
    lookahead.end(Listings::default(), &groups, now + second);
    assert_eq!(lookahead.next_round(), Some(now + 2 * second));
}
