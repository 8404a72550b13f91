//! `keylane dashboard` on every database.

use std::process::Stdio;

use base64::{Engine, prelude::BASE64_STANDARD};
use keylane::{
    admin::{Admin, Filter},
    sqlx::{MySqlPool, PgPool, SqlitePool},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    process::{Child, Command},
};

use crate::{
    keylane::{File, on_mariadb, on_mysql, on_postgres},
    repair::seven_fail,
    scene::{deliver, sql},
};

const ADA: &str = "ada:correct-horse";

pub(crate) struct Server {
    process: Child,
    address: String,
}

impl Server {
    pub(crate) async fn start(url: &str, flags: &[&str], users: Option<&str>) -> Self {
        let mut process = Command::new(env!("CARGO_BIN_EXE_keylane"))
            .args(["dashboard", "--listen", "127.0.0.1:0"])
            .env_remove("DATABASE_URL")
            .envs((!url.is_empty()).then_some(("DATABASE_URL", url)))
            .args(flags)
            .envs(users.map(|users| ("KEYLANE_DASHBOARD_USERS", users)))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let line = BufReader::new(process.stdout.as_mut().unwrap()).lines().next_line().await.unwrap();
        Self { process, address: line.expect("the dashboard exited").split('/').nth(2).unwrap().to_owned() }
    }

    pub(crate) async fn responds(&self, credentials: &str, request: &str, expected: &str) {
        let credentials = BASE64_STANDARD.encode(credentials);
        let headers =
            format!("Host: localhost\r\nOrigin: http://localhost\r\nAuthorization: Basic {credentials}");
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        stream.write_all(format!("{request} HTTP/1.0\r\n{headers}\r\n\r\n").as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.contains(expected), "{request} lacks {expected:?}: {response}");
    }
}

async fn shows_and_repairs(url: &str, admin: Admin) {
    let id = admin.failed(&Filter::all().key("order-1"), 0, 1).await.unwrap()[0].id;
    let (record, discard) = (format!("GET /record?id={id}"), format!("POST /repair?verb=discard&id={id}"));
    let server = Server::start(url, &[], None).await;
    for (request, expected) in [
        ("GET /overview", "View failures"),
        ("GET /partitions", "256 unowned"),
        ("GET /instances", "Stopped"),
        ("GET /handlers", "bookkeeper"),
        ("GET /keys", "order-6"),
        ("GET /records?state=failed&handler=mailer", "order-6"),
        ("GET /records?state=held", "No records"),
        ("GET /key?key=order-1", "no such address"),
        ("GET /failures", "7 records"),
        ("GET /failures?dead=true", "7 records"),
        (&record, "need the payloads permission"),
        (&discard, "403 Forbidden"),
    ] {
        server.responds("", request, expected).await;
    }

    let mut server = Server::start(url, &["--allow-actions", "--show-payloads"], Some(ADA)).await;
    server.responds("ada:wrong", &record, "401 Unauthorized").await;
    server.responds(ADA, &record, "north").await;
    server.responds(ADA, &discard, "changed=1").await;
    assert!(admin.record(id).await.unwrap().is_none());
    server.process.start_kill().unwrap();
    let log = String::from_utf8(server.process.wait_with_output().await.unwrap().stderr).unwrap();
    assert!(log.contains(r#"user="ada" action="discard""#) && !log.contains("horse"), "{log}");
}

#[tokio::test]
async fn sqlite() {
    let file = File::new("dashboard");
    let url = file.url();
    shows_and_repairs(&url, seven_fail(SqlitePool::connect(&url).await.unwrap()).await.admin()).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn postgres() {
    on_postgres("dashboard", async |url| {
        shows_and_repairs(url, seven_fail(PgPool::connect(url).await.unwrap()).await.admin()).await;
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn mariadb_and_mysql() {
    let test = async |url: &str| {
        shows_and_repairs(url, seven_fail(MySqlPool::connect(url).await.unwrap()).await.admin()).await;
    };
    on_mariadb("dashboard", test).await;
    on_mysql("dashboard", test).await;
}

#[tokio::test]
async fn every_shard_has_its_pages() {
    let files = ["eu", "us"].map(File::new);
    deliver(&files[0].url(), "outbox_", &[("order-1", "lost in Lyon")]).await;
    deliver(&files[1].url(), "outbox_", &[("order-1", "lost in Reno")]).await;
    let config = files[0].0.join("shards.toml");
    std::fs::write(&config, format!("[relay.shards]\neu = '{}'\nus = '{}'", files[0].url(), files[1].url()))
        .unwrap();
    let config = config.to_str().unwrap();
    let server = Server::start("", &["--config", config, "--allow-actions"], None).await;
    for (request, expected) in [
        ("GET /", "location: shard-eu/overview"),
        ("GET /shard-eu/failures", "lost in Lyon"),
        ("GET /shard-eu/overview", "shard-us"),
        ("GET /shard-us/key?key=order-1", "--shard us --expect-outbox"),
        ("POST /shard-us/repair?verb=discard&id=1", "changed=1"),
        ("GET /shard-us/failures", "No failures"),
        ("GET /shard-eu/failures", "lost in Lyon"),
    ] {
        server.responds("", request, expected).await;
    }
    let server = Server::start("", &["--config", config, "--shard", "us"], None).await;
    server.responds("", "GET /overview", "Shard us").await;
}

#[tokio::test]
async fn a_proxy_may_keep_its_prefix() {
    let file = File::new("prefix");
    deliver(&file.url(), "outbox_", &[]).await;
    Server::start(&file.url(), &[], None).await.responds("", "GET /ops/outbox/overview", "--base-path").await;
    let server = Server::start(&file.url(), &["--base-path", "/ops/outbox/"], None).await;
    server.responds("", "GET /ops/outbox", "location: ./outbox/overview").await;
    server.responds("", "GET /ops/outbox/", "location: overview").await;
    server.responds("", "GET /ops/outbox/overview", "No alarms").await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn connections_that_a_restart_has_closed_are_no_outage() {
    on_postgres("restart", async |url| {
        deliver(url, "outbox_", &[("order-1", "no such address")]).await;
        let server = Server::start(url, &[], None).await;
        server.responds("", "GET /key?key=order-1", "200 OK").await;
        let close = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity \
                     WHERE datname = current_database() AND pid <> pg_backend_pid()";
        sql(url, close).await;
        server.responds("", "GET /key?key=order-1", "200 OK").await;
    })
    .await;
}
