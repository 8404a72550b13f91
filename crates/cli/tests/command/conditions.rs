//! `keylane bench` with network latency, groups, crashes, large events and an open transaction.

use super::{
    bench_output::{bench, figure, figures},
    keylane::{File, on_postgres},
};

fn measured(url: &str, command: &str, subject: &str, name: &str) -> f64 {
    figure(&figures(url, &command.split(' ').collect::<Vec<_>>()), subject, name)
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn each_condition_is_compared_with_its_baseline() {
    on_postgres("conditions", async |url| {
        for (command, subject, name) in [
            ("drain --grouped", "grouped / library", "rate"),
            ("drain --after-crashes", "after crashes / library", "rate"),
            ("drain --outage 0.2", "breaker on / library", "rate"),
            ("drain --stopped 100", "beside stopped keys / library", "p95"),
            ("memory --large 3", "instance / max_in_flight_bytes", "most resident"),
            ("writers --only restart --settled 100", "started during a long one / plain", "rate"),
        ] {
            let command = format!("{command} --records 300 --keys 20");
            assert!(measured(url, &command, subject, name) > 0.0, "{command}");
        }
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_library_and_its_references_go_through_the_proxy() {
    on_postgres("rtt", async |url| {
        let lines = figures(url, &["drain", "--records", "10", "--rtt", "20ms"]);
        for subject in ["library", "loop", "best"] {
            // A connect, a fetch and a delete take three round trips on any machine.
            assert!(10.0 / figure(&lines, subject, "rate") >= 0.06, "{subject}");
        }
    })
    .await;
}

#[test]
fn a_round_trip_time_is_refused_for_a_file() {
    let output = bench(&File::new("rtt").url(), &["drain", "--rtt", "2"]);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && err.contains("TCP host"), "{err}");
}
