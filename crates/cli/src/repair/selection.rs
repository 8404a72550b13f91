//! Selects failed records or dead letters: by ids, by a filter, or all of them on purpose.

use std::collections::BTreeMap;

use keylane::{
    RecordId, StoreError,
    admin::{Admin, Repair, Repairable},
};

use super::{
    Answer,
    filters::{CONDITIONS, Filters},
    target::{Target, counted},
};
use crate::output::progress;

/// How many are changed at once.
const AT_ONCE: usize = 100;
/// Counting stops at this number, because a larger count does not help a user.
const COUNTED: usize = 1_000;

/// What to change.
#[derive(Debug, clap::Args)]
pub(crate) struct Selection {
    /// The ids, as `list` prints them.
    #[arg(value_parser = id, conflicts_with_all = CONDITIONS, conflicts_with_all = ["all", "limit"])]
    ids: Vec<RecordId>,
    #[command(flatten)]
    filters: Filters,
    /// Selects all.
    #[arg(long, conflicts_with_all = CONDITIONS)]
    all: bool,
    /// Changes at most this many: those with the lowest ids.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
}

/// What a repair has done so far.
#[derive(Default)]
struct Progress {
    changed: BTreeMap<Repairable, usize>,
    /// The records that were held behind the changed ones.
    released: u64,
    /// The given ids that do not exist.
    missing: Vec<RecordId>,
}

impl Selection {
    /// Delivers them again.
    pub(super) async fn retry(self, admin: &Admin, target: Target) -> Answer {
        let target = self.check(target)?;
        self.repair(admin, target, Repair::Retry).await
    }

    /// Deletes them. A selection by a filter is only counted, unless `yes` is given.
    pub(super) async fn discard(self, admin: &Admin, target: Target, yes: bool) -> Answer {
        let target = self.check(target)?;
        if yes || !self.ids.is_empty() {
            return self.repair(admin, target, Repair::Discard).await;
        }
        let ids = self.matching(admin, target, COUNTED).await?;
        let (counted, more) = (target.count(ids.len()), if ids.len() == COUNTED { " or more" } else { "" });
        let behind = match target.held_behind(admin, &ids).await? {
            0 => String::new(),
            1 => format!("; 1 record{more} waits behind, and would be delivered"),
            held => format!("; {held} records{more} wait behind, and would be delivered"),
        };
        Err(format!("this would delete {counted}{more} permanently{behind}: add --yes to do it").into())
    }

    fn check(&self, target: Target) -> Result<Target, &'static str> {
        let target = self.filters.target(target)?;
        let names_some = !self.ids.is_empty() || self.all || !self.filters.is_empty();
        names_some
            .then_some(target)
            .ok_or("nothing is selected: give ids, --handler, --key or --partition, or --all for all of them")
    }

    /// The lowest ids that the filter and the limit select, up to a further limit.
    async fn matching(
        &self,
        admin: &Admin,
        target: Target,
        most: usize,
    ) -> Result<Vec<RecordId>, StoreError> {
        let most = self.limit.map_or(most, |limit| most.min(limit as usize));
        self.filters.matching((admin, target), 0, most, |failure| failure.id).await
    }

    async fn repair(self, admin: &Admin, target: Target, repair: Repair) -> Answer {
        let mut progress = Progress::default();
        let done = self.change(admin, target, &repair, &mut progress).await;
        let Progress { mut changed, released, missing } = progress;
        if changed.is_empty() && done.is_ok() {
            changed.insert(target.states(false)[0], 0);
        }
        // The count so far is printed before an error, too.
        for (state, count) in changed {
            let what = match (&repair, state) {
                (Repair::Discard, _) => "deleted",
                (_, Repairable::Scheduled | Repairable::Deferred) => "to be delivered early",
                _ => "to be delivered again",
            };
            println!("{} {what}", counted(state, count));
        }
        if released > 0 {
            eprintln!(
                "{released} {} waited behind, and will follow in order",
                if released == 1 { "record" } else { "records" }
            );
        }
        done?;
        if !missing.is_empty() {
            return Err(target.none_with(&missing, self.ids.len()).into());
        }
        Ok(())
    }

    async fn change(
        &self,
        admin: &Admin,
        target: Target,
        repair: &Repair,
        done: &mut Progress,
    ) -> Result<(), StoreError> {
        let (bar, is_by_id) = (progress(), !self.ids.is_empty());
        if target == Target::Held && !is_by_id && self.limit.is_none() && !self.filters.is_in_memory() {
            let count = |changed| {
                *done.changed.entry(Repairable::Held).or_default() += changed;
                bar.inc(changed as u64);
            };
            admin.discard_all_held_with(&self.filters.filter(), count).await?;
            self.filters.explain_if(done.changed.values().sum::<usize>() == 0, admin).await;
            return Ok(());
        }
        // The set is fixed first. Otherwise it would include what fails meanwhile, such as the retried records themselves.
        let mut ids =
            if is_by_id { self.ids.clone() } else { self.matching(admin, target, usize::MAX).await? };
        let mut states = target.states(is_by_id);
        if target == Target::Failed && !is_by_id && *repair == Repair::Retry {
            let slow = self.matching(admin, Target::SlowRetries, usize::MAX).await?;
            if !slow.is_empty() {
                states = Repairable::OUT_OF_RETRIES;
            }
            ids.extend(slow);
            ids.sort_unstable();
            ids.truncate(self.limit.map_or(usize::MAX, |limit| limit as usize));
        }
        if target == Target::Held {
            // Discarding the first record of a lane releases the others, so it goes last.
            ids.sort_unstable_by(|a, b| b.cmp(a));
        }
        for ids in ids.chunks(if is_by_id { 1 } else { AT_ONCE }) {
            let held = target.held_behind(admin, ids).await?;
            let changed = admin.repair(ids, states, repair).await?;
            match changed.is_empty() {
                true => done.missing.extend(ids.iter().filter(|_| is_by_id)),
                false => done.released += held,
            }
            for (state, count) in changed {
                // `held list` shows both of its states as held.
                *done
                    .changed
                    .entry(if target == Target::Held { Repairable::Held } else { state })
                    .or_default() += count;
                bar.inc(count as u64);
            }
        }
        Ok(())
    }
}

/// An id of a record.
pub(super) fn id(text: &str) -> Result<RecordId, &'static str> {
    text.parse().ok().filter(|id| *id >= 0).ok_or("it must be a whole number, as `list` prints the ids")
}
