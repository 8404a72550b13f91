//! What the outage rules do on ordinary days. `days.txt` has the cases and their figures, so that a rule which fixes one
//! case and worsens another shows in its diff.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a case fails by panicking")]

mod day;

use std::time::Duration;

use keylane::RetryPolicy;

use self::day::{Day, Figures, HOUR, Life, Trouble, WEEKEND, s};

const TABLE: &str = "tests/days/days.txt";
/// The rows after the line that begins with this are only played if `KEYLANE_ALL_DAYS` is set.
const LONG_DAYS: &str = "# Long";
const UNITS: [(&str, u64); 3] = [("h", 3_600), ("min", 60), ("s", 1)];

/// A count, or the seconds of a time such as `10 min`.
fn number(text: &str) -> Option<u64> {
    let (count, unit) = text.trim().split_once(' ').unwrap_or((text.trim(), "s"));
    Some(count.parse::<u64>().ok()? * UNITS.iter().find(|(name, _)| *name == unit)?.1)
}

fn day(case: &str) -> Day {
    let [trouble, error, policy, keys, life] = Vec::from_iter(case.split('|').map(str::trim))[..] else {
        panic!("not a case: {case}")
    };
    let (policy, limit) =
        policy.split_once(" up to ").map_or((policy, None), |(policy, limit)| (policy, number(limit)));
    let mut day = Day {
        trouble: match (trouble, trouble.split_once(" for ")) {
            (_, Some(("down", time))) => Trouble::Down(s(number(time).unwrap())),
            (_, Some(("half fail", time))) => Trouble::HalfFail(s(number(time).unwrap())),
            ("one is bad", _) => Trouble::Bad(u32::MAX),
            ("a fifth are bad", _) => Trouble::Bad(5),
            _ => panic!("unknown trouble: {case}"),
        },
        is_unavailable: error.starts_with("unavailable"),
        names_destination: error.ends_with("sends_to"),
        policy: match policy {
            "default" => RetryPolicy::default(),
            "webhooks" => RetryPolicy::standard_webhooks(),
            "10 s, 1 h" => RetryPolicy::schedule([s(10), HOUR]).max_retries(5),
            "1000 retries" => RetryPolicy::default().max_retries(1_000),
            _ => panic!("unknown policy: {case}"),
        },
        keys: keys.parse().unwrap(),
        life: match life {
            "" => Life::Undisturbed,
            "deploys" => Life::Deploys,
            "off" => Life::WeekendOff,
            "paused" => Life::WeekendPaused,
            "off 64h" => Life::LongWeekendOff,
            _ => panic!("unknown life: {case}"),
        },
    };
    if let Some(limit) = limit {
        day.policy = day.policy.max_unavailable(s(limit));
    }
    day
}

/// Keeps two digits.
fn rounded(count: u64) -> String {
    let step = 10_u64.pow(count.max(10).ilog10() - 1);
    ((count + step / 2) / step * step).to_string()
}

fn time(time: Option<Duration>) -> String {
    let Some(time) = time else { return "-".to_owned() };
    let (name, seconds) = UNITS.into_iter().find(|(_, seconds)| time >= s(3 * seconds)).unwrap_or(UNITS[2]);
    format!("{:.0} {name}", time.div_duration_f64(s(seconds)))
}

/// Runs differ in their jitter and their probes, so an expected figure stands while the measured one is close to it.
fn columns(figures: &Figures, expected: &str) -> String {
    let measured = [
        (rounded(figures.failed.len() as u64), 0),
        (time(figures.resumes), 10),
        (rounded(figures.calls), 5),
        (time(figures.bad_ends), 5),
    ];
    let columns = measured.iter().zip(expected.split('|')).map(|((new, slack), old)| {
        let is_close =
            number(new).zip(number(old)).is_some_and(|(new, old)| new.abs_diff(old) <= (old / 5).max(*slack));
        format!("{:>8}", if is_close { old.trim() } else { new })
    });
    Vec::from_iter(columns).join(" |")
}

/// The promises of the manual that these figures break.
fn broken(day: &Day, figures: &Figures) -> Vec<&'static str> {
    let Trouble::Down(lasts) = day.trouble else {
        let may_fail = if matches!(day.trouble, Trouble::HalfFail(_)) { day.keys as usize / 100 } else { 0 };
        return Vec::from_iter((figures.failed.len() > may_fail).then_some("sound records have failed"));
    };
    let (limit, is_listed) = (day.policy.max_unavailable, !day.policy.delays.is_empty());
    let earliest_failure = if day.life == Life::WeekendPaused { limit + WEEKEND } else { limit };
    let resumes_within = match lasts.as_secs() {
        _ if lasts > limit || day.has_weekend() => Duration::MAX,
        ..=12 => s(15),
        _ if is_listed => lasts / 10 + s(20),
        _ => s(20),
    };
    let most_calls = 200 * lasts.as_secs().div_ceil(24 * 3_600);
    let promises = [
        (figures.failed.iter().any(|age| *age < earliest_failure), "a record has failed within the limit"),
        (figures.resumes > Some(resumes_within), "keys have resumed late"),
        (figures.resumes.is_some() && !figures.alarms.is_empty(), "an alarm has outlasted the outage"),
        (is_listed && day.keys == 1 && figures.calls > most_calls, "a lone record has cost too many calls"),
    ];
    promises.into_iter().filter_map(|(is_broken, promise)| is_broken.then_some(promise)).collect()
}

#[test]
fn ordinary_days_keep_their_bounds_and_their_figures() {
    let (mut table, mut problems, mut skips) = (String::new(), Vec::new(), false);
    for line in std::fs::read_to_string(TABLE).unwrap().lines() {
        skips |= line.starts_with(LONG_DAYS) && std::env::var_os("KEYLANE_ALL_DAYS").is_none();
        let Some((case, expected)) = line.split_once("=>").filter(|_| !skips && !line.starts_with('#'))
        else {
            table.extend([line, "\n"]);
            continue;
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let day = day(case);
        let figures = runtime.unwrap().block_on(day.play());
        let row = format!("{case}=>{}", columns(&figures, expected));
        println!("{row}");
        problems.extend(broken(&day, &figures).iter().map(|promise| format!("{promise}:\n {row}")));
        problems.extend((row != line).then(|| format!("-{line}\n+{row}")));
        table.extend([&row, "\n"]);
    }
    if std::env::var_os("KEYLANE_WRITE_DAYS").is_some() {
        std::fs::write(TABLE, table).unwrap();
    }
    assert!(
        problems.is_empty(),
        "{}\nKEYLANE_WRITE_DAYS=1 writes new figures to {TABLE}",
        problems.join("\n")
    );
}
