//! Tells a misspelt `--handler` from one that has nothing to show.

use keylane::admin::Admin;

use crate::output::plain;

/// Warns unless the handler is published, has records or runs on a worker. Called when a filter has matched nothing.
pub(crate) async fn warn_if_unknown(admin: &Admin, handler: Option<&str>) {
    let Some(handler) = handler else { return };
    let Ok(overview) = admin.overview().await else { return };
    let of_workers = overview.workers.iter().flat_map(|worker| &worker.handlers);
    let known = overview.handlers.iter().map(|status| &status.id).chain(of_workers);
    let hint = match known.map(|id| (strsim::damerau_levenshtein(handler, id), id)).min() {
        Some((0, _)) => return,
        Some((1..=3, nearest)) => format!("; did you mean {}?", plain(nearest)),
        _ => String::new(),
    };
    eprintln!("keylane: warning: no handler {handler:?} is published or running{hint}");
}
