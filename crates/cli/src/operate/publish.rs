//! The undo of `keylane handlers retire`.

use keylane::admin::Admin;

use super::Outcome;
use crate::{
    output::plain,
    suggestions::{Suggestions, quoted},
};

/// The command that publishes a handler for these types.
pub(crate) fn publish_command(handler: &str, record_types: &[String]) -> String {
    let types: String = record_types.iter().map(|name| format!(" --type {}", quoted(name))).collect();
    format!("keylane handlers publish {}{types}", quoted(handler))
}

/// Runs `retire`, and warns if it has left a type without a handler, even if it has failed later. Without `only`, it retires
/// all types of the handler.
pub(super) async fn with_undo(
    admin: &Admin,
    handler: &str,
    only: Option<&str>,
    suggestions: &Suggestions,
    retire: impl Future<Output = Outcome>,
) -> Outcome {
    let mut record_types = admin.published_types(handler).await?;
    record_types.retain(|name| only.is_none_or(|only| name == only));
    let retired = retire.await;
    let orphaned = admin.types_without_handler(&record_types).await.unwrap_or_default();
    if !orphaned.is_empty() {
        let undo = suggestions.clone().pinned(admin).await.apply(&publish_command(handler, &record_types));
        let warning = format!(
            "no handler takes {} now, so a producer that schedules such an event fails, and its transaction with it; \
             to undo this, run `{undo}`",
            orphaned.join(", ")
        );
        eprintln!("keylane: warning: {}", plain(&warning));
    }
    retired
}
