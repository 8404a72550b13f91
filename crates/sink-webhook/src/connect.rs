//! Connections to endpoints. This is the one place that permits or refuses an address, after the name is
//! resolved.

use std::{
    future::Future,
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::{
    net::TcpStream,
    task::JoinSet,
    time::{sleep, timeout},
};
use tower_service::Service;

use crate::{
    address::{Network, not_public},
    proxy::Proxy,
};

/// How long an address is tried alone before the next one is tried as well.
const HEAD_START: Duration = Duration::from_millis(250);

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The resolution of names to addresses.
pub(crate) trait Resolve: Send + Sync + 'static {
    fn resolve(&self, host: String, port: u16) -> BoxFuture<io::Result<Vec<SocketAddr>>>;
}

/// The resolver of the system.
pub(crate) struct System;

impl Resolve for System {
    fn resolve(&self, host: String, port: u16) -> BoxFuture<io::Result<Vec<SocketAddr>>> {
        Box::pin(async move { Ok(tokio::net::lookup_host((host, port)).await?.collect()) })
    }
}

/// The reason why there is no connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error("{address} is {kind}")]
    NotPublic { address: IpAddr, kind: &'static str },
    #[error("the name cannot be resolved: {0}")]
    Name(io::Error),
    #[error("no connection: {0}")]
    Refused(io::Error),
    #[error("no connection within {0:?}")]
    TimedOut(Duration),
    #[error("no tunnel through the proxy {proxy}: {problem}")]
    Proxy { proxy: String, problem: String, timed_out: bool },
}

impl ConnectError {
    fn through(self, proxy: &Proxy) -> Self {
        let problem = match &self {
            Self::NotPublic { .. } | Self::Proxy { .. } => return self,
            Self::Name(_) => format!("{self}; if only the proxy can resolve it, set `proxy_resolves`"),
            Self::Refused(error) => error.to_string(),
            Self::TimedOut(_) => self.to_string(),
        };
        Self::Proxy { proxy: proxy.address.clone(), problem, timed_out: matches!(self, Self::TimedOut(_)) }
    }
}

/// Connects to addresses that are public or allowed. It connects to the address that it has checked, so that
/// no later answer of a name server can change it.
#[derive(Clone)]
pub(crate) struct Connector {
    pub(crate) networks: Arc<[Network]>,
    pub(crate) resolver: Arc<dyn Resolve>,
    pub(crate) timeout: Duration,
    pub(crate) proxy: Option<Arc<Proxy>>,
}

impl Connector {
    async fn connect(self, uri: Uri) -> Result<TokioIo<TcpStream>, ConnectError> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("http") { 80 } else { 443 });
        let proxy = self.proxy.as_ref().filter(|proxy| proxy.applies_to(&host));
        let limit = proxy.map_or(self.timeout, |proxy| proxy.timeout);
        let opened =
            timeout(limit, self.open(host, port, proxy)).await.unwrap_or(Err(ConnectError::TimedOut(limit)));
        let stream = opened.map_err(|error| match proxy {
            Some(proxy) => error.through(proxy),
            None => error,
        })?;
        // Each request is written at once, so that waiting for more bytes would only cost time.
        let _ = stream.set_nodelay(true);
        Ok(TokioIo::new(stream))
    }

    async fn open(
        &self,
        host: String,
        port: u16,
        proxy: Option<&Arc<Proxy>>,
    ) -> Result<TcpStream, ConnectError> {
        if let Some(proxy) = proxy.filter(|proxy| proxy.resolves && is_name(&host)) {
            return proxy.tunnel(&format!("{host}:{port}")).await.map_err(ConnectError::Refused);
        }
        let addresses = match host.parse::<IpAddr>() {
            Ok(address) => vec![SocketAddr::new(address, port)],
            Err(_) => self.resolver.resolve(host, port).await.map_err(ConnectError::Name)?,
        };
        let mut error = ConnectError::Name(io::ErrorKind::NotFound.into());
        let mut permitted = Vec::new();
        for address in addresses {
            match refusal(&self.networks, address.ip()) {
                Some(refused) => error = refused,
                None => permitted.push(address),
            }
        }
        // Every address gets its turn within the first half of the timeout.
        let head_start = HEAD_START.min(self.timeout.div_f64(2.0 * permitted.len().max(1) as f64));
        let (mut permitted, mut attempts) = (permitted.into_iter(), JoinSet::new());
        loop {
            attempts.extend(permitted.next().map(|address| dial(address, proxy.cloned())));
            let ended = tokio::select! {
                ended = attempts.join_next() => ended,
                () = sleep(head_start), if permitted.len() > 0 => continue,
            };
            match ended.map(|ended| ended?) {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(refused)) => error = ConnectError::Refused(refused),
                None => return Err(error),
            }
        }
    }
}

