//! The table of dead letters. The database copies records into it and back.

use async_trait::async_trait;
use uuid::Uuid;

use super::overview::{Page, lane, micros};
use crate::{
    model::record::RecordId,
    store::{
        DeadLetter, DeadLetterCause, DeadLetterStore, ErrorClass, Filter, StoreError,
        sql::{
            SqlStore,
            connection::call::{begin, commit, query},
            driver::{Driver, Kind, Value},
            letters::Letter,
            records::numbers,
            reused_ids::of_events,
            shrinking::in_parts,
            statements::{fill, filled, list},
        },
    },
};

#[async_trait]
impl<D: Driver> DeadLetterStore for SqlStore<D> {
    async fn copy_to_dead_letters(
        &self,
        id: RecordId,
        event: Option<Uuid>,
        cause: &DeadLetterCause,
    ) -> Result<(), StoreError> {
        let letter = Letter { id, event, cause: cause.clone() };
        let write = |letters: Vec<Letter>| async move {
            in_parts(&letters, |some| self.copy_letters(some, str::to_owned)).await.map(drop)
        };
        if let Some(written) = self.letters.together(letter.clone(), write).await {
            return written;
        }
        let (_turn, alone) = (self.letters.turn.lock().await, [letter]);
        match self.copy_letters(&alone, str::to_owned).await {
            // Another process has just taken the id, for this record or for another one.
            Err(StoreError { class: ErrorClass::Duplicate, .. }) => {
                self.copy_letters(&alone, str::to_owned).await
            }
            Err(StoreError { class: ErrorClass::Record, .. }) => self.copy_letters(&alone, in_ascii).await,
            copied => copied,
        }
    }

    async fn dead_letters(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<DeadLetter>, StoreError> {
        const KINDS: &[Kind] = &[
            Kind::Int,
            Kind::Uuid,
            Kind::Int,
            Kind::Text,
            Kind::Text,
            Kind::Text,
            Kind::Text,
            Kind::Bytes,
            Kind::Text,
            Kind::Int,
            Kind::Text,
            Kind::Text,
            Kind::Text,
            Kind::Text,
            Kind::Int,
            Kind::Int,
        ];
        // The ids are read first, as for failed records, so that the database does not sort payloads.
        let ids = self.dead_letter_ids(filter, after, limit).await?;
        let sql = fill(&self.sql.dead_letters, &[("{ids}", list(ids))]);
        let rows = self.read("dead letters", sql, Vec::new(), KINDS).await?;
        let letters = rows.iter().filter_map(|row| {
            let headers = row.optional_text(8);
            Some(DeadLetter {
                id: row.int(0),
                event_id: row.uuid(1)?,
                lane: lane(row, 2)?,
                record_type: row.text(5),
                content_type: row.text(6),
                payload: row.bytes(7),
                headers: headers.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default(),
                attempts: u32::try_from(row.int(9)).unwrap_or(u32::MAX),
                target: row.text(10),
                error: row.text(11),
                error_class: row.optional_text(12),
                error_kind: row.text(13),
                age: micros(row.int(14)),
                since: micros(row.int(15)),
            })
        });
        Ok(letters.collect())
    }

    async fn dead_letter_ids(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<RecordId>, StoreError> {
        let (matching, values) = Page { filter, after, limit }.conditions(&D::DIALECT, "", "id");
        let lists = [("{matching}", matching), ("{partitions}", numbers(filter.partitions()))];
        let sql = fill(&self.sql.dead_letter_ids, &lists);
        let rows = self.read("dead letter ids", sql, values, &[Kind::Int]).await?;
        Ok(rows.iter().map(|row| row.int(0)).collect())
    }

    async fn take_dead_letters(&self, ids: &[RecordId], schedule: bool) -> Result<usize, StoreError> {
        let parts = in_parts(ids, |ids| {
            self.call("take dead letters", async move {
                let mut conn = self.control.borrow().await?;
                begin::<D>(&mut conn).await?;
                let lock = fill(&self.sql.lock_dead_letters, &[("{ids}", list(ids.iter().copied()))]);
                let rows = query::<D>(&mut conn, lock, Vec::new(), &[Kind::Int]).await?;
                if !rows.is_empty() {
                    let there = [("{ids}", list(rows.iter().map(|row| row.int(0))))];
                    if schedule {
                        let again = fill(&self.sql.schedule_dead_letters, &there);
                        D::execute(&mut conn, again, Vec::new()).await?;
                    }
                    D::execute(&mut conn, fill(&self.sql.delete_dead_letters, &there), Vec::new()).await?;
                }
                commit::<D>(&mut conn).await?;
                conn.keep();
                Ok(rows.len())
            })
        });
        Ok(parts.await?.into_iter().sum())
    }
}

/// One column of a cause. `None` is NULL.
type Column<'a> = &'a (dyn Fn(&DeadLetterCause) -> Option<Value> + Sync);

impl<D: Driver> SqlStore<D> {
    async fn copy_letters(&self, letters: &[Letter], text: fn(&str) -> String) -> Result<(), StoreError> {
        let columns: [Column<'_>; 5] = [
            &|cause| Some(i64::from(cause.attempts).into()),
            &|cause| Some(text(&cause.target).into()),
            &|cause| Some(text(&cause.error).into()),
            &|cause| cause.class.as_deref().map(|class| text(class).into()),
            &|cause| Some(cause.kind.into()),
        ];
        let mut values = Vec::new();
        let given = columns.map(|column| {
            let cases = letters.iter().map(|Letter { id, cause, .. }| match column(cause) {
                Some(value) => {
                    values.push(value);
                    format!("WHEN {id} THEN {} ", D::DIALECT.parameter(values.len()))
                }
                None => format!("WHEN {id} THEN NULL "),
            });
            format!("CASE r.id {}END", String::from_iter(cases))
        });
        let events: Option<Vec<Uuid>> = letters.iter().map(|letter| letter.event).collect();
        let ids = ("{ids}", list(letters.iter().map(|letter| letter.id)));
        let lists = [("{causes}", given.join(", ")), ids, of_events::<D>(events.as_deref())];
        let sql = filled(&self.sql.copy_to_dead_letters, &lists).into();
        self.write("copy to dead letters", &sql, values).await.map(drop)
    }
}

/// A text in a form that every database encoding can store, cut to 1,000 bytes.
fn in_ascii(text: &str) -> String {
    let escaped =
        |c: char| if matches!(c, ' '..='~') { c.to_string() } else { c.escape_default().to_string() };
    let mut ascii: String = text.chars().map(escaped).collect();
    ascii.truncate(1_000);
    ascii
}
