//! A TCP proxy in front of a server. It drops a connection on which the client sends [`POISON`], as a broker does that
//! crashes on a message.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
};

pub const POISON: &str = "DropsTheConnection";
/// Drops only the first two connections that carry it, as two outages would. No longer than [`POISON`].
pub const UNLUCKY: &str = "MeetsTwoOutages";

pub struct Gate {
    pub address: SocketAddr,
    is_open: watch::Sender<bool>,
}

impl Gate {
    /// It has a thread of its own, so that tests with different runtimes can share it.
    pub fn to(server: String) -> Self {
        Self::with_farewell(server, &[])
    }

    /// Like `to`, but sends these bytes before it drops a connection because of the poison.
    pub fn with_farewell(server: String, farewell: &'static [u8]) -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let (address, (is_open, state)) = (listener.local_addr().unwrap(), watch::channel(true));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        std::thread::spawn(move || runtime.block_on(accept(listener, server, farewell, state)));
        Self { address, is_open }
    }

    /// While it is closed, it drops every connection.
    pub fn set_open(&self, is_open: bool) {
        self.is_open.send_replace(is_open);
    }
}

async fn accept(
    listener: std::net::TcpListener,
    server: String,
    farewell: &'static [u8],
    state: watch::Receiver<bool>,
) {
    let listener = TcpListener::from_std(listener).unwrap();
    let unlucky = Arc::new(AtomicUsize::new(0));
    while let Ok((client, _)) = listener.accept().await {
        let (server, mut state, unlucky) = (server.clone(), state.clone(), Arc::clone(&unlucky));
        tokio::spawn(async move {
            tokio::select! {
                biased;
                Ok(_) = state.wait_for(|is_open| !is_open) => {}
                _ = forward(client, server, farewell, &unlucky) => {}
            }
        });
    }
}

async fn forward(
    mut client: TcpStream,
    server: String,
    farewell: &[u8],
    unlucky: &AtomicUsize,
) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.split(), server.split());
    let requests = async {
        let mut seen = Vec::with_capacity(1 << 16);
        loop {
            // The end of the previous read stays, because the marker can span two.
            seen.drain(..seen.len().saturating_sub(POISON.len()));
            let old = seen.len();
            let has_ended = from_client.read_buf(&mut seen).await? == 0;
            let text = String::from_utf8_lossy(&seen);
            if has_ended
                || text.contains(POISON)
                || (text.contains(UNLUCKY) && unlucky.fetch_add(1, Relaxed) < 2)
            {
                return io::Result::Ok(());
            }
            to_server.write_all(&seen[old..]).await?;
        }
    };
    tokio::select! {
        ended = requests => ended?,
        ended = tokio::io::copy(&mut from_server, &mut to_client) => return ended.map(drop),
    }
    if farewell.is_empty() {
        return Ok(());
    }
    to_client.write_all(farewell).await?;
    // Closing with unread requests would reset the connection, and the client might not see the farewell.
    let mut nowhere = tokio::io::sink();
    tokio::time::timeout(std::time::Duration::from_secs(1), tokio::io::copy(&mut from_client, &mut nowhere))
        .await?
        .map(drop)
}
