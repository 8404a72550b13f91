//! A TCP proxy on loopback that adds a round-trip time to a database connection.
//!
//! Each direction has a thread that reads and a thread that writes, so the delay is latency and does not limit
//! throughput. Tokio's timers round up to a millisecond, which would double a round-trip time of 2 ms. The file uses
//! nothing of its crate, because tests include it by path.

#![allow(clippy::disallowed_methods, reason = "dedicated threads that wait in real time")]

use std::{
    io::{self, ErrorKind, Read, Write},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, ToSocketAddrs},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
        mpsc::{self, Receiver, SyncSender},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use keylane::failover::UrlParts;

/// The size of one read at most.
const CHUNK_BYTES: usize = 64 * 1024;
/// The reads in flight per direction of a connection at most, which is up to 64 MiB.
const CHUNKS: usize = 1024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes and the time at which they are due. No bytes mark the end of the stream.
type Chunk = (Instant, Vec<u8>);

/// A running proxy. Dropping it closes its port and all its connections.
pub(crate) struct DelayProxy {
    url: String,
    address: SocketAddr,
    shared: Arc<Shared>,
    acceptor: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    one_way_micros: AtomicU64,
    stopped: AtomicBool,
}

impl DelayProxy {
    /// Starts a proxy in front of the server that a database URL names.
    ///
    /// # Errors
    /// If the URL names no PostgreSQL or MySQL server by TCP, or if no port is available.
    pub(crate) fn start(url: &str, rtt: Duration) -> io::Result<Self> {
        let (before, server, after) = split(url).ok_or_else(|| {
            let problem = "a round-trip time needs a postgres:// or mysql:// URL with a TCP host";
            io::Error::new(ErrorKind::InvalidInput, problem)
        })?;
        let server: Vec<SocketAddr> = server.to_socket_addrs()?.collect();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let shared = Arc::new(Shared::default());
        let acceptor = thread::Builder::new().spawn({
            let shared = Arc::clone(&shared);
            move || accept(&listener, &server, &shared)
        })?;
        let proxy =
            Self { url: format!("{before}{address}{after}"), address, shared, acceptor: Some(acceptor) };
        proxy.set_rtt(rtt);
        Ok(proxy)
    }

    /// The database URL with the proxy as its host.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Changes the round-trip time, for open connections too.
    pub(crate) fn set_rtt(&self, rtt: Duration) {
        self.shared.one_way_micros.store(u64::try_from(rtt.as_micros() / 2).unwrap_or(u64::MAX), SeqCst);
    }
}

impl Drop for DelayProxy {
    fn drop(&mut self) {
        self.shared.stopped.store(true, SeqCst);
        // Only a connection wakes a thread that is blocked in `accept`.
        if TcpStream::connect_timeout(&self.address, CONNECT_TIMEOUT).is_ok() {
            drop(self.acceptor.take().map(JoinHandle::join));
        }
    }
}

/// The text before the host of a URL, `host:port`, and the text after the port.
fn split(url: &str) -> Option<(&str, String, &str)> {
    let UrlParts { scheme, hosts: host, tail: after, .. } = UrlParts::split(url)?;
    let default_port = match scheme {
        "postgres" | "postgresql" => 5432,
        "mysql" | "mariadb" => 3306,
        _ => return None,
    };
    // With one of these parameters the driver would bypass the proxy.
    let overrides =
        |pair: &str| matches!(pair.split_once('='), Some(("host" | "hostaddr" | "port" | "socket", _)));
    if host.is_empty() || host.starts_with('%') || after.split(['?', '&']).any(overrides) {
        return None;
    }
    let has_port = host.contains(':') && !host.ends_with(']');
    let server = if has_port { host.to_owned() } else { format!("{host}:{default_port}") };
    Some((url.strip_suffix(after)?.strip_suffix(host)?, server, after))
}

fn accept(listener: &TcpListener, server: &[SocketAddr], shared: &Arc<Shared>) {
    let mut open: Vec<Weak<TcpStream>> = Vec::new();
    for client in listener.incoming().take_while(|_| !shared.stopped.load(SeqCst)).flatten() {
        let connected = server.iter().find_map(|to| TcpStream::connect_timeout(to, CONNECT_TIMEOUT).ok());
        let Some(upstream) = connected else { continue };
        let (client, upstream) = (Arc::new(client), Arc::new(upstream));
        open.retain(|socket| socket.strong_count() > 0);
        open.extend([Arc::downgrade(&client), Arc::downgrade(&upstream)]);
        if forward(&client, &upstream, shared).and_then(|()| forward(&upstream, &client, shared)).is_err() {
            drop(client.shutdown(Shutdown::Both));
        }
    }
    for socket in open.iter().filter_map(Weak::upgrade) {
        drop(socket.shutdown(Shutdown::Both));
    }
}

/// Starts the two threads of one direction.
fn forward(from: &Arc<TcpStream>, to: &Arc<TcpStream>, shared: &Arc<Shared>) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (from, to, shared) = (Arc::clone(from), Arc::clone(to), Arc::clone(shared));
    let (sender, receiver) = mpsc::sync_channel(CHUNKS);
    thread::Builder::new().spawn(move || write_when_due(&to, receiver))?;
    thread::Builder::new().spawn(move || read_ahead(&from, &sender, &shared))?;
    Ok(())
}

fn read_ahead(mut from: &TcpStream, chunks: &SyncSender<Chunk>, shared: &Shared) {
    let mut buffer = vec![0_u8; CHUNK_BYTES];
    loop {
        let length = match from.read(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            read => read.unwrap_or(0),
        };
        let due = Instant::now() + Duration::from_micros(shared.one_way_micros.load(SeqCst));
        if chunks.send((due, buffer[..length].to_vec())).is_err() || length == 0 {
            return;
        }
    }
}

fn write_when_due(mut to: &TcpStream, chunks: Receiver<Chunk>) {
    for (due, bytes) in chunks {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        if to.write_all(&bytes).is_err() {
            break;
        }
    }
    drop(to.shutdown(Shutdown::Write));
}
