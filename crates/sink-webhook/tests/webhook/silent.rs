//! Hosts that time out or fail slowly take turns in one common share of the requests.

use std::time::Duration;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream},
};

use crate::{
    direct::{Call, Direct, TIMEOUT, skip},
    server::{Server, answer},
    stage::{bounded, config},
};

/// Its path `/hang` never responds, and `/busy` returns 503.
async fn host() -> Server {
    Server::start(|got| match got.parts.uri.path() {
        "/hang" => None,
        path => answer(if path == "/busy" { 503 } else { 200 }).body("".into()).ok(),
    })
    .await
}

/// The call, if its request has arrived. `None` if it was deferred.
async fn request(sink: &Direct, host: &Server, path: &str) -> Option<Call> {
    let mut call = sink.call(host.url(path));
    tokio::select! {
        biased;
        _ = host.next() => Some(call),
        ended = &mut call => {
            assert!(ended.unwrap().unwrap_err().contains("waits for its turn"));
            None
        }
    }
}

/// Tries to send each host a request that hangs. Returns the calls that were not deferred.
async fn hang(sink: &Direct, hosts: &[Server]) -> Vec<Call> {
    let mut calls = Vec::new();
    for host in hosts {
        calls.extend(request(sink, host, "/hang").await);
    }
    calls
}

async fn time_out(calls: Vec<Call>) {
    skip(TIMEOUT + Duration::from_secs(1)).await;
    for call in calls {
        assert!(call.await.unwrap().unwrap_err().contains("did not respond"));
    }
}

async fn silent_hosts(sink: &Direct, count: usize) -> Vec<Server> {
    let hosts = futures::future::join_all((0..count).map(|_| host())).await;
    time_out(hang(sink, &hosts).await).await;
    hosts
}

#[tokio::test]
async fn silent_hosts_have_one_share_and_take_turns() {
    let sink = Direct::new(config());
    let hosts = silent_hosts(&sink, 40).await;
    let calls = hang(&sink, &hosts).await;
    assert_eq!(calls.len(), 24);
    request(&sink, &host().await, "/").await.unwrap().await.unwrap().unwrap();

    // A host with many records asks first whenever a slot becomes free.
    for (call, waiting) in calls.into_iter().zip(&hosts[24..]) {
        call.abort();
        call.await.unwrap_err();
        assert!(request(&sink, &hosts[0], "/hang").await.is_none());
        assert!(request(&sink, waiting, "/hang").await.is_some());
    }
}

#[tokio::test]
async fn a_prompt_response_ends_the_silence_of_its_host() {
    let sink = Direct::new(config().concurrency(1));
    let hosts = silent_hosts(&sink, 3).await;
    assert!(request(&sink, &hosts[0], "/busy").await.unwrap().await.unwrap().unwrap_err().contains("503"));
    assert_eq!(hang(&sink, &hosts[1..]).await.len(), 1);
    assert!(request(&sink, &hosts[0], "/").await.is_some());
}

#[tokio::test]
async fn a_hanging_path_does_not_silence_a_host_that_responds() {
    let sink = Direct::new(config());
    let (silent, mixed) = (silent_hosts(&sink, 25).await, [host().await]);
    for responds in [true, false] {
        let calls = hang(&sink, &mixed).await;
        if responds {
            request(&sink, &mixed[0], "/").await.unwrap().await.unwrap().unwrap();
        }
        time_out(calls).await;
        let calls = hang(&sink, &silent).await;
        let other_path = request(&sink, &mixed[0], "/").await;
        assert_eq!(other_path.is_some(), responds);
        if let Some(call) = other_path {
            call.await.unwrap().unwrap();
        }
        time_out(calls).await;
    }
}

#[tokio::test]
async fn a_connect_timeout_silences_a_host_also_behind_a_proxy() {
    // A listener whose backlog is full leaves further attempts unanswered.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let (full, mute) = (socket.listen(0).unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let _backlog = TcpStream::connect(full.local_addr().unwrap()).await.unwrap();
    let urls = ["127.0.0.1", "localhost"]
        .map(|host| format!("http://{host}:{}/", full.local_addr().unwrap().port()));
    for config in [config(), config().proxy(format!("http://{}", mute.local_addr().unwrap()))] {
        let sink = Direct::new(config.concurrency(1).connect_timeout(Duration::from_millis(500)));
        for call in urls.clone().map(|url| sink.call(url)) {
            assert!(bounded(call).await.unwrap().unwrap_err().contains("no connection within"));
        }
        // Both calls start before the runtime next looks at its timers.
        let [_first, second] = urls.clone().map(|url| sink.call(url));
        let error = bounded(second).await.unwrap().unwrap_err();
        assert!(error.contains("waits for its turn"), "{error}");
    }
}

/// Whether a host is silent after requests that take these seconds, and end with this status or without a response.
async fn is_silent_after(requests: &[(u64, Option<u16>)]) -> bool {
    let sink = Direct::new(config().concurrency(1));
    let _fills_the_share = hang(&sink, &silent_hosts(&sink, 1).await).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    for (seconds, status) in requests {
        let call = sink.call(url.clone());
        let (mut stream, _) = bounded(listener.accept()).await.unwrap();
        stream.read_u8().await.unwrap();
        skip(Duration::from_secs(*seconds)).await;
        if let Some(status) = status {
            let response = format!("HTTP/1.1 {status} \r\nconnection: close\r\n\r\n");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
        stream.shutdown().await.unwrap();
        assert_eq!(call.await.unwrap().is_ok(), *status == Some(200));
    }
    tokio::select! {
        _ = listener.accept() => false,
        ended = sink.call(url) => ended.unwrap().unwrap_err().contains("waits for its turn"),
    }
}

#[tokio::test]
async fn a_slow_gateway_error_or_disconnect_silences_a_host() {
    for status in [Some(502), Some(503), Some(504), None] {
        assert!(is_silent_after(&[(10, status)]).await, "{status:?}");
    }
}

#[tokio::test]
async fn a_prompt_failure_or_another_slow_response_silences_no_host() {
    for request in [(0, Some(504)), (0, None), (10, Some(200)), (10, Some(429)), (10, Some(500))] {
        assert!(!is_silent_after(&[request]).await, "{request:?}");
    }
    assert!(!is_silent_after(&[(0, Some(200)), (10, Some(504))]).await, "only one path fails");
}
