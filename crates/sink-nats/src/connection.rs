//! Acknowledged publishes. A JetStream publish is a request whose response is the acknowledgement.

use std::{collections::HashMap, time::Duration};

use async_nats::{
    Client, ConnectOptions, Event, HeaderMap, HeaderName, RequestErrorKind, ServerAddr, ServerError,
    header::NATS_MESSAGE_ID,
};
use keylane_sink::{Connection, Outgoing, SendError, join_until};
use serde::Deserialize;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// How long a check waits for the server to deny the inbox, which takes one round trip. It counts against the sink's
/// `timeout`, which may be as short as a second.
const DENIAL_WAIT: Duration = Duration::from_millis(800);

/// A connection of a [`NatsSink`](crate::NatsSink).
#[derive(Debug)]
pub struct NatsConnection {
    client: Client,
    notices: watch::Sender<Notices>,
    /// The prefix of JetStream's API.
    api: String,
}

/// Failures that the client reports as events, while the requests that they affect keep waiting.
#[derive(Debug, Default)]
struct Notices {
    disconnected: bool,
    /// The server has denied the client's only subscription, on which all responses arrive.
    is_inbox_denied: bool,
    /// The server's errors, by subject.
    denied: HashMap<String, String>,
}

/// The fields of JetStream's responses that the sink reads.
#[derive(Deserialize)]
struct Response {
    error: Option<ApiError>,
    stream: Option<String>,
    seq: Option<u64>,
    streams: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct ApiError {
    code: u16,
    #[serde(default)]
    err_code: u32,
    #[serde(default)]
    description: String,
}

impl Notices {
    fn add(&mut self, event: Event) {
        match event {
            Event::Disconnected | Event::Closed => self.disconnected = true,
            Event::ServerError(ServerError::Other(text)) => {
                if let Some((_, subject)) = text.split_once("Violation for Publish to ") {
                    self.denied.insert(subject.trim_matches('"').to_owned(), text.clone());
                }
                self.is_inbox_denied |= text.contains("Violation for Subscription to ");
            }
            _ => {}
        }
    }

    fn about(&self, subject: &str) -> Option<SendError> {
        if self.is_inbox_denied {
            return Some(SendError::NotPermitted(
                "the user may not receive acknowledgements: allow it to subscribe to _INBOX.>".to_owned(),
            ));
        }
        let denied = self.denied.get(subject).cloned().map(SendError::Failed);
        denied.or_else(|| self.disconnected.then(|| SendError::unavailable("the connection was lost")))
    }
}

impl NatsConnection {
    pub(crate) async fn open(
        options: ConnectOptions,
        servers: Vec<ServerAddr>,
        domain: Option<&str>,
    ) -> Result<Self, SendError> {
        let notices = watch::Sender::new(Notices::default());
        let sender = notices.clone();
        // The sink replaces a lost connection. Without a limit, a dropped client would keep reconnecting.
        let options = options.name("keylane").max_reconnects(servers.len()).request_timeout(None);
        let options = options.event_callback(move |event| {
            sender.send_modify(|notices| notices.add(event));
            std::future::ready(())
        });
        let api = domain.map_or_else(|| "$JS.API".to_owned(), |domain| format!("$JS.{domain}.API"));
        Ok(Self { client: options.connect(servers).await.map_err(SendError::unavailable)?, notices, api })
    }

    /// `None` if nothing listens on the subject.
    async fn request(
        &self,
        subject: &str,
        headers: HeaderMap,
        body: Vec<u8>,
    ) -> Result<Option<Response>, SendError> {
        let response = tokio::select! {
            biased;
            response = self.client.request_with_headers(subject.to_owned(), headers, body.into()) => response,
            error = self.notice(subject) => return Err(error),
        };
        match response {
            Ok(response) => parse(&response.payload).map(Some),
            Err(error) => match error.kind() {
                RequestErrorKind::NoResponders => Ok(None),
                RequestErrorKind::MaxPayloadExceeded | RequestErrorKind::InvalidSubject => {
                    Err(SendError::Rejected(error.to_string()))
                }
                _ => Err(SendError::unavailable(error)),
            },
        }
    }

    async fn notice(&self, subject: &str) -> SendError {
        let mut notices = self.notices.subscribe();
        loop {
            if let Some(error) = notices.borrow_and_update().about(subject) {
                return error;
            }
            // This cannot fail while `self` holds a sender.
            let _ = notices.changed().await;
        }
    }

    async fn send(&self, outgoing: &Outgoing<'_>) -> Result<(), SendError> {
        let subject = &*outgoing.message.target;
        match self.request(subject, headers(outgoing)?, outgoing.message.body.to_vec()).await? {
            Some(response) => stored(&response),
            // A stream without a leader does not respond either, and that is an outage.
            None => Err(match Box::pin(self.stream_of(subject)).await {
                Ok(None) => no_stream(subject),
                _ => SendError::Unavailable(format!("no stream responds on {subject}")),
            }),
        }
    }

