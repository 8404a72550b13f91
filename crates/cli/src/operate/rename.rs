//! Warns if `keylane handlers retire` has completed a rename, after which a rollback is no longer safe.

use std::collections::BTreeSet;

use keylane::admin::Admin;

use super::Outcome;
use crate::output::plain;

/// Runs `retire`. A handler that gains the types of the retired one is its new id.
pub(super) async fn with_warning(admin: &Admin, old: &str, retire: impl Future<Output = Outcome>) -> Outcome {
    let record_types = admin.published_types(old).await?;
    let before = published_for(admin, &record_types).await;
    let retired = retire.await;
    if let Some((before, after)) = before.zip(published_for(admin, &record_types).await)
        && let Some(new) = after.difference(&before).next()
    {
        let warning = format!(
            "this completes the rename of {old} to {new}, which is safe only if no rollback follows: do not roll back to a version \
             without {new}, because it would schedule each event under both ids; the alias may stay"
        );
        eprintln!("keylane: warning: {}", plain(&warning));
    }
    retired
}

/// The handlers that have all of these types. A failed read must not prevent the retirement.
async fn published_for(admin: &Admin, record_types: &[String]) -> Option<BTreeSet<String>> {
    let mut handlers = admin.overview().await.ok()?.handlers;
    handlers.retain(|handler| record_types.iter().all(|name| handler.record_types.contains(name)));
    Some(handlers.iter().map(|handler| handler.id.to_string()).collect())
}
