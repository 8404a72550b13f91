//! Warns of a retirement that makes producers fail, or that ends a safe rollback.

use keylane::admin::Retirement;

use super::Context;
use crate::{operate::publish_command, output::plain};

pub(super) fn warn(text: &str) {
    eprintln!("keylane: warning: {}", plain(text));
}

/// Call it before any discard, which takes seconds in which producers fail. A retirement that has returned an error may have
/// been committed, so this reads what is published now.
pub(super) async fn after_unpublishing(handler: &str, retirement: &Retirement, context: Context<'_>) {
    let Retirement { record_types, renamed_to, .. } = retirement;
    let orphaned = context.admin.types_without_handler(record_types).await.unwrap_or_default();
    if !orphaned.is_empty() {
        let undo = context.complete(&publish_command(handler, record_types)).await;
        warn(&format!(
            "no handler takes {} now, so a producer that schedules such an event fails, and its transaction with it; \
             to undo this, run `{undo}`",
            orphaned.join(", ")
        ));
    }
    if renamed_to.is_empty() {
        return;
    }
    let is_still_published = context.admin.published_types(handler).await.is_ok_and(|left| !left.is_empty());
    if !is_still_published {
        for new in renamed_to {
            warn(&format!("this completes {}", rename(handler, new)));
        }
    }
}

/// A rename, and what must not follow its completion.
pub(super) fn rename(old: &str, new: &str) -> String {
    format!(
        "the rename of {old} to {new}, which is safe only if no rollback follows: do not roll back to a version without {new}, \
         because it would schedule each event under both ids; the alias may stay"
    )
}
