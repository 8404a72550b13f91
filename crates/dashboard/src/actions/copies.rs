//! The other records of the event that the editor corrects.

use keylane::admin::{Admin, Copies, HistoryRecord, RecordDetail, RecordOutcome};
use serde_json::{Value, json};

use super::operator::Done;
use crate::{
    format::query_value,
    payload::{self, Draft},
    views,
};

/// The most handlers of each kind that the address of the next page names.
const NAMED: usize = 20;

#[derive(Default)]
pub(super) struct Others {
    copies: Copies,
    /// Those that a correction would change, and whose payload is not that of the edited record.
    differing: Vec<RecordDetail>,
    /// A search that fails must not take the repair away.
    limitation: Option<String>,
}

impl Others {
    pub(super) async fn of(admin: &Admin, edited: &RecordDetail) -> Self {
        let found = async {
            let copies = admin.other_copies(edited.record.id).await?.unwrap_or_default();
            let mut others = Self { copies, ..Self::default() };
            for id in Vec::from_iter(others.correctable().map(|copy| copy.id)) {
                let copy = admin.record(id).await?;
                others.differing.extend(copy.filter(|copy| copy.record.payload != edited.record.payload));
            }
            Ok(others)
        };
        found.await.unwrap_or_else(|error: keylane::StoreError| Self {
            limitation: Some(format!("The event's other copies were not searched: {error}")),
            ..Self::default()
        })
    }

    fn correctable(&self) -> impl Iterator<Item = &HistoryRecord> {
        self.copies.unchanged.iter().filter(|copy| copy.outcome != RecordOutcome::DeadLetter)
    }

    /// Whether the operator must choose between all copies and only this one.
    pub(super) fn need_choice(&self) -> bool {
        self.limitation.is_some() || self.correctable().next().is_some()
    }

    /// Changes when one of them is edited.
    pub(super) fn version(&self) -> String {
        let versions = self
            .differing
            .iter()
            .map(|copy| format!("{}:{}", copy.record.id, payload::version(&copy.record.payload)));
        Vec::from_iter(versions).join(",")
    }

    pub(super) fn view(&self) -> Value {
        let Copies { unchanged, completed, without_record, .. } = &self.copies;
        let differing = self.differing.iter().map(|RecordDetail { record, .. }| {
            json!({ "handler": &*record.lane.handler, "payload": Draft::for_reading(&record.payload) })
        });
        json!({
            "limitation": self.limitation,
            "copies": unchanged.iter().chain(completed).map(views::history_record).collect::<Value>(),
            "without_record": without_record.iter().map(|id| id.as_str()).collect::<Value>(),
            "differing": differing.collect::<Value>(),
            "need_choice": self.need_choice(),
            "version": self.version(),
        })
    }
}

pub(super) fn done(copies: &Copies) -> Done {
    fn handlers(copies: &[HistoryRecord]) -> Vec<&str> {
        copies.iter().map(|copy| copy.handler.as_str()).take(NAMED).collect()
    }
    let lists = [
        ("replaced", handlers(&copies.replaced)),
        ("unchanged", handlers(&copies.unchanged)),
        ("completed", handlers(&copies.completed)),
        ("gone", copies.without_record.iter().map(|id| id.as_str()).take(NAMED).collect()),
    ];
    let details = lists.iter().map(|(name, ids)| format!("&{name}={}", query_value(&ids.join(" "))));
    let changed = copies.replaced.len();
    Done { changed, of: Some((changed + copies.unchanged.len()).max(1)), details: details.collect() }
}
