//! Endpoints that are looked up for each record, such as those of customers.

use std::fmt;

use keylane::{
    HandlerError, Record,
    handler::{BoxFuture, Rate},
};

use crate::sign::Secret;

/// Finds the endpoint of a record, for [`WebhookSink::with_lookup`](crate::WebhookSink::with_lookup).
pub trait Lookup: Send + Sync + 'static {
    /// Called for every attempt, so a corrected URL or a rotated secret applies to retries. `None` completes the record
    /// without a request.
    ///
    /// # Errors
    /// The error is treated like that of any handler.
    fn endpoint(
        &self,
        record: &Record,
    ) -> impl Future<Output = Result<Option<Endpoint>, HandlerError>> + Send;
}

/// [`Lookup`] as a trait object.
pub(crate) trait AnyLookup: Send + Sync {
    fn find<'a>(&'a self, record: &'a Record) -> BoxFuture<'a, Result<Option<Endpoint>, HandlerError>>;
}

impl<L: Lookup> AnyLookup for L {
    fn find<'a>(&'a self, record: &'a Record) -> BoxFuture<'a, Result<Option<Endpoint>, HandlerError>> {
        Box::pin(self.endpoint(record))
    }
}

/// Where a request goes, and how it is authenticated. The debug form shows none of it.
#[derive(Clone)]
#[must_use]
pub struct Endpoint {
    pub(crate) url: String,
    pub(crate) secrets: Vec<Secret>,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) rate: Option<(String, Rate)>,
}

impl Endpoint {
    /// An endpoint whose requests are signed with this secret.
    pub fn new(url: impl Into<String>, secret: Secret) -> Self {
        Self::unsigned(url).secret(secret)
    }

    /// An endpoint whose requests have no signature.
    pub fn unsigned(url: impl Into<String>) -> Self {
        Self { url: url.into(), secrets: Vec::new(), headers: Vec::new(), rate: None }
    }

    /// Adds a signature with another secret, during a rotation.
    pub fn secret(mut self, secret: Secret) -> Self {
        self.secrets.push(secret);
        self
    }

    /// Adds a header, such as `authorization`. It replaces a header of a record or a route.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Limits the requests of an account on all replicas, as [`Delivery::sends_at`](keylane::Delivery::sends_at) does. Name the
    /// account by its id and not by its URL, or a customer could throttle another by entering theirs.
    pub fn rate(mut self, account: impl Into<String>, rate: Rate) -> Self {
        self.rate = Some((account.into(), rate));
        self
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").finish_non_exhaustive()
    }
}
