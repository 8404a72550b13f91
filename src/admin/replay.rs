//! Delivers archived or kept records again.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use super::{Admin, STEP};
use crate::{
    model::record::RecordId,
    store::{Filter, History, StoreError},
};

/// The rows of each table that one step examines.
const PAGE: usize = 2_000;

/// A replay in progress: see [`Admin::replay`].
#[must_use = "nothing is replayed until `step` is called"]
pub struct Replay {
    admin: Admin,
    filter: Filter,
    since: Duration,
    began: Instant,
    dry_run: bool,
    after: RecordId,
    /// The highest id at the start. It keeps a replay from finding its own records.
    end: RecordId,
    found: VecDeque<(RecordId, History)>,
}

impl Admin {
    /// Prepares to schedule the matching records that were delivered within the last `since` again, if
    /// `retention.completed` has archived or kept them. They keep their event ids and their order per key, and come
    /// behind the records that are already pending. The order does not hold across a reset of the id sequence.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let hour = std::time::Duration::from_secs(3_600);
    /// let mut replay = admin.replay(&Filter::all().handler("mailer"), hour).await?;
    /// while let Some(records) = replay.step().await? {
    ///     println!("{records} more scheduled");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn replay(&self, filter: &Filter, since: Duration) -> Result<Replay, StoreError> {
        Ok(Replay {
            admin: self.clone(),
            filter: filter.clone(),
            since,
            began: Instant::now(),
            dry_run: false,
            // An archived record whose id was reused has a negative one.
            after: RecordId::MIN,
            end: self.store.history_end().await?,
            found: VecDeque::new(),
        })
    }
}

impl Replay {
    /// With `true`, steps only count.
    pub fn dry_run(self, dry_run: bool) -> Self {
        Self { dry_run, ..self }
    }

    /// Schedules up to a hundred records and returns their number, which may be 0. Returns `None` at the end. After
    /// an error the same step can be tried again; its records may then be scheduled twice.
    pub async fn step(&mut self) -> Result<Option<u64>, StoreError> {
        let Some(&(_, table)) = self.found.front() else {
            return if self.after < self.end { self.search().await.map(|()| Some(0)) } else { Ok(None) };
        };
        let ids = Vec::from_iter(
            self.found.iter().take(STEP).take_while(|(_, of)| *of == table).map(|(id, _)| *id),
        );
        let mut count = ids.len() as u64;
        if !self.dry_run {
            count = self.admin.store.replay(table, &ids).await?;
            self.admin.tell_workers();
        }
        self.found.drain(..ids.len());
        Ok(Some(count))
    }

    /// Merges the next page of both tables, as far as both were read.
    async fn search(&mut self) -> Result<(), StoreError> {
        let (mut found, mut read_to) = (Vec::new(), self.end);
        for table in [History::Kept, History::Archive] {
            let page = self.admin.store.history(table, self.after, PAGE).await?;
            read_to = page.get(PAGE - 1).map_or(read_to, |(id, ..)| read_to.min(*id));
            let oldest = self.since.saturating_add(self.began.elapsed());
            let recent = page.iter().filter(|(.., delivered)| delivered.is_some_and(|ago| ago <= oldest));
            found.extend(recent.filter(|(_, lane, _)| self.filter.fits(lane)).map(|(id, ..)| (*id, table)));
        }
        found.retain(|(id, _)| *id <= read_to);
        found.sort_by_key(|(id, _)| *id);
        (self.found, self.after) = (found.into(), read_to);
        Ok(())
    }
}
