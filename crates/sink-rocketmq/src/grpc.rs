//! Unary gRPC calls on one HTTP/2 connection.

use std::{error::Error, sync::Arc};

use bytes::{BufMut, Bytes};
use h2::client::SendRequest;
use http::{HeaderMap, HeaderValue, Request};
use keylane_sink::{SendError, Tls};
use prost::Message;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    task::JoinHandle,
};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};

type BoxError = Box<dyn Error + Send + Sync>;

const SERVICE: &str = "apache.rocketmq.v2.MessagingService";
/// A compression flag and a length precede each message.
const PREFIX_BYTES: usize = 5;
const RESPONSE_BYTES: usize = 4 << 20;

#[derive(Debug)]
pub(crate) struct Channel {
    origin: String,
    sender: SendRequest<Bytes>,
    driver: JoinHandle<Result<(), h2::Error>>,
}

impl Channel {
    pub(crate) async fn open(host: &str, port: u16, tls: Option<&Tls>) -> Result<Self, BoxError> {
        let name = host.trim_matches(['[', ']']);
        let stream = TcpStream::connect((name, port)).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = tls else { return Self::over(stream, format!("http://{host}:{port}")).await };
        let mut config = tls.client_config()?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        let name = ServerName::try_from(name.to_owned())?;
        let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        Self::over(stream, format!("https://{host}:{port}")).await
    }

    async fn over(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        origin: String,
    ) -> Result<Self, BoxError> {
        let (sender, mut connection) = h2::client::handshake(stream).await?;
        let pings = connection.ping_pong();
        let channel = Self { origin, sender, driver: tokio::spawn(connection) };
        // The handshake does not wait for the server, which may be frozen or speak another protocol.
        if let Some(mut pings) = pings {
            pings.ping(h2::Ping::opaque()).await?;
        }
        Ok(channel)
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.driver.is_finished()
    }

    pub(crate) async fn call<R: Message + Default>(
        &self,
        method: &str,
        metadata: HeaderMap,
        request: impl Message,
    ) -> Result<R, SendError> {
        let length = request.encoded_len();
        let mut frame = Vec::with_capacity(PREFIX_BYTES + length);
        frame.put_u8(0);
        frame.put_u32(
            u32::try_from(length).map_err(|_| SendError::Rejected("the message exceeds 4 GiB".to_owned()))?,
        );
        request.encode(&mut frame).map_err(SendError::unavailable)?;
        let (body, trailers) =
            self.exchange(method, metadata, frame.into()).await.map_err(SendError::unavailable)?;
        check_status(&trailers)?;
        R::decode(body.get(PREFIX_BYTES..).unwrap_or_default()).map_err(SendError::unavailable)
    }

    async fn exchange(
        &self,
        method: &str,
        mut headers: HeaderMap,
        frame: Bytes,
    ) -> Result<(Vec<u8>, HeaderMap), BoxError> {
        headers.insert("content-type", HeaderValue::from_static("application/grpc"));
        headers.insert("te", HeaderValue::from_static("trailers"));
        let mut request = Request::post(format!("{}/{SERVICE}/{method}", self.origin)).body(())?;
        *request.headers_mut() = headers;
        let (response, mut stream) = self.sender.clone().ready().await?.send_request(request, false)?;
        stream.send_data(frame, true)?;
        let (head, mut stream) = response.await?.into_parts();
        if !head.status.is_success() {
            return Err(format!("HTTP status {}", head.status).into());
        }
        // A call that fails at once has its status in the headers.
        if head.headers.contains_key("grpc-status") {
            return Ok((Vec::new(), head.headers));
        }
        let mut body = Vec::new();
        while let Some(chunk) = stream.data().await.transpose()? {
            stream.flow_control().release_capacity(chunk.len())?;
            body.extend_from_slice(&chunk);
            if body.len() > RESPONSE_BYTES {
                return Err(format!("the response exceeds {RESPONSE_BYTES} bytes").into());
            }
        }
        Ok((body, stream.trailers().await?.unwrap_or_default()))
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

fn check_status(trailers: &HeaderMap) -> Result<(), SendError> {
    const OK: &str = "0";
    const RESOURCE_EXHAUSTED: &str = "8";
    let text = |name: &str| trailers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let reason = percent_encoding::percent_decode_str(text("grpc-message")).decode_utf8_lossy();
    match text("grpc-status") {
        OK => Ok(()),
        RESOURCE_EXHAUSTED if reason.contains("maximum size") => {
            Err(SendError::Rejected(reason.into_owned()))
        }
        status => Err(SendError::Unavailable(format!("gRPC status {status:?}: {reason}"))),
    }
}
