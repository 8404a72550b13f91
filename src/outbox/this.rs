//! How the parts of an outbox reach the whole, without keeping it alive.

use std::{
    sync::{Arc, OnceLock, Weak, atomic::Ordering},
    time::Duration,
};

use tokio::runtime::Handle;

use crate::{database::Database, outbox::Outbox, runtime::parts::Parts};

/// How long after its first event a process may take to start its workers.
const START_WITHIN: Duration = Duration::from_secs(5);

/// A weak reference to an outbox that is still being built.
pub(super) struct This<DB: Database>(Arc<OnceLock<Weak<Parts<DB>>>>);

impl<DB: Database> This<DB> {
    pub(super) fn new() -> Self {
        Self(Arc::default())
    }

    pub(super) fn set(&self, parts: Parts<DB>) -> Outbox<DB> {
        let inner = Arc::new(parts);
        self.0.get_or_init(|| Arc::downgrade(&inner));
        Outbox { inner }
    }

    /// Returns the outbox while it exists. Running workers keep it alive.
    pub(super) fn getter(&self) -> impl Fn() -> Option<Outbox<DB>> + Clone + Send + Sync + use<DB> {
        let this = Arc::clone(&self.0);
        move || Some(Outbox { inner: this.get()?.upgrade()? })
    }

    /// What to call at the first event: it warns if the service seems to have forgotten [`Outbox::start`].
    pub(super) fn start_reminder(&self) -> Box<dyn Fn() + Send + Sync> {
        // A blocking client may schedule from a thread without a runtime.
        let (get, runtime) = (self.getter(), Handle::try_current().ok());
        let unstarted = move || {
            get().filter(|outbox| {
                !outbox.inner.registry.is_empty() && !outbox.inner.started.load(Ordering::Relaxed)
            })
        };
        Box::new(move || {
            let (Some(runtime), Some(_)) = (&runtime, unstarted()) else { return };
            let unstarted = unstarted.clone();
            runtime.spawn(async move {
                tokio::time::sleep(START_WITHIN).await;
                let Some(admin) = unstarted().map(|outbox| outbox.admin()) else { return };
                if matches!(admin.has_live_worker().await, Ok(false)) && unstarted().is_some() {
                    tracing::warn!(
                        target: "keylane",
                        "events are scheduled, but nothing delivers them: this process has handlers and has not \
                         started its workers, and no other worker is alive; call Outbox::start and keep what it returns"
                    );
                }
            });
        })
    }
}
