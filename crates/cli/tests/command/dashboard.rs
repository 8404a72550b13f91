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
};

const ADA: &str = "ada:correct-horse";

struct Server {
    process: Child,
    address: String,
}

impl Server {
    async fn start(url: &str, flags: &[&str], users: Option<&str>) -> Self {
        let mut process = Command::new(env!("CARGO_BIN_EXE_keylane"))
            .args(["--database-url", url, "dashboard", "--listen", "127.0.0.1:0"])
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

    async fn responds(&self, credentials: &str, request: &str, expected: &str) {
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
