//! An operator who repairs failed records, erases, pauses, retires and replays, and who finds out in the end whether all is done.

use std::{sync::Arc, time::Duration};

use fastrand::Rng;
use keylane::admin::{Admin, FailedRecord, Filter, Repair, Repairable, Stage, Status};
use keylane_checker::What;
use tokio::time::sleep;

use crate::{node::Process, plan::Plan};

/// Repairs at times; after the faults, repairs until nothing is left.
pub(crate) async fn operate(process: Arc<Process>, admin: Admin, plan: Plan, mut dice: Rng) {
    let mut replays = if plan.features.replays { 2 } else { 0 };
    loop {
        let pause = if process.world.is_settling() { 300..301 } else { 200..3_000 };
        sleep(Duration::from_millis(dice.u64(pause))).await;
        let quiet = process.world.is_quiet() && resume_all(&process, &admin, &plan).await;
        if !process.world.is_settling() {
            maintain(&process, &admin, &plan, &mut dice).await;
            if plan.features.deletes {
                delete(&process, &admin, &plan, &mut dice).await;
            }
            if replays > 0 && dice.bool() {
                replays -= 1;
                replay(&process, &admin).await;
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
        process.note(What::Operating);
        if !dice.bool() {
            resume_all(process, admin, plan).await;
        } else if admin.pause_handler(any).await.unwrap_or(false) {
            process.note(What::Paused { handler: any.clone() });
        }
    }
    if plan.features.renames
        && process.world.is_rolled_out()
        && admin.retire_handler(first).await.unwrap_or(false)
    {
        process.note(What::Saw { what: "alias retired".to_owned() });
    }
    process.note(What::Operating);
    // The first handler stays, so that every event has one.
    if plan.features.retires && any != first && admin.retire_handler(any).await.unwrap_or(false) {
        process.note(What::Retired { handler: any.clone() });
        process.note(What::Saw { what: "handler retired".to_owned() });
    }
}

/// Erases a key, or discards its waiting records.
async fn delete(process: &Process, admin: &Admin, plan: &Plan, dice: &mut Rng) {
    let (key, erases) = (plan.key(dice.usize(..plan.keys)), dice.bool());
    process.note(What::Deleting { key: key.clone(), erases });
    if erases {
        while admin.erase_key(&key, false).await.is_err() {
            // As the runbook says: the next try cannot see the claims of the records that this one has deleted.
            sleep(if plan.is_claimed() {
                plan.longest(|config| config.delivery.claim_lease)
            } else {
                Duration::from_millis(300)
            })
            .await;
        }
        process.note(What::Saw { what: "key erased".to_owned() });
    } else {
        while discard_waiting(admin, &key).await.is_err() {
            sleep(Duration::from_millis(300)).await;
        }
    }
    process.note(What::Deleted);
}

async fn discard_waiting(admin: &Admin, key: &str) -> Result<(), keylane::StoreError> {
    let mut ids = Vec::new();
    // A delayed record is listed as pending once it is due.
    for stage in [Stage::Retrying, Stage::Scheduled, Stage::Pending] {
        ids.extend(
            admin.records(stage, &Filter::all().key(key), 0, 100).await?.items.iter().map(|record| record.id),
        );
    }
    admin.repair(&ids, &[Repairable::Retrying, Repairable::Scheduled], &Repair::Discard).await.map(drop)
}

/// Returns whether no handler is paused now.
async fn resume_all(process: &Process, admin: &Admin, plan: &Plan) -> bool {
    process.note(What::Resuming);
    for handler in plan.handlers.iter().filter(|_| plan.features.pauses) {
        if admin.resume_handler(&handler.id).await.is_err() {
            return false;
        }
    }
    true
}

async fn replay(process: &Process, admin: &Admin) {
    if let Ok(mut replay) = admin.replay(&Filter::all(), Duration::from_secs(1)).await {
        loop {
            process.note(What::Operating);
            let Ok(Some(records)) = replay.step().await else { return };
            process.note(What::Repaired { records });
        }
    }
}

fn note_repair(process: &Process, record: &FailedRecord) {
    let (event, handler) = process.world.identify(record.id, record.event_id, &record.lane.handler);
    process.world.repaired(event, handler);
}

async fn repair(process: &Process, admin: &Admin, record: &FailedRecord, chance: u8) {
    note_repair(process, record);
    let id = record.id;
    process.note(What::Operating);
    let repaired = match chance {
        0 => admin.discard(id).await,
        1 => admin.replace_payload(id, record.payload.clone()).await,
        _ => admin.retry(id).await,
    };
    process.note(What::Repaired { records: repaired.unwrap_or(false).into() });
}

async fn repair_all(process: &Process, admin: &Admin, failed: &[FailedRecord]) {
    for record in failed {
        note_repair(process, record);
    }
    let _ = admin.retry_all(&Filter::all(), 0).await;
}
