//! The context of an accepted request, and the frame around every page.

use std::sync::Arc;

use axum::{
    extract::{FromRequestParts, Query},
    http::{StatusCode, Uri, header::REFERER, request::Parts},
    response::{Html, IntoResponse, Response},
};
use keylane::admin::Admin;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    access::{Access, User},
    format,
    monitor::{Monitor, Sample},
    mount,
    problem::Problem,
    submissions::{Submissions, form_action},
    templates,
};

pub(crate) type Rendered = Result<Html<String>, Problem>;

/// The pages that link to confirmations.
const ORIGINS: [&str; 5] = ["failures", "records", "record", "key", "event"];

/// The lists to which a repair returns.
const LISTS: [&str; 2] = ["failures?", "records?"];

pub(crate) struct App {
    pub(crate) admin: Admin,
    pub(crate) shard: Option<String>,
    /// The names of all shards, this one included.
    pub(crate) shards: Vec<String>,
    pub(crate) title: String,
    pub(crate) cli_options: String,
    pub(crate) access: Arc<Access>,
    pub(crate) monitor: Monitor,
    pub(crate) submissions: Submissions,
    /// Held from the comparison of a payload until its replacement.
    pub(crate) editing: tokio::sync::Mutex<()>,
}

/// The result of the action that redirected here. The template looks `done` up and never prints it.
#[derive(Clone, Deserialize, Serialize)]
struct Outcome {
    done: String,
    changed: usize,
    of: usize,
    /// The handlers of a corrected event, separated by spaces. Anybody can write a link, so only known ones are printed.
    #[serde(default)]
    replaced: String,
    #[serde(default)]
    unchanged: String,
    #[serde(default)]
    completed: String,
    #[serde(default)]
    gone: String,
}

/// Carries the list through the pages between it and an action.
#[derive(Deserialize)]
struct Back {
    back: String,
}

#[derive(Clone)]
pub(crate) struct Page {
    pub(crate) app: Arc<App>,
    pub(crate) user: User,
    outcome: Option<Outcome>,
    is_action: bool,
    form_action: String,
    /// The page whose link has led here, if the browser names it.
    pub(crate) origin: Option<String>,
    /// The list, with its filter and position, from which the operator has come.
    pub(crate) list: Option<String>,
}

impl Page {
    pub(crate) fn new(app: Arc<App>, user: User, request: &Parts) -> Self {
        let outcome = Query::try_from_uri(&request.uri).ok().map(|Query(outcome)| outcome);
        let is_action = !request.method.is_safe();
        let (origin, mut form_action) = (origin(request), form_action(request));
        let back = Query::try_from_uri(&request.uri).ok().map(|Query(Back { back })| back);
        if let (None, Some(origin)) = (&back, &origin)
            && is_list(origin)
        {
            form_action += &format!("&back={}", format::query_value(origin));
        }
        let list = back.or(origin.clone()).filter(|list| is_list(list));
        Self { app, user, outcome, is_action, form_action, origin, list }
    }

    /// Whether an action has redirected here.
    pub(crate) fn shows_outcome(&self) -> bool {
        self.outcome.is_some()
    }

    pub(crate) fn admin(&self) -> &Admin {
        &self.app.admin
    }

    pub(crate) async fn sample(&self) -> Result<Arc<Sample>, Problem> {
        self.app.monitor.sample(self.admin()).await
    }

    /// The options that make a suggested command act on this outbox, and fail on any other.
    pub(crate) async fn pinned_options(&self) -> Result<String, Problem> {
        let pin =
            self.admin().fingerprint().await?.map(|fingerprint| format!(" --expect-outbox {fingerprint}"));
        Ok(self.options() + &pin.unwrap_or_default())
    }

    fn options(&self) -> String {
        let shard = self.app.shard.as_deref().map(|name| format!("--shard {}", format::shell_word(name)));
        let options = [self.app.cli_options.trim(), shard.as_deref().unwrap_or_default()];
        options.iter().filter(|option| !option.is_empty()).flat_map(|option| [" ", option]).collect()
    }

    /// The handler of a filter, if it is neither published, nor has records, nor runs on a worker.
    pub(crate) async fn unknown<'a>(&self, handler: &'a str) -> Result<Option<&'a str>, Problem> {
        let overview = &self.sample().await?.overview;
        let running = overview.workers.iter().flat_map(|worker| &worker.handlers);
        let is_known =
            overview.handlers.iter().map(|status| &status.id).chain(running).any(|id| id.as_str() == handler);
        Ok((!is_known && !handler.is_empty()).then_some(handler))
    }

    /// Renders a template with the fields of the object `view`.
    pub(crate) async fn render(&self, template: &str, mut view: Value) -> Rendered {
        let overview = &self.sample().await?.overview;
        view["frame"] = self.frame(json!({
            "keys": format::count(overview.blocked_keys),
            "failures": format::count(overview.backlog.failed),
            "dead_letters": format::count(overview.dead_letters),
        }));
        view["frame"]["handlers"] = overview.handlers.iter().map(|handler| handler.id.as_str()).collect();
        templates::render(template, &view)
    }

    pub(crate) fn render_problem(&self, problem: &Problem) -> Response {
        let view = json!({
            "frame": self.frame(json!({})),
            "title": problem.title,
            "detail": problem.detail,
            "list": problem.list,
            "draft": problem.draft,
            "outage": problem.status == StatusCode::SERVICE_UNAVAILABLE,
            "is_action": self.is_action,
            "options": self.options(),
        });
        (problem.status, templates::render("problem.html", &view)).into_response()
    }

    fn frame(&self, counts: Value) -> Value {
        json!({
            "title": self.app.title,
            "shard": self.app.shard,
            "shards": self.app.shards.iter().map(|name| json!([name, mount::segment(name)])).collect::<Value>(),
            "version": env!("CARGO_PKG_VERSION"),
            "user": self.app.access.authenticates().then_some(&self.user.name),
            "actions": self.user.permissions.actions,
            "payloads": self.user.permissions.payloads,
            "outcome": self.outcome,
            "form_action": self.form_action,
            "origin": self.origin,
            "list": self.list,
            "counts": counts,
        })
    }
}

/// Anybody can write a link, so this is all that keeps a redirect within the dashboard.
fn is_list(address: &str) -> bool {
    LISTS.iter().any(|list| address.starts_with(list))
        && address.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#')
}

/// The referrer as a relative link, without the outcome of an earlier action.
fn origin(request: &Parts) -> Option<String> {
    let referrer: Uri = request.headers.get(REFERER)?.to_str().ok()?.parse().ok()?;
    let page = referrer.path().rsplit('/').next().filter(|page| ORIGINS.contains(page))?;
    let is_outcome = |pair: &&str| {
        ["done=", "changed=", "of=", "replaced=", "unchanged=", "completed=", "gone="]
            .iter()
            .any(|name| pair.starts_with(name))
    };
    let query = referrer.query().unwrap_or_default().split('&').filter(|pair| !is_outcome(pair));
    Some(format!("{page}?{}", Vec::from_iter(query).join("&")))
}

impl<S: Sync> FromRequestParts<S> for Page {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        parts.extensions.remove().ok_or_else(|| Problem::forbidden("The request was not authenticated."))
    }
}
