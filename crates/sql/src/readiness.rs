//! Tells when the server has sent something, without parsing it.
//!
//! If a read is dropped within a MySQL packet, sqlx takes the rest of the packet for a header, and may wait forever.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use sqlx::Connection;
use tokio::sync::Notify;

/// A waker that only the socket of one connection has. The task's own is also woken by its timers.
#[derive(Default)]
pub(crate) struct Readiness(Notify);

impl Wake for Readiness {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl Readiness {
    /// Reads the pending replies. The socket keeps the waker if this is dropped, so whatever arrives later is noticed.
    pub(crate) async fn flush(self: &Arc<Self>, conn: &mut impl Connection) -> Result<(), sqlx::Error> {
        let (waker, mut flush) = (Waker::from(Arc::clone(self)), pin!(conn.flush()));
        loop {
            if let Poll::Ready(flushed) = flush.as_mut().poll(&mut Context::from_waker(&waker)) {
                return flushed;
            }
            self.0.notified().await;
        }
    }

    /// Sends what is queued, and returns once the socket is readable. The connection must be closed afterwards.
    pub(crate) async fn send_and_wait(self: &Arc<Self>, conn: &mut impl Connection) {
        let waker = Waker::from(Arc::clone(self));
        if !conn.should_flush() || pin!(conn.flush()).poll(&mut Context::from_waker(&waker)).is_pending() {
            self.0.notified().await;
        }
    }
}
