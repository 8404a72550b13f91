//! Tokens for SASL/OAUTHBEARER.

use std::{
    error::Error,
    panic::{AssertUnwindSafe, RefUnwindSafe, UnwindSafe, catch_unwind},
    sync::Arc,
};

use rdkafka::client::OAuthToken;

type Callback = dyn Fn() -> Result<OAuthToken, Box<dyn Error + Send + Sync>> + Send + Sync;

/// The service's token callback, if it has one.
#[derive(Clone, Default)]
pub(crate) struct Tokens(pub(crate) Option<Arc<Callback>>);

// The settings that hold it stay unwind safe: `fetch` catches the callback's panics.
impl UnwindSafe for Tokens {}
impl RefUnwindSafe for Tokens {}

impl Tokens {
    pub(crate) fn fetch(&self) -> Result<OAuthToken, Box<dyn Error>> {
        let callback = self.0.as_deref().ok_or("OAUTHBEARER needs a token callback: set oauth_token")?;
        // A panic would end the thread that polls the client.
        let token =
            catch_unwind(AssertUnwindSafe(callback)).unwrap_or_else(|_| Err("the callback panicked".into()));
        token.map_err(|error| {
            tracing::warn!(target: "keylane_consumer", %error, "could not get an OAuth token; retrying");
            error as Box<dyn Error>
        })
    }
}
