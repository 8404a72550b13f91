//! Held records: those that are unroutable or undecodable, and those that wait behind another record.

use super::{Admin, FailedRecord, Filter, Repairable, STEP};
use crate::{
    model::record::RecordId,
    store::{Repair, StoreError},
};

impl Admin {
    /// Lists held records with an id above `after`, in id order and in the form of [`failed`](Self::failed):
    /// unroutable and undecodable records, and those that wait behind another record of their key.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// for record in admin.held(&Filter::all().key("order-42"), 0, 100).await? {
    ///     println!("{}: {}", record.id, record.record_type);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn held(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<FailedRecord>, StoreError> {
        self.store.held(&self.store.held_ids(filter, after, limit).await?).await
    }

    /// Deletes a held record. If it has stopped its lane, the lane continues. Returns false if no held record has
    /// this id.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert!(!admin.discard_held(record).await?, "it has failed, and is not held");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn discard_held(&self, record: RecordId) -> Result<bool, StoreError> {
        Ok(self.repair_some(&[record], Repairable::HELD, &Repair::Discard).await? == 1)
    }

    /// Replaces the payload of a held record, which keeps its place in its lane. If it has stopped the lane, it is
    /// tried again. Returns false if no held record has this id.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// for record in admin.held(&Filter::all(), 0, 100).await? {
    ///     admin.replace_held_payload(record.id, record.payload.to_ascii_lowercase()).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn replace_held_payload(&self, record: RecordId, payload: Vec<u8>) -> Result<bool, StoreError> {
        Ok(self.repair_some(&[record], Repairable::HELD, &Repair::Replace(payload)).await? == 1)
    }

    /// Deletes all held records that match, a hundred per transaction, and returns their number. After an error,
    /// call it again. Unlike [`discard_all`](Self::discard_all), which deletes one page, it does not stop after a hundred.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// admin.discard_all_held(&Filter::all().key("order-42")).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn discard_all_held(&self, filter: &Filter) -> Result<usize, StoreError> {
        let mut discarded = 0;
        self.discard_all_held_with(filter, |count| discarded += count).await?;
        Ok(discarded)
    }

    /// Like [`discard_all_held`](Self::discard_all_held), but calls `progress` with the number of records that each
    /// transaction has deleted.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// admin.discard_all_held_with(&Filter::all(), |count| println!("deleted {count} more")).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn discard_all_held_with(
        &self,
        filter: &Filter,
        mut progress: impl FnMut(usize),
    ) -> Result<(), StoreError> {
        // Discarding the first record of a lane releases the others, so it goes last.
        for states in [&[Repairable::Held], Repairable::HELD] {
            let mut ids = self.store.held_ids(filter, 0, STEP).await?;
            while let Some(&last) = ids.last() {
                progress(self.repair_some(&ids, states, &Repair::Discard).await?);
                ids = self.store.held_ids(filter, last, STEP).await?;
            }
        }
        Ok(())
    }
}
