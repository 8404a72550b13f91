//! The routes and the middleware around them.
//!
//! Every path has one segment and every link is relative, so the dashboard never needs to know its prefix.

use std::sync::Arc;

use axum::{
    Router,
    extract::{DefaultBodyLimit, OriginalUri, Request, State},
    http::{HeaderValue, Uri, header::CONTENT_TYPE},
    middleware::{self, Next},
    response::{Redirect, Response},
    routing::{MethodRouter, get},
};

use crate::{
    actions::{bulk, cluster, erase, repair, replace},
    filters,
    page::{App, Page},
    pages::{failures, keys, record, records, status},
    problem::Problem,
};

const MAX_BODY_BYTES: usize = 2 << 20;
const STYLE: &str = concat!(include_str!("../assets/base.css"), include_str!("../assets/components.css"));
const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-resource-policy", "same-origin"),
    // `no-referrer` would make browsers send `Origin: null` with forms.
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

pub(crate) fn router(app: Arc<App>) -> Router {
    let trimmed = || middleware::from_fn(filters::trim);
    Router::new()
        .route("/", get(index))
        .route("/overview", get(status::overview))
        .route("/partitions", get(status::partitions))
        .route("/instances", get(status::instances))
        .route("/handlers", get(status::handlers))
        .route("/keys", get(keys::blocked).layer(trimmed()))
        .route("/key", get(keys::explain))
        .route("/event", get(keys::event))
        .route("/records", get(records::list).layer(trimmed()))
        .route("/search", get(keys::search))
        .route("/failures", get(failures::list).layer(trimmed()))
        .route("/record", get(record::show))
        .route("/repair", get(repair::confirm).post(repair::apply))
        .route("/replace", get(replace::edit).post(replace::apply))
        .route("/bulk", get(bulk::confirm).post(bulk::apply))
        .route("/erase", get(erase::confirm).post(erase::apply))
        .route("/pause", get(cluster::confirm_pause).post(cluster::pause))
        .route("/drain", get(cluster::confirm_drain).post(cluster::drain))
        .route("/style.css", asset("text/css; charset=utf-8", STYLE))
        .route("/live.js", asset("text/javascript; charset=utf-8", include_str!("../assets/live.js")))
        .route("/icon.svg", asset("image/svg+xml", include_str!("../assets/icon.svg")))
        .route("/{unknown}", get(async || Problem::not_found("The dashboard has no such page.")))
        .layer(middleware::from_fn_with_state(app, admit))
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(middleware::map_response(add_headers))
}

fn asset(content_type: &'static str, content: &'static str) -> MethodRouter {
    get(move || async move { ([("content-type", content_type)], content) })
}

async fn index(OriginalUri(uri): OriginalUri) -> Redirect {
    redirect_below(&uri, "overview")
}

/// A relative link from `/prefix` must repeat the last segment; from `/prefix/` that segment is empty.
pub(crate) fn redirect_below(uri: &Uri, page: &str) -> Redirect {
    match uri.path().rsplit('/').next().unwrap_or_default() {
        "" => Redirect::to(page),
        last => Redirect::to(&format!("./{last}/{page}")),
    }
}

async fn admit(State(app): State<Arc<App>>, request: Request, next: Next) -> Result<Response, Problem> {
    let (mut parts, body) = request.into_parts();
    let user = app.access.check(&parts)?;
    let page = Page::new(app, user, &parts);
    // PostgreSQL rejects NUL in text, which would look like an outage.
    if parts.uri.query().is_some_and(|query| query.contains("%00")) {
        return Ok(page.render_problem(&Problem::invalid("Keys and handler ids cannot contain NUL.")));
    }
    parts.extensions.insert(page.clone());
    let response = page.app.submissions.run(&page.user.name, Request::from_parts(parts, body), next).await?;
    let is_page =
        response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"));
    let rejection = || Problem::of_rejection(response.status()).filter(|_| !is_page);
    Ok(match response.extensions().get::<Problem>().cloned().or_else(rejection) {
        Some(problem) => page.render_problem(&problem),
        None => response,
    })
}

async fn add_headers(mut response: Response) -> Response {
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
