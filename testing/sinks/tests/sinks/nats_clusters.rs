//! A leaf node whose hub goes down, and the responses of clustered servers that are newer than the packaged one.

use std::{fs, path::PathBuf, process::Stdio, sync::Arc, time::Duration};

use keylane_nats::{Nats, NatsSink, Route, SinkConfig, Tls};
use keylane_sink_tests::{Worker, handler, numbered, variable};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpListener,
    process::{Child, Command},
    sync::watch,
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{ServerConfig, crypto::ring, pki_types::pem::PemObject},
};

const STORED: &str = r#"{"stream":"S","seq":7}"#;

fn sink(broker: Nats) -> NatsSink {
    NatsSink::new(broker, SinkConfig::default().retry_after(Duration::from_millis(100))).unwrap()
}

/// Speaks enough of the protocol to answer every publish with the current response.
async fn respond(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    response: watch::Receiver<&'static str>,
) -> std::io::Result<()> {
    let (mut stream, mut inbox) = (BufReader::new(stream), String::new());
    stream.write_all(b"INFO {\"headers\":true,\"max_payload\":1048576,\"proto\":1}\r\n").await?;
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).await?;
        match Vec::from_iter(line.split_whitespace())[..] {
            [] => return Ok(()),
            ["PING"] => stream.write_all(b"PONG\r\n").await?,
            ["SUB", _, id] => id.clone_into(&mut inbox),
            ["HPUB", _, reply, _, size] => {
                stream.read_exact(&mut vec![0; size.parse::<usize>().unwrap() + 2]).await?;
                let body = *response.borrow();
                stream
                    .write_all(format!("MSG {reply} {inbox} {}\r\n{body}\r\n", body.len()).as_bytes())
                    .await?;
            }
            _ => {}
        }
    }
}

async fn scripted(first: &'static str) -> (Worker, watch::Sender<&'static str>) {
    scripted_on(Route::to("orders"), first).await
}

async fn scripted_on(route: Route, first: &'static str) -> (Worker, watch::Sender<&'static str>) {
    let (listener, (script, response)) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), watch::channel(first));
    let broker = Nats::new(&listener.local_addr().unwrap().to_string()).unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(respond(stream, response.clone()));
        }
    });
    (Worker::start(handler(sink(broker), [route])).await, script)
}

