//! An expression ticks as other schedulers read it, or is refused.

use std::time::{SystemTime, UNIX_EPOCH};

use keylane::{Outbox, Periodic, memory::MemoryPool};

use super::periodic::event;
use crate::guarantees::leases::s;

/// A time of January 2027 in UTC. The first is a Friday.
fn january(day: u64, hour: u64, minute: u64) -> SystemTime {
    UNIX_EPOCH + s(1_798_761_600 + ((day - 1) * 24 + hour) * 3_600 + minute * 60)
}

fn first_ticks(periodic: &Periodic) -> Vec<SystemTime> {
    let ticks = std::iter::successors(Some(january(1, 0, 0)), |time| periodic.next_after(*time));
    ticks.skip(1).take(2).collect()
}

#[tokio::test]
async fn an_expression_with_two_readings_is_refused_with_both() {
    let cases: [(&str, &[&str]); 16] = [
        ("0 0 9 1-7 * MON", &["\"0 0 9 * * MON#1\"", "\"0 0 9 1-7 * *\" and \"0 0 9 * * MON\""]),
        ("0 9 15-21 * 5", &["\"0 9 * * 5#3\""]),
        ("0 9 13 * FRI", &["\"0 9 13 * +FRI\"", "\"0 9 13 * *\" and \"0 9 * * FRI\""]),
        ("0 9 */2 * 1-5", &["\"0 9 */2 * +1-5\""]),
        ("*/90 * * * *", &["Periodic::every", "5400", "\"0 * * * *\""]),
        ("0 0 3/36 * * ?", &["Periodic::every", "129600", "\"0 0 3 * * ?\""]),
        ("0 0 1 */18 *", &["\"0 0 1 1 *\"", "handler"]),
        ("0 0 9 ? * 2-6", &["\"0 0 9 ? * MON-FRI\"", "\"0 0 9 ? * TUE-SAT\""]),
        ("0 0 9 * * 2-6", &["\"0 0 9 * * MON-FRI\"", "\"0 0 9 * * TUE-SAT\""]),
        ("0 0 9 1-7 * +2", &["\"0 0 9 1-7 * +MON\"", "\"0 0 9 1-7 * +TUE\""]),
        ("0 0 9 ? * 6#3,7L", &["\"0 0 9 ? * FRI#3,SATL\"", "\"0 0 9 ? * SAT#3,SUNL\""]),
        ("0 0 9 ? * 0", &["\"0 0 9 ? * SUN\""]),
        ("CRON_TZ=Europe/Berlin 0 9 * * *", &["\"0 9 * * *\"", ".zone(\"Europe/Berlin\")"]),
        ("TZ=UTC @daily", &["\"@daily\"", ".zone(\"UTC\")"]),
        ("@every 90m", &["Periodic::every"]),
        ("0 9 ? * 9", &["is not a cron expression"]),
    ];
    let mut wrong = Vec::new();
    for (expression, remedies) in cases {
        let builder = Outbox::builder(MemoryPool::new()).periodic(Periodic::cron("run", expression), event);
        let error = builder.build().await.err().map(|error| error.to_string()).unwrap_or_default();
        if !remedies.iter().all(|remedy| error.contains(remedy)) {
            wrong.push(format!("{expression}: {error}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn an_expression_with_one_reading_ticks() {
    for (expression, ticks) in [
        ("0 0 9 * * MON#1", [(4, 9, 0), (32, 9, 0)]),
        ("0 9 1-7 * +MON", [(4, 9, 0), (32, 9, 0)]),
        ("0 9 * * 1-5", [(1, 9, 0), (4, 9, 0)]),
        ("0 9 * * 7", [(3, 9, 0), (10, 9, 0)]),
        ("0 0 9 * * MON-FRI", [(1, 9, 0), (4, 9, 0)]),
        ("0 0 9 ? * mon-fri", [(1, 9, 0), (4, 9, 0)]),
        ("0 0 9 ? * FRI#3", [(15, 9, 0), (50, 9, 0)]),
        ("0 0 9 2,L * ?", [(2, 9, 0), (31, 9, 0)]),
        ("*/60 * * * *", [(1, 1, 0), (1, 2, 0)]),
        ("0 */24 * * *", [(2, 0, 0), (3, 0, 0)]),
        ("*/45 * * * *", [(1, 0, 45), (1, 1, 0)]),
        ("@weekly", [(3, 0, 0), (10, 0, 0)]),
        ("0 0/5 * * * ?", [(1, 0, 5), (1, 0, 10)]),
        ("0 20/30 * * * ?", [(1, 0, 20), (1, 0, 50)]),
        ("0 0 12 1/2 * ?", [(1, 12, 0), (3, 12, 0)]),
    ] {
        let expected = ticks.map(|(day, hour, minute)| january(day, hour, minute));
        assert_eq!(first_ticks(&Periodic::cron("run", expression)), expected, "{expression}");
    }
}

/// Data from before 2026 has Vancouver an hour later, and some systems lack the old names.
#[test]
fn zones_do_not_depend_on_the_system() {
    for (zone, hour) in [("America/Vancouver", 16), ("US/Eastern", 14)] {
        let ticks = first_ticks(&Periodic::cron("run", "0 9 * * *").zone(zone));
        assert_eq!(ticks, [january(1, hour, 0), january(2, hour, 0)], "{zone}");
    }
}
