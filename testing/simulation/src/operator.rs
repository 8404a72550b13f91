//! An operator who repairs failed records, pauses, retires and replays, and who finds out in the end whether all is done.

use std::{sync::Arc, time::Duration};

use fastrand::Rng;
use keylane::admin::{Admin, FailedRecord, Filter, Status};
use keylane_checker::What;
use tokio::time::sleep;

use crate::{node::Process, plan::Plan};

/// Repairs at times; after the faults, repairs until nothing is left.
pub(crate) async fn operate(process: Arc<Process>, admin: Admin, plan: Plan, mut dice: Rng) {
    let mut replays = if plan.features.replays { 2 } else { 0 };
    loop {
        let pause = if process.world.is_settling() { 300..301 } else { 200..3_000 };
        sleep(Duration::from_millis(dice.u64(pause))).await;
        let quiet = process.world.is_quiet() && resume_all(&admin, &plan).await;
        if !process.world.is_settling() {
            maintain(&process, &admin, &plan, &mut dice).await;
            if replays > 0 && dice.bool() {
                replays -= 1;
                replay(&admin).await;
            }
        }
        // Blocked keys pile up until a group is adopted, so that it meets several blocked members.
        if plan.features.adopts && !process.world.is_rolled_out() && !process.world.is_settling() {
            continue;
        }
        let failed = admin.failed(&Filter::all(), 0, 100).await.unwrap_or_default();
        if !failed.is_empty() && dice.u8(..10) == 0 {
            repair_all(&process, &admin, &failed).await;
        }
        for record in failed {
            repair(&process, &admin, &record, dice.u8(..10)).await;
        }
        if quiet && let Ok(counts) = admin.counts().await {
            let open = counts.records.iter().filter(|(status, _)| *status != Status::Completed);
            if open.count() == 0 && counts.stopped_lanes.is_empty() {
                process.world.all_done();
            }
        }
    }
}

/// Pauses, resumes and retires handlers, as far as the plan has these features.
async fn maintain(process: &Process, admin: &Admin, plan: &Plan, dice: &mut Rng) {
    let (first, any) = (&plan.handlers[0].id, &plan.handlers[dice.usize(..plan.handlers.len())].id);
    if plan.features.pauses {
        let _ = match dice.bool() {
            true => admin.pause_handler(any).await.is_ok(),
            false => resume_all(admin, plan).await,
        };
    }
    if plan.features.renames
        && process.world.is_rolled_out()
        && admin.retire_handler(first).await.unwrap_or(false)
    {
        process.note(What::Saw { what: "alias retired".to_owned() });
    }
    // The first handler stays, so that every event has one.
    if plan.features.retires && any != first && admin.retire_handler(any).await.unwrap_or(false) {
        process.note(What::Saw { what: "handler retired".to_owned() });
    }
}

/// Returns whether no handler is paused now.
async fn resume_all(admin: &Admin, plan: &Plan) -> bool {
    for handler in plan.handlers.iter().filter(|_| plan.features.pauses) {
        if admin.resume_handler(&handler.id).await.is_err() {
            return false;
        }
    }
    true
}

async fn replay(admin: &Admin) {
    if let Ok(mut replay) = admin.replay(&Filter::all(), Duration::from_secs(1)).await {
        while let Ok(Some(_)) = replay.step().await {}
    }
}

fn note_repair(process: &Process, record: &FailedRecord) {
    let (event, handler) = process.world.identify(record.id, record.event_id, &record.lane.handler);
    process.world.repaired(event, handler);
}

async fn repair(process: &Process, admin: &Admin, record: &FailedRecord, chance: u8) {
    note_repair(process, record);
    let id = record.id;
    // The result of the call does not matter: the history has the writes of the database.
    let _ = match chance {
        0 => admin.discard(id).await,
        1 => admin.replace_payload(id, record.payload.clone()).await,
        _ => admin.retry(id).await,
    };
}

async fn repair_all(process: &Process, admin: &Admin, failed: &[FailedRecord]) {
    for record in failed {
        note_repair(process, record);
    }
    let _ = admin.retry_all(&Filter::all(), 0).await;
}
