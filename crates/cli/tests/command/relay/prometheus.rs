//! A real Prometheus scrapes the relay, and evaluates the rules and panels of `deploy/`.

use std::{fs, path::Path};

use keylane_testkit::outbox::recorder::eventually;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    process::Command,
};

use super::{
    process::Settings,
    stage::{Producer, endpoint_route},
};
use crate::keylane::{on_postgres, url};

const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy");

async fn promtool(words: &[&str]) -> String {
    let output =
        Command::new("promtool").args(words).output().await.expect("dev/services install prometheus");
    assert!(output.status.success(), "{words:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

async fn until_true(query: &str) {
    let server = url("KEYLANE_TEST_PROMETHEUS_URL");
    eventually(query, async || {
        promtool(&["query", "instant", &server, query]).await.contains("=>").then_some(())
    })
    .await;
}

/// Rejects the first key, and accepts the others.
async fn endpoint(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let mut line = [0; 11];
        stream.read_exact(&mut line).await.unwrap();
        let status = if &line == b"POST /key-1" { 400 } else { 200 };
        let response = format!("HTTP/1.1 {status} -\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        stream.write_all(response.as_bytes()).await.unwrap();
        let _ = stream.read_to_end(&mut Vec::new()).await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_prometheus_rules_pass_their_tests() {
    assert!(
        promtool(&["test", "rules", &format!("{DEPLOY}/prometheus/alerts.test.yml")])
            .await
            .contains("SUCCESS")
    );
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn prometheus_scrapes_the_relay() {
    let targets =
        Path::new(&url("KEYLANE_TEST_PROMETHEUS_TARGETS")).join(format!("{}.json", std::process::id()));
    on_postgres("prometheus", async |url| {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let route = endpoint_route("t", &format!("http://{}/{{key}}", listener.local_addr().unwrap()));
        tokio::spawn(endpoint(listener));
        let text = format!(
            "monitoring.sample_interval = '200ms'\nmonitoring.max_undelivered_age = '1ms'\n\
             delivery.poll_interval = '100ms'\n\
             [relay]\ndatabase_url = '{url}'\nhealth = '127.0.0.1:0'\nlog = 'json'\n{route}"
        );
        let file = Settings::new("prometheus", &text);
        file.printed(&["migrate"]).await;
        let mut relay = file.start().await;
        let address = relay.says("\"health\"").await["health"].clone();
        fs::write(&targets, json!([{ "targets": [address] }]).to_string()).unwrap();
        Producer::connect(url).await.schedule("t", 3, 0, 4).await;
        assert_eq!(relay.says("[ALERT] failed records").await["alarm"], "failed");
        let holds = async |query: &str| until_true(&query.replace('{', &format!("{{instance={address},"))).await;
        for query in [
            "keylane_attempts_total{handler='relay-webhook',outcome='delivered'} == 8",
            "keylane_delivery_delay_seconds_bucket{le='300'} == 8",
            "keylane_backlog_records{status='held'} == 3",
            "keylane_alarm_active{alarm='failed'} == 1",
            "keylane_blocked_keys{} == 1 and keylane_owned_partitions{} == 256 and keylane_heartbeats_total{} > 0",
        ] {
            holds(query).await;
        }
        let read = |name| fs::read_to_string(format!("{DEPLOY}/{name}")).unwrap();
        let rules = read("prometheus/alerts.yml").replace("keylane_shard_ready", "");
        for name in rules.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| word.starts_with("keylane_")) {
            holds(&format!("{name}{{}}")).await;
        }
        let dashboard: Value = serde_json::from_str(&read("grafana/keylane.json")).unwrap();
        let panels = dashboard["panels"].as_array().unwrap().iter();
        let queries = panels.map(|panel| panel["targets"][0]["expr"].as_str().unwrap());
        for query in queries.filter(|query| !query.contains("keylane_consumer")) {
            holds(&query.replace("$outbox", "outbox").replace("$job", "keylane").replace("$__rate_interval", "1m")).await;
        }

        let pool = sqlx::PgPool::connect_lazy(url).unwrap();
        let crowd = "UPDATE outbox_lane SET reason = 'retrying'; \
                     INSERT INTO outbox_lane (partition_no, record_key, handler, reason, record_id) \
                     SELECT partition_no, record_key, 'h' || n, reason, record_id FROM outbox_lane, generate_series(1, 10000) n";
        sqlx::raw_sql(crowd).execute(&pool).await.unwrap();
        holds("keylane_dead_letters{} unless on (instance) keylane_blocked_keys{}").await;
        sqlx::query("ALTER TABLE outbox_dead_letter RENAME TO gone").execute(&pool).await.unwrap();
        holds("up{} == 1 unless on (instance) keylane_backlog_records{}").await;
        fs::remove_file(&targets).unwrap();
    })
    .await;
}
