//! Routes to SQS and SNS on moto. The credentials come from the environment, through the SDK's chain.

use std::time::Duration;

use keylane_sink_tests::{
    Destination, assert_complete,
    aws::{Queue, Topic},
    exclusive, shared, variable,
};
use tokio::time::{sleep, timeout};

use super::{
    check::{bad, check},
    process::Settings,
    stage::Producer,
};
use crate::{keylane::on_postgres, server::sql};

fn settings(url: &str, service: &str, target: &str) -> String {
    format!(
        "cluster = {{ heartbeat_interval = '500ms', stale_instance_timeout = '10s', rebalance_interval = '1s' }}
        [relay]
        database_url = '{url}'
        log = 'json'
        route = [{{ to = '{service}:{target}' }}]
        {service} = {{ url = 'http://{}', region = 'us-east-1', batch_size = 50, concurrency = 1 }}",
        variable("KEYLANE_TEST_MOTO")
    )
}

async fn until_backlog(url: &str, at_most: usize) -> usize {
    let shrunk = async {
        loop {
            match sql(url, "SELECT count(*) FROM outbox_record").await[0].parse().unwrap() {
                backlog if backlog <= at_most => return backlog,
                _ => sleep(Duration::from_millis(200)).await,
            }
        }
    };
    timeout(Duration::from_secs(1200), shrunk).await.expect("the backlog has stalled")
}

/// The first relay is killed if the backlog is large enough for that.
async fn relay_to(to: impl Destination, service: &str, keys: usize, per_key: usize) {
    on_postgres(&format!("relay_{service}_{keys}"), async |url| {
        let file = Settings::new(service, &settings(url, service, &to.target()));
        file.printed(&["migrate"]).await;
        let report = file.printed(&["relay", "--check"]).await;
        assert!(report.contains(&format!("1 to {service}")) && report.contains("a FIFO"), "{report}");
        let (code, report) = check(service, &settings(url, service, &to.bad_target().0)).await;
        assert!(code == Some(1) && bad(&report).contains("does not exist"), "{report}");

        Producer::connect(url).await.schedule("order.placed", keys, 0, per_key).await;
        if keys * per_key >= 1000 {
            let first = file.start().await;
            until_backlog(url, keys * per_key * 4 / 5).await;
            first.signal("KILL").await;
            assert_eq!(first.ended().await, None);
            assert!(until_backlog(url, usize::MAX).await > 0, "the kill came too late");
        }
        let relay = file.start().await;
        until_backlog(url, 0).await;
        relay.signal("TERM").await;
        assert_eq!(relay.ended().await, Some(0));
        assert_complete(&to.read().await, keys, per_key);
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn records_reach_sqs_and_sns() {
    let _lock = shared("moto").await;
    relay_to(Queue::create().await, "sqs", 5, 4).await;
    relay_to(Topic::create().await, "sns", 5, 4).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn boto3_reads_5000_records_in_order_after_a_kill_from_sqs() {
    let _lock = exclusive("moto").await;
    relay_to(Queue::create().await, "sqs", 200, 25).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn boto3_reads_5000_records_in_order_after_a_kill_from_sns() {
    let _lock = exclusive("moto").await;
    relay_to(Topic::create().await, "sns", 200, 25).await;
}

/// The proxy takes each request and hangs up. The endpoint never responds.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn requests_use_the_proxy_and_a_rotated_credentials_file() {
    use tokio::{io::AsyncReadExt, net::TcpListener};
    on_postgres("relay_aws_rotated", async |url| {
        let (proxy, endpoint) = (
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
        );
        let text = settings(url, "sqs", "orders")
            .replace(&variable("KEYLANE_TEST_MOTO"), &endpoint.local_addr().unwrap().to_string());
        let file = Settings::new("rotated", &text);
        file.printed(&["migrate"]).await;
        Producer::connect(url).await.schedule("t", 1, 0, 1).await;
        let (path, mut relay) = (file.path().with_file_name("credentials"), None);
        for key in ["FIRST", "SECOND"] {
            std::fs::write(
                &path,
                format!("[default]\naws_access_key_id = {key}\naws_secret_access_key = x\n"),
            )
            .unwrap();
            relay.get_or_insert_with(|| {
                let mut command = file.command();
                for name in ["AWS_ACCESS_KEY_ID", "AWS_PROFILE", "NO_PROXY", "no_proxy", "http_proxy"] {
                    command.env_remove(name);
                }
                command
                    .env("AWS_SHARED_CREDENTIALS_FILE", &path)
                    .env("HTTP_PROXY", format!("http://{}", proxy.local_addr().unwrap()));
                Settings::spawned(command)
            });
            let signed = async {
                let mut request = Vec::new();
                while !String::from_utf8_lossy(&request).contains(&format!("Credential={key}/")) {
                    request.reserve(8_192);
                    proxy.accept().await.unwrap().0.read_buf(&mut request).await.unwrap();
                }
            };
            timeout(Duration::from_secs(120), signed).await.expect(key);
        }
    })
    .await;
}
