//! The web service of `docs/recipes.md`, as a process.

use keylane::{Config, Outbox, admin::Filter};
use keylane_testkit::outbox::recorder::{bounded, eventually};
use rustix::process::{Pid, Signal, kill_process};
use sqlx::PgPool;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    process::Command,
};

use crate::database::{Postgres, Target};

/// The whole response, or `None` if the service does not listen.
async fn request(address: &str, line: &str) -> Option<String> {
    let (mut stream, mut response) = (TcpStream::connect(address).await.ok()?, String::new());
    let head = format!("{line} HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n");
    stream.write_all(head.as_bytes()).await.ok()?;
    stream.read_to_string(&mut response).await.ok()?;
    Some(response)
}

/// Pays an order whose row stays locked until `meanwhile` has ended.
async fn pay_during(address: &str, pool: &PgPool, meanwhile: impl Future<Output = ()>) -> Option<String> {
    let mut lock = pool.begin().await.unwrap();
    sqlx::query("SELECT FROM orders FOR UPDATE").execute(&mut *lock).await.unwrap();
    let unlock = async {
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
        let is_waiting = async || (Postgres::numbers(pool, waiting.to_owned()).await != [[0]]).then_some(());
        eventually("the request to wait", is_waiting).await;
        meanwhile.await;
        lock.rollback().await.unwrap();
    };
    tokio::join!(request(address, "POST /orders/1/pay"), unlock).0
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_web_service_finishes_its_requests_through_a_drain_and_sigterm() {
    let (server_url, name) = (Postgres::url(""), format!("recipe_{}", std::process::id()));
    let (server, url) =
        (Postgres::connect(&server_url), format!("{}/{name}", server_url.rsplit_once('/').unwrap().0));
    Postgres::run(&server, format!("CREATE DATABASE {name}")).await;
    let address = &format!("127.0.0.1:{}", keylane_testkit::reserve_port());
    let mut command = Command::new(env!("CARGO_BIN_EXE_keylane-recipe"));
    let mut service =
        command.env("DATABASE_URL", &url).env("LISTEN", address).kill_on_drop(true).spawn().unwrap();
    eventually("the service", async || request(address, "GET /health").await).await;
    let pool = Postgres::connect(&url);
    let config = Config::default().schema("outbox");
    let admin = Outbox::builder(pool.clone()).config(config).build().await.unwrap().admin();
    let table = "CREATE TABLE orders (id bigint PRIMARY KEY, address text, paid bool, shipped bool)";
    Postgres::run(&pool, table.to_owned()).await;
    Postgres::run(&pool, "INSERT INTO orders (id, address) VALUES (1, 'Main Street'), (2, NULL)".to_owned())
        .await;

    for (order, status) in [(1, "HTTP/1.1 200"), (2, "HTTP/1.1 200"), (3, "HTTP/1.1 404")] {
        let response = request(address, &format!("POST /orders/{order}/pay")).await.unwrap();
        assert!(response.starts_with(status), "{response}");
    }
    let failed =
        eventually("a failure", async || admin.failed(&Filter::all(), 0, 1).await.unwrap().pop()).await;
    assert_eq!((&*failed.lane.key, failed.attempts), ("order-2", 1), "the error is permanent");
    let shipped =
        async || Postgres::numbers(&pool, "SELECT id FROM orders WHERE shipped".to_owned()).await.pop();
    assert_eq!(eventually("a shipment", shipped).await, [1]);

    let drain = async {
        assert!(admin.drain(admin.instances(1).await.unwrap()[0].id).await.unwrap());
        let has_left = async || admin.overview().await.unwrap().workers.is_empty().then_some(());
        eventually("the drain", has_left).await;
    };
    assert!(pay_during(address, &pool, drain).await.unwrap().starts_with("HTTP/1.1 200"));
    assert!(request(address, "GET /health").await.unwrap().starts_with("HTTP/1.1 200"));
    let terminate = async {
        kill_process(Pid::from_raw(service.id().unwrap() as i32).unwrap(), Signal::TERM).unwrap();
        eventually("the port to close", async || TcpStream::connect(address).await.err()).await;
    };
    assert!(pay_during(address, &pool, terminate).await.unwrap().starts_with("HTTP/1.1 200"));
    assert!(bounded("the exit", service.wait()).await.unwrap().success());
    Postgres::run(&server, format!("DROP DATABASE {name} WITH (FORCE)")).await;
}
