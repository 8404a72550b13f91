//! Whether periodic events tick.

use keylane::admin::{Admin, ScheduleState, ScheduleStatus};

use super::finding::{Finding, bad, ok, warn};

const CHECK: &str = "schedules";

/// Finds nothing if the outbox has no periodic events.
pub(super) async fn check(admin: &Admin) -> Vec<Finding> {
    admin.schedules().await.unwrap_or_default().iter().map(finding).collect()
}

fn finding(ScheduleStatus { name, state, next_tick, .. }: &ScheduleStatus) -> Finding {
    let Some(next) = next_tick.map(humantime::format_rfc3339_seconds) else {
        let remedy = "run the output of `keylane grants admin --to USER`";
        return warn(CHECK, format!("the ticks of {name} cannot be read"), remedy);
    };
    match state {
        ScheduleState::Overdue => bad(
            CHECK,
            format!("{name} is overdue: its tick of {next} has not been scheduled"),
            "fix the error that the workers log; the tick then follows by itself",
        ),
        ScheduleState::Ahead => bad(
            CHECK,
            format!("{name} does not tick until {next}, because the database's clock has gone back"),
            "wait, or delete its row from the table of periodic events; the times until then tick again",
        ),
        ScheduleState::Inactive => {
            ok(CHECK, format!("{name} is inactive, because no live worker declares it"))
        }
        _ => ok(CHECK, format!("{name} ticks next at {next}")),
    }
}
