//! A proxy that delays the handshakes of a server, and counts those that the client abandons.
//!
//! It replaces the server's own counter, `Aborted_connects`, to which every other test contributes.

use std::time::Duration;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::{sleep, timeout},
};

/// Longer than the lock prefers one source of connections.
const DELAY: Duration = Duration::from_millis(400);
const LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, Default)]
pub struct Handshakes {
    pub pending: usize,
    pub forwarded: usize,
    pub abandoned: usize,
    pub refused: usize,
}

pub struct SlowProxy {
    pub port: u16,
    counts: watch::Receiver<Handshakes>,
}

impl SlowProxy {
    /// A proxy to a port of this machine.
    pub async fn to(server: u16) -> Self {
        Self::limited(server, usize::MAX).await
    }

    /// Closes a new connection while `most` handshakes are pending.
    pub async fn limited(server: u16, most: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (sender, counts) = watch::channel(Handshakes::default());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                if sender.borrow().pending >= most {
                    sender.send_modify(|counts| counts.refused += 1);
                    continue;
                }
                sender.send_modify(|counts| counts.pending += 1);
                tokio::spawn(forward(client, server, sender.clone()));
            }
        });
        Self { port, counts }
    }

    /// The counts, as soon as they meet the condition.
    pub async fn until(&self, holds: impl Fn(&Handshakes) -> bool) -> Handshakes {
        let mut counts = self.counts.clone();
        let held = timeout(LIMIT, counts.wait_for(holds)).await;
        *held.unwrap_or_else(|_| panic!("{:?}", *self.counts.borrow())).unwrap()
    }

    /// The counts, once no handshake is pending.
    pub async fn settled(&self) -> Handshakes {
        self.until(|counts| counts.pending == 0).await
    }
}

async fn forward(mut client: TcpStream, server: u16, counts: watch::Sender<Handshakes>) {
    let mut sent = Vec::new();
    let is_abandoned = tokio::select! {
        biased;
        _ = client.read_to_end(&mut sent) => true,
        () = sleep(DELAY) => false,
    };
    counts.send_modify(|counts| {
        counts.pending -= 1;
        counts.abandoned += usize::from(is_abandoned);
        counts.forwarded += usize::from(!is_abandoned);
    });
    if is_abandoned {
        return;
    }
    let mut server = TcpStream::connect(("127.0.0.1", server)).await.unwrap();
    for socket in [&client, &server] {
        drop(socket.set_nodelay(true));
    }
    if server.write_all(&sent).await.is_ok() {
        drop(copy_bidirectional(&mut client, &mut server).await);
    }
}
