//! What becomes of a record that has just been claimed: it is queued, or it ends without a call.

use std::{sync::Arc, time::Duration};

use super::{Claims, Held};
use crate::{
    delivery::{
        signals::{crashed, failed, malformed},
        work::Item,
    },
    handler::Entry,
    model::record::{OnFailure, Record},
    rules::crashes::{CrashTracking, is_spent},
    state::ownership::{Ownership, Permit},
    store::ClaimEnd,
    telemetry::Signal,
};

impl Claims {
    pub(super) fn take_in(
        &mut self,
        record: Arc<Record>,
        entry: Option<&Arc<Entry>>,
        ownership: &Ownership,
        (began, crashes): (Duration, u32),
    ) {
        let (id, token, bytes) = (record.delivery.id, record.delivery.generation.0, record.size());
        let mut permit = ownership.permit(record.delivery.partition);
        let is_lost = permit.as_mut().map(Permit::discard_flag).unwrap_or_default();
        self.bytes += bytes;
        if let Some(before) = self.held.insert(id, Held { token, bytes, is_lost }) {
            self.bytes = self.bytes.saturating_sub(before.bytes);
        }
        if let Some(defect) = record.delivery.defect {
            let (signal, error) = malformed(&record, defect, OnFailure::Continue);
            self.signals.push(signal);
            return self.end(&record, ClaimEnd::Fail { error, counted: false });
        }
        match (entry, permit) {
            (Some(entry), Some(_)) if is_spent(crashes, self.suspects.max_crashes) => {
                self.give_up(&record, crashes, entry);
            }
            (Some(entry), Some(permit)) => {
                let expires = record.delivery.expires_in.map(|left| began + left);
                let item = Item {
                    record,
                    handler: entry.number,
                    permit,
                    stops_lane: false,
                    tracking: CrashTracking::Usual,
                    expires,
                    fetched_at: began,
                };
                self.waiting.push(entry, item);
            }
            _ => {
                let record_type = record.delivery.record_type.to_string();
                self.signals.push(Signal::Unroutable { record: id, lane: record.lane(), record_type });
                self.wait_for_another_build(&record);
            }
        }
    }

    /// A suspect that has met too many crashes has failed. Its fallback is not called either.
    fn give_up(&mut self, record: &Record, crashes: u32, entry: &Entry) {
        let error = crashed(crashes);
        self.signals.push(failed(record, record.delivery.attempt, &error, entry.lane_rules));
        self.end(record, ClaimEnd::Fail { error, counted: true });
    }
}
