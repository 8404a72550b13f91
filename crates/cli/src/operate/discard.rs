//! `keylane handlers discard`.

use keylane::admin::Admin;
use serde_json::json;

use super::Outcome;
use crate::{
    handler_names::warn_if_unknown,
    output::{Format, plain, progress},
    suggestions::{Suggestions, quoted},
};

#[derive(Debug, clap::Args)]
pub(crate) struct Discard {
    /// The handler's id, as `keylane handlers` lists it.
    id: String,
    /// Deletes the records. Without --yes they are only counted, by state.
    #[arg(long)]
    yes: bool,
}

impl Discard {
    /// `relay` is the setting `relay.handler`, with which the ids of a relay's handlers begin.
    pub(super) async fn run(
        self,
        admin: &Admin,
        relay: &str,
        suggestions: &Suggestions,
        format: Format,
    ) -> Outcome {
        let id = &self.id;
        if id.strip_prefix(relay).is_some_and(|kind| kind.is_empty() || kind.starts_with('-')) {
            eprintln!(
                "keylane: warning: a relay has one handler for each kind of target, so this affects all routes of {}, \
                 including those that work; to spare them, see handlers retire --type --dry-run and \"Removing a route\" in docs/relay.md",
                plain(id)
            );
        }
        if !self.yes {
            return self.count(admin, format).await;
        }
        let bar = progress();
        let discarded = admin.discard_backlog(id, |count| bar.inc(count as u64)).await;
        bar.finish_and_clear();
        if discarded.is_err() && bar.position() > 0 {
            eprintln!("keylane: records discarded so far: {}; run this again for the rest", bar.position());
        }
        let discarded = discarded?;
        if format.json {
            println!("{}", json!({ "id": id, "discarded": discarded }));
        } else {
            println!("records discarded: {discarded}");
        }
        if discarded == 0 {
            warn_if_unknown(admin, Some(id)).await;
        }
        let handlers = admin.overview().await.map(|overview| overview.handlers).unwrap_or_default();
        if handlers.iter().any(|handler| handler.id.as_str() == id && handler.paused) {
            let resume = format!("keylane handlers resume {}", quoted(id));
            let resume = suggestions.clone().pinned(admin).await.apply(&resume);
            eprintln!("keylane: the handler is still paused; to resume it, run `{}`", plain(&resume));
        }
        Ok(())
    }

    async fn count(&self, admin: &Admin, format: Format) -> Outcome {
        let counts = admin.count_backlog(&self.id).await?.counts();
        let total: u64 = counts.iter().map(|(_, count)| count.value).sum();
        if format.json {
            let mut line = json!({ "id": self.id });
            for (state, count) in counts {
                line[state] = count.value.into();
            }
            println!("{line}");
        } else {
            let states = Vec::from_iter(counts.iter().map(|(state, count)| format!("{state}: {count}")));
            println!("would discard {}", states.join(", "));
        }
        if total == 0 {
            warn_if_unknown(admin, Some(&self.id)).await;
            return Ok(());
        }
        Err("this cannot be undone: add --yes to do it".into())
    }
}
