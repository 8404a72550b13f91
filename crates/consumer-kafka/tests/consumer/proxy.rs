//! A TCP proxy that gives one test an outage of a server that other tests share.

use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Link {
    Up,
    /// Connections are closed.
    Down,
    /// Nothing passes, not even the end of a connection.
    Frozen,
}

pub(crate) struct Proxy {
    pub(crate) url: String,
    link: watch::Sender<Link>,
}

impl Proxy {
    /// A proxy for the server whose URL is in this variable.
    pub(crate) async fn to(variable: &str) -> Self {
        let url = keylane_testkit::url(variable);
        let server = url.split('/').nth(2).unwrap().rsplit('@').next().unwrap().to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = url.replace(&server, &listener.local_addr().unwrap().to_string());
        let (link, state) = watch::channel(Link::Up);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                if *state.borrow() != Link::Down {
                    tokio::spawn(pass(client, TcpStream::connect(&server).await.unwrap(), state.clone()));
                }
            }
        });
        Self { url, link }
    }

    pub(crate) fn set(&self, link: Link) {
        self.link.send_replace(link);
    }
}

async fn pass(mut client: TcpStream, mut server: TcpStream, mut state: watch::Receiver<Link>) {
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let mut copy = std::pin::pin!(copy_bidirectional(&mut client, &mut server));
    loop {
        let link = *state.borrow_and_update();
        if link == Link::Down {
            return;
        }
        tokio::select! {
            biased;
            changed = state.changed() => if changed.is_err() { return },
            _ = &mut copy, if link == Link::Up => return,
        }
    }
}