async fn dial(address: SocketAddr, proxy: Option<Arc<Proxy>>) -> io::Result<TcpStream> {
    match proxy {
        Some(proxy) => proxy.tunnel(&address.to_string()).await,
        None => TcpStream::connect(address).await,
    }
}

/// False for an address in any notation, such as `0x7f.1`: no top-level domain begins with a digit.
fn is_name(host: &str) -> bool {
    let last_label = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    !host.contains(':') && last_label.starts_with(|c: char| c.is_ascii_alphabetic())
}

/// The error for an address that is neither public nor in one of these networks.
pub(crate) fn refusal(networks: &[Network], address: IpAddr) -> Option<ConnectError> {
    let is_allowed = networks.iter().any(|network| network.contains(address));
    not_public(address).filter(|_| !is_allowed).map(|kind| ConnectError::NotPublic { address, kind })
}

impl Service<Uri> for Connector {
    type Response = TokioIo<TcpStream>;
    type Error = ConnectError;
    type Future = BoxFuture<Result<Self::Response, ConnectError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// A name server under an attacker's control.
    struct Says(&'static str);

    impl Resolve for Says {
        fn resolve(&self, _: String, port: u16) -> BoxFuture<io::Result<Vec<SocketAddr>>> {
            let addresses = self.0.split(' ').map(|address| SocketAddr::new(address.parse().unwrap(), port));
            let addresses = addresses.collect();
            Box::pin(async move { Ok(addresses) })
        }
    }

    async fn connect(uri: &str, says: &'static str, allowed: &[&str]) -> Result<(), ConnectError> {
        let networks = allowed.iter().map(|network| network.parse().unwrap()).collect();
        let limit = Duration::from_secs(5);
        let mut connector =
            Connector { networks, resolver: Arc::new(Says(says)), timeout: limit, proxy: None };
        connector.call(uri.parse().unwrap()).await.map(drop)
    }

    /// Without a connector, so that a broken check cannot send anything to these addresses.
    #[test]
    fn private_and_metadata_addresses_are_refused() {
        for address in
            ["169.254.169.254", "10.0.0.1", "fd00:ec2::254", "::ffff:10.0.0.1", "64:ff9b::a9fe:a9fe"]
        {
            assert!(refusal(&[], address.parse().unwrap()).is_some(), "{address}");
        }
    }

    #[tokio::test]
    async fn an_address_is_refused_after_its_name_is_resolved() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let name = format!("https://hooks.example.com:{port}/");
        for says in ["127.0.0.1", "::1", "::ffff:127.0.0.1", "127.0.0.1 ::1"] {
            let refused = connect(&name, says, &[]).await;
            assert!(matches!(refused, Err(ConnectError::NotPublic { .. })), "{says}: {refused:?}");
        }
        connect(&name, "::1 127.0.0.1", &["127.0.0.0/8"]).await.unwrap();
    }

    #[tokio::test]
    async fn an_address_in_the_url_is_refused() {
        for host in ["127.0.0.1", "[::1]", "[::ffff:127.0.0.1]"] {
            let refused = connect(&format!("http://{host}:1/"), "1.1.1.1", &["192.168.0.0/16"]).await;
            assert!(matches!(refused, Err(ConnectError::NotPublic { .. })), "{host}: {refused:?}");
        }
    }

    /// `getaddrinfo` accepts old notations of addresses. The resulting address is checked, too.
    #[tokio::test]
    async fn other_ways_to_write_an_address_do_not_pass() {
        for host in ["localhost", "127.1", "0x7f.1", "2130706433", "0"] {
            let uri = format!("http://{host}:1/").parse().unwrap();
            let limit = Duration::from_secs(5);
            let mut connector =
                Connector { networks: [].into(), resolver: Arc::new(System), timeout: limit, proxy: None };
            let refused = connector.call(uri).await.map(drop);
            // Some systems do not resolve these notations.
            assert!(
                matches!(refused, Err(ConnectError::NotPublic { .. } | ConnectError::Name(_))),
                "{host}: {refused:?}"
            );
        }
    }

    #[tokio::test]
    async fn a_silent_address_does_not_block_the_next_one() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        // A listener whose backlog is full leaves further attempts unanswered.
        let (socket, silent) = (tokio::net::TcpSocket::new_v4().unwrap(), ([127, 0, 0, 2], port).into());
        socket.bind(silent).unwrap();
        let _silent = socket.listen(0).unwrap();
        let _backlog = TcpStream::connect(silent).await.unwrap();
        assert!(timeout(Duration::from_millis(100), TcpStream::connect(silent)).await.is_err());
        connect(&format!("http://hooks.test:{port}/"), "127.0.0.2 127.0.0.1", &["127.0.0.0/8"])
            .await
            .unwrap();
    }
}