/// Sends a record, which must wait while the server gives this response.
async fn waits(worker: Worker, script: watch::Sender<&'static str>) {
    worker.schedule(numbered(1, 0..1)).await;
    tokio::select! {
        () = worker.until_unavailable() => {}
        () = worker.until_backlog(0) => {}
    }
    assert_eq!((worker.failures().first(), worker.backlog().await), (None, 1));
    script.send_replace(r#"{"stream":"S","seq":7,"duplicate":true}"#);
    worker.drain().await;
}

/// NATS 2.10 notes a message's id before the replicas store it, and keeps it after a full stream has discarded it.
#[tokio::test]
async fn a_duplicate_without_a_sequence_is_not_stored() {
    let (worker, script) = scripted(r#"{"stream":"S","seq":0,"duplicate":true}"#).await;
    waits(worker, script).await;
}

/// NATS 2.12 says so while the first copy waits for a quorum.
#[tokio::test]
async fn a_duplicate_in_process_is_an_outage() {
    let error = r#"{"error":{"code":409,"err_code":10158,"description":"duplicate message id is in process"},"seq":0}"#;
    let (worker, script) = scripted(error).await;
    waits(worker, script).await;
}

#[tokio::test]
async fn an_unknown_error_of_a_subject_that_has_worked_is_an_outage() {
    let (worker, script) = scripted(STORED).await;
    worker.schedule(numbered(1, 0..1)).await;
    worker.until_backlog(0).await;
    script.send_replace(r#"{"error":{"code":400,"err_code":19999,"description":"something new"}}"#);
    waits(worker, script).await;
}

#[tokio::test]
async fn only_a_response_with_a_stream_completes_a_record() {
    // Behind a breaker, the record would wait for a stream.
    let (worker, _script) = scripted_on(Route::to("orders").without_circuit_breaker(), r#"{"seq":7}"#).await;
    worker.schedule(numbered(1, 0..1)).await;
    let failures = worker.finish(0).await;
    assert!(failures.len() == 1 && failures[0].contains("other than JetStream"), "{failures:?}");
}

/// Servers have this option since 2.10.4.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn tls_can_precede_the_greeting() {
    let certificate = PathBuf::from(variable("KEYLANE_TEST_NATS_CA"));
    let key = PemObject::from_pem_file(certificate.with_file_name("key.pem")).unwrap();
    #[allow(deprecated, reason = "rustls prefers aws-lc, which needs more build tools than ring")]
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = config.with_single_cert(vec![PemObject::from_pem_file(&certificate).unwrap()], key).unwrap();
    let (acceptor, listener) =
        (TlsAcceptor::from(Arc::new(config)), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let broker = Nats::new(&listener.local_addr().unwrap().to_string()).unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(respond(acceptor.accept(stream).await.unwrap(), watch::channel(STORED).1));
        }
    });
    let broker = broker.handshake_first().tls(Tls::default().ca_file(certificate));
    let worker = Worker::start(handler(sink(broker), [Route::to("orders")])).await;
    worker.schedule(numbered(2, 0..2)).await;
    worker.drain().await;
}

/// A server of the test's own. Dropping it kills the process.
struct Server {
    process: Child,
    clients: String,
    leaves: String,
}

impl Server {
    async fn start(folder: &Folder, name: &str, settings: &str) -> Self {
        let file = folder.0.join(name);
        fs::write(&file, format!("listen: '127.0.0.1:-1'\nserver_name: {name}\n{settings}")).unwrap();
        let mut command = Command::new(variable("KEYLANE_TEST_NATS_SERVER"));
        let mut process =
            command.arg("-c").arg(file).stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let mut log = BufReader::new(process.stderr.take().unwrap()).lines();
        let mut leaves = String::new();
        loop {
            let line = log.next_line().await.unwrap().expect("nats-server has exited");
            if let Some((_, address)) = line.split_once("Listening for leafnode connections on ") {
                address.clone_into(&mut leaves);
            } else if let Some((_, address)) = line.split_once("Listening for client connections on ") {
                tokio::spawn(async move { while let Ok(Some(_)) = log.next_line().await {} });
                return Self { process, clients: address.to_owned(), leaves };
            }
        }
    }
}

struct Folder(PathBuf);

impl Folder {
    fn new() -> Self {
        let path = std::env::temp_dir().join(format!("keylane-nats-{}", uuid::Uuid::now_v7()));
        fs::create_dir(&path).unwrap();
        Self(path)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

/// A hub with the stream `ORDERS`, and a leaf node with a JetStream domain of its own.
struct Leaf {
    hub: Server,
    leaf: Server,
    folder: Folder,
}

impl Leaf {
    async fn hub(folder: &Folder, leaves: &str) -> Server {
        let store = folder.0.join("hub-store");
        let settings =
            format!("jetstream {{ domain: hub, store_dir: {store:?} }}\nleafnodes {{ listen: '{leaves}' }}");
        Server::start(folder, "hub", &settings).await
    }

    async fn start() -> Self {
        let folder = Folder::new();
        let (hub, store) = (Self::hub(&folder, "127.0.0.1:-1").await, folder.0.join("leaf-store"));
        let settings = format!(
            "jetstream {{ domain: edge, store_dir: {store:?} }}\nleafnodes {{ remotes: [{{ url: 'nats://{}' }}] }}",
            hub.leaves
        );
        let this = Self { hub, leaf: Server::start(&folder, "leaf", &settings).await, folder };
        this.api("CREATE", json!({ "name": "ORDERS", "subjects": ["orders"] })).await;
        this
    }

    /// Asks the hub through the leaf, as soon as they are connected.
    async fn api(&self, call: &str, request: Value) -> Value {
        let client = async_nats::connect(&self.leaf.clients).await.unwrap();
        for _ in 0..600 {
            match client
                .request(format!("$JS.hub.API.STREAM.{call}.ORDERS"), request.to_string().into())
                .await
            {
                Ok(response) => return serde_json::from_slice(&response.payload).unwrap(),
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
        panic!("the leaf does not reach the hub");
    }

    /// Sends `before` records, and three more while the hub is down.
    async fn outlives_the_hub(mut self, broker: Nats, before: usize) {
        let worker = Worker::start(handler(sink(broker), [Route::to("orders")])).await;
        worker.schedule(numbered(before, 0..1)).await;
        worker.until_backlog(0).await;
        self.hub.process.kill().await.unwrap();
        worker.schedule(numbered(3, 1..2)).await;
        for _ in 0..3 {
            worker.until_unavailable().await;
        }
        assert_eq!(worker.failures().first(), None);
        self.hub = Self::hub(&self.folder, &self.hub.leaves).await;
        worker.drain().await;
        assert_eq!(self.api("INFO", json!({})).await["state"]["messages"], before + 3);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_hub_that_goes_down_behind_a_leaf_is_an_outage() {
    let nodes = Leaf::start().await;
    let broker = Nats::new(&nodes.leaf.clients).unwrap();
    nodes.outlives_the_hub(broker, 1).await;
}

/// The sink has never sent anything, as after a restart.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_domain_finds_the_streams_of_the_hub_and_shows_its_outage() {
    let nodes = Leaf::start().await;
    let local = Nats::new(&nodes.leaf.clients).unwrap();
    let probe = async |broker: &Nats| sink(broker.clone()).probe(&["orders"]).await.unwrap().remove(0);
    assert!(probe(&local).await.unwrap_err().to_string().contains("domain"));
    let broker = local.domain("hub").unwrap();
    assert!(probe(&broker).await.unwrap().contains("stream ORDERS"));
    nodes.outlives_the_hub(broker, 0).await;
}
