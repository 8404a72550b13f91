//! Kafka's OAUTHBEARER token. It is refreshed in the background, because the client does nothing while it waits for one.

use std::{
    error::Error,
    sync::{Arc, Mutex, OnceLock, PoisonError, Weak},
    thread,
    time::{Duration, UNIX_EPOCH},
};

use keylane_kafka::OAuthToken;

use crate::settings::Password;

pub(super) struct Tokens {
    source: Password,
    /// The last token, or the last error while there has been none.
    last: OnceLock<Arc<Last>>,
}

type Last = Mutex<Result<String, String>>;

impl Tokens {
    pub(super) fn new(source: Password) -> Self {
        Self { source, last: OnceLock::new() }
    }

    /// Only the first call waits for the source.
    pub(super) fn current(&self) -> Result<OAuthToken, Box<dyn Error + Send + Sync>> {
        let last = self.last.get_or_init(|| {
            let last = Arc::new(Mutex::new(read(&self.source)));
            let (source, weak) = (self.source.clone(), Arc::downgrade(&last));
            match thread::Builder::new()
                .name("keylane-token".to_owned())
                .spawn(move || refresh(&source, &weak))
            {
                Ok(_) => last,
                Err(error) => Arc::new(Mutex::new(Err(error.to_string()))),
            }
        });
        let token = last.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        // The client asks again after 80% of the lifetime, which costs nothing, so a new token is soon in use.
        let expiry = UNIX_EPOCH.elapsed()? + self.source.refresh.min(Duration::from_secs(8)) * 5 / 4;
        Ok(OAuthToken {
            token,
            principal_name: "keylane".to_owned(),
            lifetime_ms: expiry.as_millis().try_into()?,
        })
    }
}

/// The client calls this on a thread of its own, or on a blocking thread of the runtime.
fn read(source: &Password) -> Result<String, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| error.to_string())?.block_on(source.read())
}

fn refresh(source: &Password, last: &Weak<Last>) -> Option<()> {
    let mut has_failed = last.upgrade()?.lock().ok()?.is_err();
    loop {
        #[expect(clippy::disallowed_methods, reason = "the thread has nothing else to do")]
        thread::sleep(if has_failed { source.refresh.min(Duration::from_secs(5)) } else { source.refresh });
        let (last, read) = (last.upgrade()?, read(source));
        has_failed = read.is_err();
        match read {
            Ok(token) => *last.lock().ok()? = Ok(token),
            Err(problem) => {
                tracing::warn!(target: "keylane_relay", problem, "cannot refresh the Kafka token; keeping the last one")
            }
        }
    }
}
