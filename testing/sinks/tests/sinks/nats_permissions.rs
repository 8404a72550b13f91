//! Users with few permissions, on a server of their own.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use async_nats::ConnectOptions;
use keylane::admin::Filter;
use keylane_nats::{Nats, NatsSink, Route, SinkConfig};
use keylane_sink_tests::{Worker, handler, numbered, variable};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
};

/// It has a stream for the subject `orders`, to which the user `shop` may publish.
struct Server {
    process: Child,
    folder: PathBuf,
    address: String,
}

impl Server {
    /// `inboxes` are the subjects to which `shop` may subscribe.
    async fn start(inboxes: &str) -> Self {
        let folder = std::env::temp_dir().join(format!("keylane-nats-{}", uuid::Uuid::now_v7()));
        fs::create_dir(&folder).unwrap();
        configure(&folder, inboxes);
        let mut command = Command::new(variable("KEYLANE_TEST_NATS_SERVER"));
        command.arg("-c").arg(folder.join("settings")).stderr(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn().unwrap();
        let mut log = BufReader::new(process.stderr.take().unwrap()).lines();
        let address = loop {
            let line = log.next_line().await.unwrap().expect("nats-server has exited");
            if let Some((_, address)) = line.split_once("Listening for client connections on ") {
                break address.to_owned();
            }
        };
        tokio::spawn(async move { while let Ok(Some(_)) = log.next_line().await {} });
        let admin = ConnectOptions::with_user_and_password("admin".to_owned(), "admin".to_owned());
        let admin = admin.connect(&address).await.unwrap();
        admin.request("$JS.API.STREAM.CREATE.orders", r#"{"name":"orders"}"#.into()).await.unwrap();
        Self { process, folder, address }
    }

    async fn reload(&self, inboxes: &str) {
        configure(&self.folder, inboxes);
        let signal = format!("reload={}", self.process.id().unwrap());
        let mut command = Command::new(variable("KEYLANE_TEST_NATS_SERVER"));
        assert!(command.args(["--signal", &signal]).status().await.unwrap().success());
    }

    fn sink(&self) -> NatsSink {
        let broker = Nats::new(&self.address).unwrap().credentials("shop", "shop");
        NatsSink::new(broker, SinkConfig::default().retry_after(Duration::from_millis(100))).unwrap()
    }

    async fn end(mut self) {
        self.process.kill().await.unwrap();
        fs::remove_dir_all(self.folder).unwrap();
    }
}

fn configure(folder: &Path, inboxes: &str) {
    let settings = format!(
        "listen: '127.0.0.1:-1'
         jetstream {{ store_dir: {folder:?}, max_mem: 64MB, max_file: 64MB }}
         authorization {{ timeout: 20, users: [
           {{ user: admin, password: admin }}
           {{ user: shop, password: shop, permissions: {{ publish: orders, subscribe: '{inboxes}' }} }}
         ] }}"
    );
    fs::write(folder.join("settings"), settings).unwrap();
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_check_without_targets_needs_only_the_inbox() {
    let server = Server::start("nothing").await;
    let error = server.sink().probe(&[]).await.unwrap_err().to_string();
    assert!(error.contains("allow it to subscribe to _INBOX.>"), "{error}");
    server.end().await;
    let server = Server::start("_INBOX.>").await;
    assert_eq!(server.sink().probe(&[]).await, Ok(vec![]));
    server.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn records_wait_with_the_remedy_until_the_inbox_is_allowed() {
    // Without a breaker, so that the sink alone decides what counts as an attempt.
    for keys in [1, 3] {
        let server = Server::start("nothing").await;
        let worker =
            Worker::start(handler(server.sink(), [Route::to("orders").without_circuit_breaker()])).await;
        worker.schedule(numbered(keys, 0..2)).await;
        for _ in 0..2 {
            worker.until_unavailable().await;
        }
        let lanes = worker.outbox.admin().stopped_lanes(&Filter::all(), 0, 10).await.unwrap();
        let error = lanes.into_iter().find_map(|lane| lane.last_error).unwrap();
        assert!(error.starts_with("nats: unavailable: ") && error.contains("_INBOX.>"), "{error}");
        server.reload("_INBOX.>").await;
        worker.drain().await;
        server.end().await;
    }
}
