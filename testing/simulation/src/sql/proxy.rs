//! The network between a client and its server. It runs on the client's runtime, so it freezes and dies with the process.

use std::{io, sync::Arc};

use keylane::{inner::conditions::Conditions, memory::Fault};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::sleep,
};

use crate::client::Client;

/// Returns the port on the loopback interface.
pub(super) fn start(server: String, client: Arc<Client>) -> io::Result<u16> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    listener.set_nonblocking(true)?;
    let (port, listener) = (listener.local_addr()?.port(), TcpListener::from_std(listener)?);
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            tokio::spawn(forward(near, server.clone(), Arc::clone(&client)));
        }
    });
    Ok(port)
}

/// Each request meets the faults that a call meets on the model. A failure closes the connection.
async fn forward(mut near: TcpStream, server: String, client: Arc<Client>) -> io::Result<()> {
    let mut far = TcpStream::connect(server).await?;
    near.set_nodelay(true).and(far.set_nodelay(true))?;
    let (mut request, mut reply) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    loop {
        tokio::select! {
            read = far.read(&mut reply) => match read? {
                0 => return Ok(()),
                length => near.write_all(&reply[..length]).await?,
            },
            read = near.read(&mut request) => {
                let (length, passage) = (read?, client.meet("request"));
                pause(passage.before).await;
                if passage.fault.is_none_or(|fault| fault == Fault::LostReply) {
                    far.write_all(&request[..length]).await?;
                }
                pause(passage.after).await;
                if length == 0 || passage.fault.is_some() {
                    return Ok(());
                }
            }
        }
    }
}

/// A timer would round a shorter time up.
async fn pause(time: std::time::Duration) {
    if time.as_millis() > 0 {
        sleep(time).await;
    }
}
