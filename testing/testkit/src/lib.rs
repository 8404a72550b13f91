//! What the integration tests of several crates share.
//!
//! A test that needs a server is ignored unless its crate's `server-tests` feature is enabled. With the
//! feature, a missing server fails the test.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]
#![allow(missing_docs, reason = "not published")]

pub mod handshakes;
#[cfg(feature = "kafka")]
pub mod kafka;
pub mod log;
#[cfg(feature = "outbox")]
pub mod outbox;
#[cfg(feature = "tables")]
pub mod tables;

use std::task::Poll;

/// The URL of a server, from the environment. A missing URL is a failure, never a skip.
pub fn url(variable: &str) -> String {
    std::env::var(variable)
        .unwrap_or_else(|_| panic!("{variable} is not set: run `eval \"$(dev/services env)\"` first"))
}

/// A loopback port that refuses connections until a server with `SO_REUSEADDR` listens on it. It stays bound, because the system
/// can give a released port to another socket first.
pub fn reserve_port() -> u16 {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    Box::leak(Box::new(socket)).local_addr().unwrap().port()
}

/// A query that stalls for two seconds with a part of a row in the server's buffer. If it is dropped meanwhile, sqlx cannot
/// parse any further reply of MySQL or MariaDB.
pub fn stalling_read(is_postgres: bool) -> String {
    let sleep = if is_postgres { "pg_sleep" } else { "sleep" };
    format!(
        "SELECT repeat('x', 10000), {sleep}(n) FROM (SELECT 0 AS n UNION ALL SELECT 0 UNION ALL SELECT 2) pauses"
    )
}

/// A query for MariaDB that sends nothing for 0.7 s, and then rows for two seconds, in pieces that end within a row.
pub const TRICKLING_READ: &str =
    "SELECT seq, repeat('x', 200), sleep(if(seq = 1, 0.7, 0.002)) FROM seq_1_to_1000";

/// Declares a test on the named store, as a server test unless the store is SQLite or memory.
#[macro_export]
macro_rules! test_on {
    (sqlite; $test:item) => {
        $test
    };
    (memory; $test:item) => {
        $test
    };
    (SqliteTarget; $test:item) => {
        $test
    };
    (MemoryTarget; $test:item) => {
        $test
    };
    ($server:ident; $test:item) => {
        #[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
        $test
    };
}

/// Queries without parameters. What a dropped one leaves unread on its connection depends on the number of its columns.
pub const NARROW_AND_WIDE: [&str; 2] = ["SELECT 1", "SELECT 1, 2, 3, 4, 5, 6"];

/// Drops a future after this many polls, as `try_join!` does when another one fails. Returns whether it has finished.
pub async fn drop_after_polls(polls: usize, future: impl Future) -> bool {
    let (mut future, mut polled) = (std::pin::pin!(future), 0);
    std::future::poll_fn(|context| {
        let is_ready = future.as_mut().poll(context).is_ready();
        polled += 1;
        if is_ready || polled >= polls { Poll::Ready(is_ready) } else { Poll::Pending }
    })
    .await
}
