//! `keylane relay --check`: prints one line per requirement of the relay, and relays nothing.

use std::{process::ExitCode, time::Duration};

use keylane::SchemaError;
use keylane_message::Route;
use tokio::time::timeout;

use super::{
    Plan, Source, config::Unrouted, database::Opened, kind::Kind, report::Report, rights,
    routes::open_targets,
};
use crate::{
    connections,
    suggestions::{Origin, Suggestions, quoted},
};

/// How long a server may take to answer.
const PATIENCE: Duration = Duration::from_secs(20);

/// Prints the lines; the code is 1 if one of them is bad.
pub(crate) async fn run(source: &Source, json: bool) -> ExitCode {
    let mut report = Report { json, ..Report::default() };
    match Plan::read(source) {
        Ok(plan) => all(&plan, &Origin::new(Some(&source.file), &source.choice), &mut report).await,
        Err(error) => report.bad("settings", &error.to_string()),
    }
    if report.bad { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

async fn all(plan: &Plan, origin: &Origin, report: &mut Report) {
    report.secrets.clone_from(&plan.secrets);
    report.good("settings", "every key is known and in its range");
    plan.warnings().for_each(|warning| report.warning("settings", &warning));
    match plan.open().await {
        Ok(databases) => {
            let problems = plan.relay.route_problems();
            problems.iter().for_each(|problem| report.bad_redacted("routes", problem));
            if problems.is_empty() {
                report.good("routes", &count_routes(plan));
            }
            for (opened, shard) in databases.iter().zip(&plan.shards) {
                report.shard.clone_from(&opened.shard);
                database(plan, opened, &origin.options(shard), report).await;
            }
            report.shard = None;
        }
        Err(error) => report.bad("routes", &error.to_string()),
    }
    targets(plan, report).await;
}

async fn database(plan: &Plan, opened: &Opened, suggestions: &Suggestions, report: &mut Report) {
    let outbox = &*opened.outbox;
    let redact = |error: &dyn std::error::Error| plan.secrets.redact(&error.to_string());
    match timeout(PATIENCE, outbox.connect()).await {
        Ok(Ok(())) => report.good("database", "connected"),
        Ok(Err(error)) => return report.bad("database", &redact(&error)),
        Err(_) => return report.bad("database", &format!("no response within {PATIENCE:?}")),
    }
    if let Ok(Ok(Some(problem))) = timeout(PATIENCE, connections::shortage(outbox)).await {
        report.warning("database", &format!("{problem}; {}", connections::REMEDY));
    }
    match timeout(PATIENCE, outbox.check()).await {
        Ok(Ok(())) => report.good("schema", "the schema is compatible"),
        Ok(Err(
            error @ (SchemaError::Missing | SchemaError::Older { .. } | SchemaError::Partitions { .. }),
        )) => {
            let text = error.to_string().replace("call Outbox::migrate()", "run `keylane migrate`");
            return report.bad("schema", &suggestions.apply(&text));
        }
        Ok(Err(error)) => return report.bad("schema", &redact(&error)),
        Err(_) => return report.bad("schema", &format!("no response within {PATIENCE:?}")),
    }
    for warning in outbox.admin().warnings().await.unwrap_or_default() {
        report.warning("schema", &redact(&warning));
    }
    match rights::missing(outbox, &plan.config).await {
        Err(error) => return report.bad("rights", &format!("not checked: {}", redact(&error))),
        Ok(None) => {
            report.good("rights", "the user may do what workers do");
            routines(plan, opened, suggestions, report).await;
        }
        Ok(Some(missing)) => {
            let fix = suggestions.apply("run what `keylane grants worker --to USER` prints");
            let text = format!("{}; {fix}", plan.secrets.redact(&missing.text));
            if missing.stops_workers {
                report.bad("rights", &text);
            } else {
                report.warning("rights", &text);
                routines(plan, opened, suggestions, report).await;
            }
        }
    }
    let others = rights::other_handlers(outbox, &plan.config, &plan.relay.handlers()).await;
    if !others.is_empty() {
        let text = "registered alongside the relay, which cannot deliver to them: give the relay an outbox of its own \
                    (table_prefix), or run `keylane doctor` if they were removed";
        report.warning("handlers", &format!("{}: {}", others.join(", "), suggestions.apply(text)));
    }
    let mut groups = plan.relay.groups().unwrap_or_default();
    for kind in Kind::ALL {
        let (handler, group) = (plan.relay.handler_of(kind), groups.remove(&kind).unwrap_or_default());
        // Such a sink takes every type.
        if plan.relay.unrouted == Unrouted::Skip && !group.routes.is_empty() {
            continue;
        }
        let left = rights::left_over(outbox, &plan.config, &handler, &group.routes).await;
        if let Some(first) = left.first() {
            let retire =
                format!("keylane handlers retire {} --type {} --dry-run", quoted(&handler), quoted(first));
            let text = format!(
                "listed for producers, but no route takes them: add a route, or preview the retirement of each, as \
                 with `{retire}`"
            );
            report
                .warning("handlers", &format!("{handler} {}: {}", left.join(", "), suggestions.apply(&text)));
        }
    }
}

async fn routines(plan: &Plan, opened: &Opened, suggestions: &Suggestions, report: &mut Report) {
    match timeout(PATIENCE, rights::routines(&*opened.outbox, &plan.config)).await {
        Ok(Ok(found)) => report.good("routines", found),
        Ok(Err(problem)) => {
            let fix = rights::routines_remedy(opened.outbox.family());
            report.bad("routines", &format!("{}; {}", plan.secrets.redact(&problem), suggestions.apply(fix)));
        }
        Err(_) => report.bad("routines", &format!("no response within {PATIENCE:?}")),
    }
}

fn count_routes(plan: &Plan) -> String {
    let count = |kind: Kind| plan.relay.route.iter().filter(|route| Kind::of(route) == kind).count();
    let others = Kind::ALL.into_iter().filter(|kind| kind.has_prefix() && count(*kind) > 0);
    let others = String::from_iter(others.map(|kind| format!(", {} to {}", count(kind), kind.name())));
    format!("{} to topics, {} to endpoints{others}", count(Kind::Kafka), count(Kind::Webhook))
}

async fn targets(plan: &Plan, report: &mut Report) {
    for name in open_targets(&plan.relay.route) {
        report.warning("topic", &format!("{name}: not checked, because its name depends on the record"));
    }
    // Invalid routes and settings were reported above.
    let mut groups = plan.relay.groups().unwrap_or_default();
    // Its table is checked even before it has a route.
    groups.entry(Kind::Kafka).or_default();
    for (kind, group) in groups {
        let Ok(target) = plan.relay.target(kind) else { continue };
        let mut names = Vec::from_iter(group.routes.iter().flat_map(Route::fixed_targets));
        names.sort_unstable();
        names.dedup();
        target.check(&names, &plan.config, report).await;
    }
}
