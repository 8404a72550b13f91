//! Sends one message, and turns its response into the result of a call.

use std::time::Duration;

use bytes::Bytes;
use keylane::{HandlerError, Record};
use keylane_message::{Message, Route};
use tokio::time::{Instant, timeout};

use crate::{
    client::{Answer, Client, Reached},
    config::{ConfigError, WebhookConfig},
    hosts::Hosts,
    lookup::Endpoint,
    pauses::{Pause, Pauses},
    request::{endpoint, request},
    verdict::{CONFLICT, SendError, Verdict, is_gone, verdict_on, verdict_on_letter},
};

/// The shortest pause that an endpoint can ask for.
const LEAST_PAUSE: Duration = Duration::from_millis(100);
/// A request that fails after this long has blocked its slot much like one that times out.
const SLOW_FAILURE: Duration = Duration::from_secs(2);
const TOO_MANY_REQUESTS: u16 = 429;

/// The state that the calls of a sink share.
pub(crate) struct Sender {
    pub(crate) config: WebhookConfig,
    pub(crate) hosts: Hosts,
    client: Client,
    pauses: Pauses,
}

/// A request that is ready to be sent.
pub(crate) struct Prepared<'a> {
    /// Scheme, host and port.
    pub(crate) endpoint: String,
    url: String,
    request: http::Request<Bytes>,
    payload: &'a [u8],
}

impl Sender {
    pub(crate) fn new(config: WebhookConfig) -> Result<Self, ConfigError> {
        let (client, hosts) = (Client::new(&config)?, Hosts::new(config.concurrency));
        Ok(Self { config, hosts, client, pauses: Pauses::default() })
    }

    pub(crate) fn prepare<'a>(
        &self,
        record: &'a Record,
        message: Message<'_>,
        found: Option<&Endpoint>,
    ) -> Result<Prepared<'a>, HandlerError> {
        self.pauses.follow_retries(record.delivery.operator_retries());
        let rejected = |error: SendError| error.told(Duration::ZERO);
        let (url, secrets, headers) = match found {
            Some(Endpoint { url, secrets, headers, .. }) => (url.clone(), secrets, headers),
            None => (message.target.to_string(), &self.config.secrets, &self.config.headers),
        };
        let (uri, endpoint) = endpoint(&url, &self.config).map_err(rejected)?;
        Ok(Prepared {
            endpoint,
            url,
            request: request(uri, message, record, secrets, headers).map_err(rejected)?,
            payload: &record.payload,
        })
    }

    /// Sends a request unless its URL is paused. A dead letter has no route.
    pub(crate) async fn deliver(
        &self,
        prepared: Prepared<'_>,
        route: Option<&Route>,
    ) -> Result<(), HandlerError> {
        let (Prepared { endpoint, url, request, payload }, now) = (prepared, Instant::now());
        let WebhookConfig { retry_after, timeout: limit, .. } = self.config;
        if let Some(Pause { until, cause, is_pacing }) = self.pauses.of(&url, now) {
            let error = SendError::Paused { cause }.told(until - now);
            return Err(if is_pacing { error.retry_after(until - now) } else { error });
        }
        let sent = timeout(limit, self.client.send(&endpoint, request, payload)).await;
        match &sent {
            Err(_) | Ok(Err((_, Reached::ConnectTimeout))) => self.hosts.unanswered(&endpoint, now),
            // Such a status comes from a gateway that has given up on the host.
            Ok(Ok(Answer { status: 502..=504, .. }) | Err(_)) if now.elapsed() >= SLOW_FAILURE => {
                self.hosts.unanswered(&endpoint, now);
            }
            Ok(Ok(_)) => self.hosts.responded(&endpoint),
            Ok(Err(_)) => {}
        }
        let unanswered = match sent {
            Ok(Ok(answer)) => return self.judge((&url, endpoint), answer, route),
            Ok(Err((error, Reached::Connection))) => error,
            Ok(Err((error, Reached::NoConnection | Reached::ConnectTimeout))) => {
                return Err(error.told(retry_after));
            }
            Err(_) => SendError::TimedOut { endpoint, limit },
        };
        // One bad record can hang or crash an endpoint that serves all others.
        Err(unanswered.judged(Verdict::Other, retry_after).uncounted(retry_after).unless_target_works())
    }

    fn judge(
        &self,
        (url, endpoint): (&str, String),
        Answer { status, pause: asked, body }: Answer,
        route: Option<&Route>,
    ) -> Result<(), HandlerError> {
        let WebhookConfig { retry_after, max_retry_after, .. } = self.config;
        let verdict = route.map_or(verdict_on_letter(status), |route| verdict_on(route, status));
        if verdict == Verdict::Delivered {
            return Ok(());
        }
        let (error, is_pacing) = (SendError::Status { endpoint, status, body }, status == TOO_MANY_REQUESTS);
        let asked = asked.map(|asked| asked.clamp(LEAST_PAUSE, max_retry_after));
        let is_gone = route.is_some_and(|route| is_gone(route, status));
        if let Some(pause) = is_gone.then_some(max_retry_after).or(asked.filter(|_| verdict == Verdict::Away))
        {
            let now = Instant::now();
            self.pauses.begin(url, Pause { until: now + pause, cause: error.to_string(), is_pacing }, now);
        }
        let delay = asked.unwrap_or(retry_after);
        // An idempotency layer is still running an earlier attempt, which may outlast all retries. Other keys are not affected.
        if status == CONFLICT && verdict == Verdict::Other && asked.is_some() {
            return Err(error.judged(verdict, delay).uncounted(delay).retry_after(delay));
        }
        let (error, has_delay) = (error.judged(verdict, delay), verdict == Verdict::Away);
        // A 503 with `Retry-After` announces an outage, whereas a 429 comes from an endpoint that works.
        Err(if is_pacing || asked.is_some() && !has_delay { error.retry_after(delay) } else { error })
    }
}
