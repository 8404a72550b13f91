//! The verdict in words and numbers.

use std::time::Duration;

use keylane_checker::Invariant;

use crate::{settings, show::Course, verdict::Verdict, view::number};

/// Prints the verdict; true if it is good.
pub(crate) fn print(verdict: &Verdict, course: &Course) -> bool {
    let limit = settings::takeover_limit();
    println!("\nResults, from comparing the replicas' ledgers with the input:\n");
    for (name, value, text) in rows(verdict, course, limit) {
        println!("  {name:<15}{value:>8}   {text}");
    }
    let (problems, unfinished) = (verdict.problems(course, limit), verdict.unfinished(course));
    let word = match (problems.is_empty(), unfinished.is_empty()) {
        (true, true) => "good",
        (true, false) => "out of time",
        (false, _) => "BAD",
    };
    println!("\nVERDICT: {word}");
    problems.iter().chain(&unfinished).for_each(|line| println!("  - {line}"));
    problems.is_empty() && unfinished.is_empty()
}

fn rows(verdict: &Verdict, course: &Course, limit: Duration) -> [(&'static str, String, String); 13] {
    let seconds = verdict.span.as_secs_f64();
    let rate = (verdict.delivered + verdict.fallback) as f64 / seconds.max(0.001);
    let time = |time: Option<Duration>| {
        time.map_or("never".to_owned(), |time| format!("{:.1} s", time.as_secs_f64()))
    };
    let victim = course.victim;
    let order = [Invariant::FirstAttempts, Invariant::StopOnFailure, Invariant::Lease, Invariant::OneOwner];
    let killed = format!(
        "replica {victim} was killed: {} interrupted, {} not yet settled",
        verdict.interrupted, verdict.unreported
    );
    let until = format!("until others owned its partitions (limit {:.1} s)", limit.as_secs_f64());
    [
        ("records in", number(verdict.records), format!("flights with {} keys", number(verdict.keys))),
        ("delivered", number(verdict.delivered), "recorded by the handlers of two event types".to_owned()),
        ("by fallback", number(verdict.fallback), "cancelled flights, rejected by their handler".to_owned()),
        ("retried", number(verdict.retried), "failed once; later flights of the aircraft waited".to_owned()),
        (
            "outage",
            time(course.outage),
            format!(
                "{} flights waited it out, with {} failed calls",
                number(course.waited_out),
                number(verdict.outage_calls)
            ),
        ),
        ("lost", number(verdict.lost), "in no ledger, and no longer in the outbox".to_owned()),
        (
            "out of order",
            number(verdict.violations(&order)),
            format!("per aircraft, across both types; {} had to wait", number(verdict.waited)),
        ),
        ("duplicates", number(verdict.unreported + verdict.interrupted), killed),
        ("", number(verdict.violations(&[Invariant::Replays])), "for any other reason".to_owned()),
        ("expired leases", number(course.lapses), "heartbeats timed out, as on a slow disk".to_owned()),
        ("takeover", time(course.takeover), until),
        ("", time(verdict.first_after_kill), "until delivery resumed for one of its aircraft".to_owned()),
        ("throughput", format!("{rate:.0}/s"), format!("over {seconds:.1} s")),
    ]
}
