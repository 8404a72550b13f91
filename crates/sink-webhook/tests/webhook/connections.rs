//! Endpoints on bare sockets: the age of connections, and responses that are not quite HTTP.

use std::time::Duration;

use keylane_webhook::WebhookConfig;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

use crate::{
    direct::{Direct, skip},
    proxy::squid,
    stage::{bounded, config},
};

struct Connection(BufReader<TcpStream>);

impl Connection {
    async fn accept(listener: &TcpListener) -> Self {
        Self(BufReader::new(bounded(listener.accept()).await.unwrap().0))
    }

    /// Reads a request. False if the client has closed the connection instead.
    async fn has_request(&mut self) -> bool {
        let (mut line, mut length) = (String::new(), 0);
        while line != "\r\n" {
            line.clear();
            if bounded(self.0.read_line(&mut line)).await.unwrap() == 0 {
                return false;
            }
            length =
                line.strip_prefix("content-length: ").map_or(length, |text| text.trim().parse().unwrap());
        }
        self.0.read_exact(&mut vec![0; length]).await.is_ok()
    }

    async fn respond(&mut self, head: &str) {
        self.0.write_all(format!("HTTP/1.1 {head}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await.unwrap();
    }
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    (listener, url)
}

/// A request every 21 s keeps a connection from ever being idle for long enough.
async fn assert_renewed(config: WebhookConfig, status: &str) {
    let ((listener, url), sink) = (listen().await, Direct::new(config));
    let slow_call = sink.call(url.clone());
    let mut slow = Connection::accept(&listener).await;
    assert!(slow.has_request().await);

    let mut call = sink.call(url.clone());
    let mut old = Connection::accept(&listener).await;
    for _ in 0..3 {
        assert!(old.has_request().await, "a young connection is used again");
        old.respond(status).await;
        assert_eq!(call.await.unwrap().is_ok(), status == "200 OK");
        skip(Duration::from_secs(21)).await;
        call = sink.call(url.clone());
    }
    let mut new = tokio::select! {
        new = Connection::accept(&listener) => new,
        true = old.has_request() => panic!("a connection is used for over a minute"),
    };
    assert!(new.has_request().await);

    slow.respond("200 OK").await;
    slow_call.await.unwrap().unwrap();
    assert!(!old.has_request().await && !slow.has_request().await);
}

#[tokio::test]
async fn a_busy_connection_is_renewed_and_no_request_is_cut_off() {
    for status in ["200 OK", "404 Not Found", "503 Service Unavailable"] {
        assert_renewed(config(), status).await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_busy_tunnel_is_renewed() {
    assert_renewed(config().proxy(squid()), "200 OK").await;
}

#[tokio::test]
async fn a_malformed_header_does_not_hide_the_status() {
    let mut errors = Vec::new();
    for header in ["Name : value", "Two words: value", "Name: folded\r\n value"] {
        for status in ["200 OK", "404 Not Found"] {
            let (listener, url) = listen().await;
            let call = Direct::new(config()).call(url);
            let mut connection = Connection::accept(&listener).await;
            assert!(connection.has_request().await);
            connection.respond(&format!("{status}\r\n{header}")).await;
            errors.extend(call.await.unwrap().err());
        }
    }
    assert!(errors.len() == 3 && errors.iter().all(|error| error.contains("returned 404")), "{errors:#?}");
}
