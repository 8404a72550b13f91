//! `keylane relay --check`: prints one line per requirement of the relay, and relays nothing.

use std::{process::ExitCode, time::Duration};

use keylane::SchemaError;
use keylane_message::Route;
use tokio::time::timeout;

use super::{Plan, Source, brokers::BROKERS, config::Routes, database::Opened, rights};
use crate::{
    connections,
    suggestions::{Origin, Suggestions},
};

/// How long a server may take to answer.
const PATIENCE: Duration = Duration::from_secs(20);

/// The lines so far.
struct Report {
    bad: bool,
    /// The shard that the current lines are about.
    shard: Option<String>,
}

impl Report {
    fn line(&self, word: &str, subject: &str, text: &str) {
        let shard = self.shard.as_ref().map(|name| format!("shard {name}: ")).unwrap_or_default();
        println!("{word:<5} {subject:<10} {shard}{text}");
    }

    fn good(&self, subject: &str, text: &str) {
        self.line("ok", subject, text);
    }

    fn warning(&self, subject: &str, text: &str) {
        self.line("warn", subject, text);
    }

    fn bad(&mut self, subject: &str, text: &str) {
        self.bad = true;
        self.line("BAD", subject, text);
    }
}

/// Prints the lines; the code is 1 if one of them is bad.
pub(crate) async fn run(source: &Source) -> ExitCode {
    let mut report = Report { bad: false, shard: None };
    match Plan::read(source) {
        Ok(plan) => all(&plan, &Origin::new(Some(&source.file), &source.choice), &mut report).await,
        Err(error) => report.bad("settings", &error.to_string()),
    }
    if report.bad { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

async fn all(plan: &Plan, origin: &Origin, report: &mut Report) {
    report.good("settings", "every key is known and in its range");
    plan.warnings().for_each(|warning| report.warning("settings", &warning));
    match plan.open().await {
        Ok(databases) => {
            let Routes { topics, endpoints, brokers } = plan.relay.routes().unwrap_or_default();
            let problems = plan.relay.route_problems();
            problems.iter().for_each(|problem| report.bad("routes", &plan.secrets.redact(problem)));
            if problems.is_empty() {
                let others: String =
                    brokers.iter().map(|(name, routes)| format!(", {} to {name}", routes.len())).collect();
                report.good(
                    "routes",
                    &format!("{} to topics, {} to endpoints{others}", topics.len(), endpoints.len()),
                );
            }
            for (opened, shard) in databases.iter().zip(&plan.shards) {
                report.shard.clone_from(&opened.shard);
                database(plan, opened, &origin.options(shard), report).await;
            }
            report.shard = None;
        }
        Err(error) => report.bad("routes", &error.to_string()),
    }
    topics(plan, report).await;
    brokers(plan, report).await;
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
            report.bad("rights", &format!("{}; {fix}", plan.secrets.redact(&missing)));
        }
    }
    let others = rights::other_handlers(outbox, &plan.config, &plan.relay.handlers()).await;
    if !others.is_empty() {
        let text = "registered alongside the relay, which cannot deliver to them: give the relay an outbox of its own \
                    (table_prefix), or retire them";
        report.warning("handlers", &format!("{}: {text}", others.join(", ")));
    }
    let Routes { topics, endpoints, mut brokers } = plan.relay.routes().unwrap_or_default();
    let brokers = BROKERS.map(|name| brokers.remove(name).unwrap_or_default());
    for (handler, routes) in plan.relay.handlers().iter().zip([topics, endpoints].into_iter().chain(brokers))
    {
        let left = rights::left_over(outbox, &plan.config, handler, &routes).await;
        if !left.is_empty() {
            let text = "listed for producers, but no route takes them: add a route, or delete them from the table of \
                        handlers";
            report.warning("handlers", &format!("{handler} {}: {text}", left.join(", ")));
        }
    }
}

async fn routines(plan: &Plan, opened: &Opened, suggestions: &Suggestions, report: &mut Report) {
    match timeout(PATIENCE, rights::routines(&*opened.outbox, &plan.config)).await {
        Ok(Ok(())) => report.good("routines", "SQL producers have what they need"),
        Ok(Err(problem)) => {
            let fix = "restore the routines from `keylane migrate --print`, and their privileges from `keylane grants`";
            report.bad("routines", &format!("{}; {}", plan.secrets.redact(&problem), suggestions.apply(fix)));
        }
        Err(_) => report.bad("routines", &format!("no response within {PATIENCE:?}")),
    }
}

async fn brokers(plan: &Plan, report: &mut Report) {
    for (name, routes) in plan.relay.routes().unwrap_or_default().brokers {
        // Invalid settings were reported with the routes.
        let Ok(sink) = plan.relay.broker(name) else { continue };
        let mut targets: Vec<&str> = routes.iter().flat_map(Route::fixed_targets).collect();
        targets.sort_unstable();
        targets.dedup();
        let found = match sink.look_up(&targets).await {
            Ok(found) => found,
            Err(error) => {
                report.bad(name, &plan.secrets.redact(&error.to_string()));
                continue;
            }
        };
        report.good(name, "connected");
        for (target, found) in targets.iter().zip(found) {
            match found {
                Ok(text) => report.good(name, &format!("{target}: {text}")),
                Err(error) => report.bad(name, &plan.secrets.redact(&format!("{target}: {error}"))),
            }
        }
    }
}

async fn topics(plan: &Plan, report: &mut Report) {
    for name in plan.relay.open_topics() {
        report.warning("topic", &format!("{name}: not checked, because its name depends on the record"));
    }
    let Some(kafka) = &plan.relay.kafka else { return };
    // Mistakes were told above.
    let routes = plan.relay.routes().unwrap_or_default();
    let mut names: Vec<String> = Vec::new();
    for topic in routes.topics.iter().flat_map(Route::fixed_targets) {
        if !names.iter().any(|name| name == topic) {
            names.push(topic.to_owned());
        }
    }
    let states = match kafka.config().topics(&names, PATIENCE).await {
        Ok(states) => states,
        // The client does not say why a connection has failed.
        Err(error) => {
            let causes = "look at the address, and at security.protocol, user, password and certificate";
            return report.bad("kafka", &format!("{error}: {causes}"));
        }
    };
    report.good("kafka", "the brokers are reachable");
    for topic in states {
        let name = &topic.name;
        match topic.partitions {
            Ok(partitions) => {
                let limit = topic
                    .max_message_bytes
                    .map_or_else(|| "may not be read".to_owned(), |limit| format!("is {limit} bytes"));
                report.good("topic", &format!("{name}: {partitions} partitions, max.message.bytes {limit}"));
                let payload = plan.config.schedule.max_payload_bytes;
                if topic.max_message_bytes.is_some_and(|limit| limit <= payload as u64) {
                    report.warning("topic", &format!(
                        "{name}: payloads can have {payload} bytes (schedule.max_payload_bytes), which the topic \
                         refuses: raise max.message.bytes or lower the setting"
                    ));
                }
            }
            Err(error) => {
                report.bad("topic", &format!("{name}: {error}: create it, or grant the relay access to it"))
            }
        }
    }
}
