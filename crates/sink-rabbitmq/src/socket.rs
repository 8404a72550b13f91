//! A second handle of a connection's socket.

use std::{io, net::Shutdown};

use tokio::net::TcpStream;

/// A dropped client waits indefinitely for the broker to confirm the close, which a broker whose queue has no leader
/// never does. Shutting the socket down frees the connection and its thread.
#[derive(Debug)]
pub(crate) struct Socket {
    handle: std::net::TcpStream,
    /// Whether the broker owes a response. If not, the client is left to close gracefully.
    pub(crate) is_waiting: bool,
}

impl Socket {
    pub(crate) async fn connect(host: &str, port: u16) -> io::Result<(Self, TcpStream)> {
        let handle = TcpStream::connect((host.trim_matches(['[', ']']), port)).await?.into_std()?;
        handle.set_nodelay(true)?;
        let stream = TcpStream::from_std(handle.try_clone()?)?;
        Ok((Self { handle, is_waiting: true }, stream))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.is_waiting {
            let _ = self.handle.shutdown(Shutdown::Both);
        }
    }
}
