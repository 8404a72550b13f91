//! Places the pages under the paths of their shards, and under a base path.

use std::sync::Arc;

use axum::{
    Router,
    extract::OriginalUri,
    http::{StatusCode, request::Parts},
    routing::get,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::{access::Access, page::App, routes};

/// Anything else could be syntax for the router.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

const ELSEWHERE: &str = "The dashboard has no page at this path. If a proxy forwards a prefix, strip it there, or set it \
                         with --base-path or Dashboard::base_path.";

/// The path segment of a shard's pages.
pub(crate) fn segment(shard: &str) -> String {
    format!("shard-{}", utf8_percent_encode(shard, RESERVED))
}

/// Serves each shard under its segment. The root leads to the first one.
pub(crate) fn shards(apps: Vec<App>, access: Arc<Access>) -> Router {
    let segment_of = |app: &App| segment(app.shard.as_deref().unwrap_or_default());
    let first = format!("{}/overview", apps.first().map(segment_of).unwrap_or_default());
    let index = move |OriginalUri(uri), request: Parts| {
        std::future::ready(access.check(&request).map(|_| routes::redirect_below(&uri, &first)))
    };
    apps.into_iter().fold(Router::new().route("/", get(index)), |all, app| {
        all.nest_service(&format!("/{}", segment_of(&app)), routes::router(Arc::new(app)))
    })
}

/// Serves the router under this path, and explains any other.
pub(crate) fn under(base_path: &str, router: Router) -> Router {
    let explain = async || (StatusCode::NOT_FOUND, ELSEWHERE);
    let segments = base_path.split('/').filter(|segment| !segment.is_empty());
    let path: String =
        segments.map(|segment| format!("/{}", utf8_percent_encode(segment, RESERVED))).collect();
    match path.is_empty() {
        true => router.fallback(explain),
        false => Router::new().nest_service(&path, router.fallback(explain)).fallback(explain),
    }
}