    async fn stream_of(&self, subject: &str) -> Result<Option<String>, SendError> {
        let filter = serde_json::json!({ "subject": subject }).to_string();
        let response = self
            .request(&format!("{}.STREAM.NAMES", self.api), HeaderMap::new(), filter.into_bytes())
            .await?;
        let response = response.ok_or_else(|| {
            SendError::unavailable("JetStream is not enabled, or its domain is unreachable")
        })?;
        Ok(response.streams.unwrap_or_default().pop())
    }
}

impl Connection for NatsConnection {
    fn is_open(&self) -> bool {
        // The client does not subscribe again, so only a new connection gains from a granted permission.
        let notices = self.notices.borrow();
        !notices.disconnected && !notices.is_inbox_denied
    }

    async fn publish(&mut self, messages: &[Outgoing<'_>], deadline: Instant) -> Vec<Result<(), SendError>> {
        let requests = messages.iter().map(|message| self.send(message)).collect();
        let results = join_until(deadline, requests).await;
        // The client never forgets an unanswered request, so a denial retires the connection.
        self.notices.send_modify(|notices| notices.disconnected |= !notices.denied.is_empty());
        results
    }

    /// The client subscribes to its inbox with its first request. Any other result of that request is ignored, because
    /// publishing works without JetStream's API.
    async fn check_credentials(&mut self) -> Result<(), SendError> {
        match timeout(DENIAL_WAIT, self.stream_of("keylane-check")).await {
            Ok(Err(denied @ SendError::NotPermitted(_))) => Err(denied),
            _ => Ok(()),
        }
    }

    async fn probe(&mut self, subject: &str) -> Result<String, SendError> {
        let stream = self.stream_of(subject).await?.ok_or_else(|| no_stream(subject))?;
        Ok(format!("stream {stream}, max_payload is {} bytes", self.client.max_payload()))
    }
}

fn headers(outgoing @ Outgoing { message, .. }: &Outgoing<'_>) -> Result<HeaderMap, SendError> {
    let mut headers = HeaderMap::new();
    for (name, value) in &message.headers {
        // These are commands to the server: `Nats-Rollup`, for one, purges a stream.
        if !name.get(..5).is_some_and(|prefix| prefix.eq_ignore_ascii_case("nats-")) {
            let name = name.parse::<HeaderName>().map_err(|error| SendError::Rejected(error.to_string()))?;
            headers.insert(name, &**value);
        }
    }
    // A stream deduplicates across its subjects, and would drop an event that is also routed to a second one.
    headers.insert(NATS_MESSAGE_ID, format!("{}:{}", outgoing.deduplication_id(), message.target));
    Ok(headers)
}

fn parse(response: &[u8]) -> Result<Response, SendError> {
    let mut response: Response = serde_json::from_slice(response).map_err(|_| not_jetstream())?;
    response.error.take().map_or(Ok(response), |error| Err(classify(error)))
}

fn classify(ApiError { code, err_code, description }: ApiError) -> SendError {
    const MESSAGE_TOO_LARGE: u32 = 10054;
    const HEADERS_TOO_LARGE: u32 = 10097;
    const DUPLICATE_IN_PROCESS: u32 = 10158;
    match (code, err_code) {
        (_, MESSAGE_TOO_LARGE | HEADERS_TOO_LARGE) => SendError::Rejected(description),
        // The store's own limit is reported like a full stream, and with this spelling.
        _ if description.contains("message to large") || description.contains("message too large") => {
            SendError::Rejected(description)
        }
        (408 | 429 | 500.., _) | (_, DUPLICATE_IN_PROCESS) => SendError::Unavailable(description),
        // An account that is out of storage is reported as a bad request.
        _ if description.contains("resource limits") => SendError::Unavailable(description),
        // Such as a sealed stream. These concern every message, so none may fail permanently.
        _ => SendError::Failed(description),
    }
}

/// Only a sequence number proves that a message is stored. A replicated stream notes the id before that, and can keep
/// it after it has discarded the message.
fn stored(response: &Response) -> Result<(), SendError> {
    match (&response.stream, response.seq) {
        (Some(_), Some(1..)) => Ok(()),
        (Some(_), Some(0)) => Err(SendError::unavailable(
            "the stream knows the message's id but has not stored it; waiting for a quorum or the duplicate window",
        )),
        _ => Err(not_jetstream()),
    }
}

fn no_stream(subject: &str) -> SendError {
    SendError::Failed(format!(
        "no stream stores the subject {subject}: add it to a stream, or set the JetStream domain of its stream"
    ))
}

fn not_jetstream() -> SendError {
    SendError::Failed(
        "a subscriber other than JetStream responded: use a subject that no service answers".to_owned(),
    )
}
