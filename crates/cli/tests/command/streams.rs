//! Output streams that are closed or full, and what the relay exports.

use std::{io::pipe, process::Stdio};

use keylane_testkit::outbox::recorder::eventually;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    process::Child,
};

use crate::{
    keylane::File,
    scene::{RELAY, Shell, deliver, sql},
};

/// A pipe whose reader has left.
fn closed() -> Stdio {
    pipe().unwrap().1.into()
}

#[tokio::test]
async fn a_closed_stream_causes_no_panic() {
    let file = File::new("closed");
    let shell = Shell::new(&file.url());
    shell.write("relay.toml", RELAY);
    deliver(&file.url(), "outbox_", &[("a", "no")]).await;
    for (words, code) in [
        ("doctor", 1),
        ("migrate", 0),
        ("migrate --print", 0),
        ("grants worker --to app", 0),
        ("status", 0),
        ("status --check", 3),
        ("status --watch", 1),
        ("explain nothing", 0),
        ("explain a", 0),
        ("failed list", 0),
        ("failed retry 1", 0),
        ("failed retry 99", 1),
        ("handlers pause mail", 0),
        ("replay --handler mail --since 1h", 0),
        ("relay --check --config relay.toml", 0),
        ("completions bash", 0),
        #[cfg(feature = "bench")]
        ("bench drain --records 10 --runs 1", 1),
    ] {
        let mut command = shell.command(&format!("keylane {words}"));
        let status = command.stdout(closed()).stderr(closed()).status().await.unwrap();
        assert_eq!(status.code(), Some(code), "{words}");
    }
    #[cfg(target_os = "linux")]
    shell.run("keylane migrate --print > /dev/full").await.has(1, "No space left");
}

/// Starts a relay, reads its log until it is ready, and closes the log. Returns the address of its health server.
async fn started(shell: &Shell) -> (Child, String) {
    shell.run("keylane migrate --config relay.toml").await.has(0, "registered");
    let mut relay =
        shell.command("exec keylane relay --config relay.toml").stderr(Stdio::piped()).spawn().unwrap();
    let (mut log, mut address) = (BufReader::new(relay.stderr.take().unwrap()).lines(), String::new());
    loop {
        let line: serde_json::Value = serde_json::from_str(&log.next_line().await.unwrap().unwrap()).unwrap();
        address.extend(line["health"].as_str());
        if line["message"] == "relay ready" {
            return (relay, address);
        }
    }
}

#[tokio::test]
async fn a_relay_whose_log_is_closed_still_hands_over() {
    let file = File::new("log");
    let shell = Shell::new(&file.url());
    shell.write("relay.toml", RELAY);
    let (mut relay, _) = started(&shell).await;
    shell.run(&format!("kill -s TERM {}", relay.id().unwrap())).await.has(0, "");
    assert_eq!(relay.wait().await.unwrap().code(), Some(0));
    assert_eq!(sql(&file.url(), "SELECT state FROM outbox_instance").await, ["STOPPED"]);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs promtool")]
async fn the_metrics_pass_promtool() {
    let file = File::new("help");
    let shell = Shell { database_url: None, ..Shell::new("") };
    shell.write(
        "relay.toml",
        &format!("monitoring.sample_interval = '100ms'\n{RELAY}[relay.shards]\neu = '{}'", file.url()),
    );
    let (_relay, address) = started(&shell).await;
    let metrics = eventually("a sample", async || {
        let (mut stream, mut response) = (TcpStream::connect(&address).await.unwrap(), String::new());
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.unwrap();
        stream.read_to_string(&mut response).await.unwrap();
        Some(response.split_once("\r\n\r\n")?.1.to_owned())
            .filter(|text| text.contains("keylane_partition_lag"))
    });
    shell.write("metrics.txt", &metrics.await);
    shell.run("promtool check metrics < metrics.txt").await.has(0, "");
}
