//! A second node, which joins the broker of `dev/services` for one test.

use std::{net::TcpListener, process::Stdio, time::Duration};

use keylane_message::Route;
use keylane_sink_tests::{
    Destination, assert_complete, exclusive, numbered,
    rabbitmq::{Queue, control},
    variable,
};
use lapin::{Connection, options::QueueDeclareOptions};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    time::timeout,
};

use crate::contract::worker;

const NODE: &str = "second@localhost";

/// Returns the process and its URL.
async fn start_node() -> (Child, String) {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [port, peers] = listeners.map(|listener| listener.local_addr().unwrap().port());
    let script = format!(
        r#". "$KEYLANE_SERVICES/data/rabbitmq/variables" && D=$HOME/second && rm -rf "$D" && mkdir "$D" &&
        printf 'listeners.tcp.1 = 127.0.0.1:{port}\nlog.console = true\nlog.file = false\n' >"$D/rabbitmq.conf" &&
        RABBITMQ_NODENAME={NODE} RABBITMQ_MNESIA_BASE=$D/mnesia RABBITMQ_LOG_BASE=$D/log RABBITMQ_DIST_PORT={peers} \
        RABBITMQ_CONFIG_FILE=$D/rabbitmq.conf RABBITMQ_ALLOW_INPUT=1 exec "$0" -noinput"#
    );
    let mut command = Command::new("sh");
    command.args(["-c", &script, &variable("KEYLANE_TEST_RABBITMQ_SERVER")]).stdin(Stdio::null());
    let mut node = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut log = BufReader::new(node.stdout.take().unwrap()).lines();
    let started = async {
        while !log.next_line().await.unwrap().expect("the node has exited").contains("started TCP") {}
    };
    timeout(Duration::from_secs(240), started).await.unwrap();
    tokio::spawn(async move { while let Ok(Some(_)) = log.next_line().await {} });
    (node, format!("amqp://keylane:keylane@127.0.0.1:{port}/%2f"))
}

async fn on_node(commands: &[&str]) {
    for command in commands {
        control(&format!("-n {NODE} {command}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_node_of_a_classic_queue_that_goes_down_is_an_outage() {
    let (_lock, (_node, url)) = (exclusive("rabbitmq").await, start_node().await);
    on_node(&["stop_app", "join_cluster keylane@localhost", "start_app"]).await;
    let to = Queue(format!("classic-{}", uuid::Uuid::now_v7()));
    let channel =
        Connection::connect(&url, Default::default()).await.unwrap().create_channel().await.unwrap();
    let (name, durable) =
        (|| to.0.as_str().into(), QueueDeclareOptions { durable: true, ..Default::default() });
    channel.queue_declare(name(), durable, Default::default()).await.unwrap();
    channel
        .queue_bind(name(), "amq.topic".into(), "*".into(), Default::default(), Default::default())
        .await
        .unwrap();
    let worker = worker::<Queue>([Route::to("amq.topic")]).await;
    worker.schedule(numbered(4, 0..1)).await;
    worker.until_backlog(0).await;
    on_node(&["stop_app"]).await;
    worker.schedule(numbered(4, 1..3)).await;
    for _ in 0..3 {
        worker.until_unavailable().await;
    }
    on_node(&["start_app"]).await;
    let failures = worker.failures();
    if failures.is_empty() {
        worker.drain().await;
    }
    let messages = to.read().await;
    on_node(&["stop_app", "reset"]).await;
    assert_eq!(failures.first(), None);
    assert_complete(&messages, 4, 3);
}
