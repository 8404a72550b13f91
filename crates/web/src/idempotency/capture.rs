//! Copies a response body for the store, without making the client wait for it.

use std::panic::AssertUnwindSafe;

use bytes::{Bytes, BytesMut};
use futures::{
    FutureExt, StreamExt,
    stream::{self, BoxStream},
};
use http::{Response, header, response::Parts};
use http_body::{Body, Frame};
use http_body_util::{BodyStream, StreamBody};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};

use super::Answer;
use crate::body::{BoxError, GuardBody, boxed, full};

/// How many frames are read ahead of a slow client.
const READ_AHEAD: usize = 1_024;

type Item = Result<Frame<Bytes>, BoxError>;
type Frames = BoxStream<'static, Item>;

/// A response whose body is being read.
pub(super) struct Capture {
    head: Parts,
    rest: Frames,
    copy: BytesMut,
    /// The declared length. A client that has this much does not wait for the end of the stream.
    length: Option<u64>,
    limit: usize,
    is_whole: bool,
}

/// Keeps the end of a stream from the client, which may repeat its request as soon as it has seen it.
#[must_use]
pub(super) struct Tail(oneshot::Sender<Frames>, Frames);

impl Tail {
    pub(super) fn release(self) {
        drop(self.0.send(self.1));
    }
}

impl Capture {
    /// Reads as much as is ready, which is all of an ordinary body.
    pub(super) fn begin(response: Response<GuardBody>, limit: usize) -> Result<Self, BoxError> {
        let (head, body) = response.into_parts();
        let declared =
            head.headers.get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
        let length = declared.or(body.size_hint().exact());
        let rest = AssertUnwindSafe(BodyStream::new(body)).catch_unwind();
        let rest =
            rest.map(|item| item.unwrap_or_else(|_| Err("the body has panicked".into()))).fuse().boxed();
        let mut capture = Self { head, rest, copy: BytesMut::new(), length, limit, is_whole: false };
        while capture.wants_more()
            && let Some(next) = capture.rest.next().now_or_never()
        {
            capture.record(next.transpose()?.as_ref());
        }
        Ok(capture)
    }

    fn wants_more(&self) -> bool {
        !self.is_whole && self.copy.len() <= self.limit
    }

    fn record(&mut self, frame: Option<&Frame<Bytes>>) {
        let data = frame.and_then(Frame::data_ref);
        self.copy.extend_from_slice(data.map_or(&[], |data| data));
        self.is_whole = data.is_none() || self.length == Some(self.copy.len() as u64);
    }

    pub(super) fn is_whole(&self) -> bool {
        self.is_whole
    }

    /// The response and what to store, if the body [is whole](Self::is_whole).
    pub(super) fn whole(self) -> (Response<GuardBody>, Answer) {
        let body = self.copy.freeze();
        let answer = stored(&self.head, Some(body.clone()), self.limit);
        (Response::from_parts(self.head, full(body)), answer)
    }

    /// Responds at once, and forwards the body until it ends, fails, or passes the limit or the deadline.
    pub(super) async fn stream(
        mut self,
        respond: impl FnOnce(Response<GuardBody>),
        deadline: Instant,
    ) -> (Answer, Tail) {
        let (client, mut forwarded) = mpsc::channel(READ_AHEAD);
        let (release, tail) = oneshot::channel();
        let cancelled = |_| stream::iter([Err("the response was cancelled".into())]).boxed();
        let ready = (!self.copy.is_empty()).then(|| Ok(Frame::data(self.copy.clone().freeze())));
        let frames = stream::iter(ready)
            .chain(stream::poll_fn(move |context| forwarded.poll_recv(context)))
            .chain(tail.map(move |tail| tail.unwrap_or_else(cancelled)).flatten_stream());
        respond(Response::from_parts(self.head.clone(), boxed(StreamBody::new(frames))));
        let last = timeout_at(deadline, self.forward(client)).await.ok().flatten();
        let answer = stored(&self.head, self.is_whole.then(|| self.copy.freeze()), self.limit);
        (answer, Tail(release, stream::iter(last).chain(self.rest).boxed()))
    }

    /// Returns the item that ends the body instead of forwarding it. Loses nothing if it is cancelled.
    async fn forward(&mut self, client: mpsc::Sender<Item>) -> Option<Item> {
        while self.wants_more() {
            // A client that has left may come back for a replay, so reading continues.
            let slot = client.reserve().await;
            let frame = match self.rest.next().await.transpose() {
                Ok(frame) => frame,
                Err(error) => return Some(Err(error)),
            };
            self.record(frame.as_ref());
            match slot {
                _ if self.is_whole => return frame.map(Ok),
                Ok(slot) => slot.send(Ok(frame?)),
                Err(_) => {}
            }
        }
        None
    }
}

/// A response that cannot be replayed still marks its key as used.
fn stored(head: &Parts, body: Option<Bytes>, limit: usize) -> Answer {
    let answer = body.map(|body| Answer::new(head.status, head.headers.clone(), body));
    answer.filter(|answer| answer.length() <= limit).unwrap_or_else(|| {
        tracing::warn!(target: "keylane_web", limit, "a response is too large or incomplete and cannot be replayed");
        Answer::not_kept(head.status)
    })
}
