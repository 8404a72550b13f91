//! What periodic events and shared rates rely on: concurrent writes of one row take effect one after the other.

use std::time::{Duration, SystemTime};

use keylane::{inner::Advance, rules::periodic::Progress};
use uuid::Uuid;

use super::{
    process::{POLL, POLLS, Process},
    report::{Checked, Verdict, require},
};

const HOUR: Duration = Duration::from_secs(3_600);

pub(super) async fn ticks([one, other]: [Process; 2]) -> Checked {
    let (name, created) = (Uuid::now_v7().to_string(), SystemTime::UNIX_EPOCH + HOUR);
    let first = Progress { created, last: None, next: created + HOUR };
    let add = Advance { name: &name, from: None, to: first, records: &[], is_strict: false };
    one.store.advance_schedule(add).await?;
    for _ in 0..POLLS {
        if other.store.schedules().await?.progress.contains_key(&name) {
            break;
        }
        tokio::time::sleep(POLL).await;
    }
    let to = Progress { last: Some(first.next), next: first.next + HOUR, ..first };
    let tick = Advance { from: Some(first), to, ..add };
    // Some engines refuse the second commit instead of waiting, and the worker then reads the row again.
    let (won, also) = tokio::join!(one.store.advance_schedule(tick), other.store.advance_schedule(tick));
    let winners = match (won, also) {
        (Err(error), Err(_)) => return Err(error.into()),
        (won, also) => [won, also].into_iter().filter(|won| matches!(won, Ok(true))).count(),
    };
    require(winners == 1, format!("{winners} of two workers have scheduled the same tick"))?;
    Ok(Verdict::Holds("one of two workers schedules a tick".to_owned()))
}

pub(super) async fn rates([one, other]: [Process; 2]) -> Checked {
    let name = Uuid::now_v7().to_string();
    let hourly = keylane::handler::Rate::new(1, HOUR);
    let ends =
        tokio::join!(one.store.reserve_rate(&name, hourly, 1), other.store.reserve_rate(&name, hourly, 1));
    let is_apart = match ends {
        (Ok(one), Ok(other)) => Duration::from_micros(one.abs_diff(other)) > HOUR / 2,
        (Err(error), Err(_)) => return Err(error.into()),
        _ => true,
    };
    require(is_apart, "two workers have reserved the same calls of a shared rate".to_owned())?;
    Ok(Verdict::Holds("reservations of a shared rate do not overlap".to_owned()))
}
