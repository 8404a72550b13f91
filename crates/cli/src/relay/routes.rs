//! The routes of the file, compiled and grouped by their kind of target.

use std::collections::BTreeMap;

use keylane::CircuitBreaker;
use keylane_message::{Route, RouteConfig};

use super::kind::Kind;

/// The routes of one sink.
#[derive(Default)]
pub(super) struct Group {
    pub(super) routes: Vec<Route>,
    /// The number of each route in the file, from 1.
    pub(super) numbers: Vec<usize>,
}

/// `breaker` is for the groups whose routes choose none.
///
/// # Errors
/// The mistake, as a sentence.
pub(super) fn compile(
    configs: &[RouteConfig],
    breaker: Option<&CircuitBreaker>,
) -> Result<BTreeMap<Kind, Group>, String> {
    if configs.is_empty() {
        return Err("relay.route: there is no route: add a table [[relay.route]] with a key `to`".to_owned());
    }
    let mut groups = BTreeMap::<Kind, Group>::new();
    for (number, config) in (1..).zip(configs) {
        let kind = Kind::of(config);
        let chooser =
            (1..).zip(configs).find(|(_, other)| Kind::of(other) == kind && other.circuit_breaker.is_some());
        let mut route = compile_one(config).map_err(|problem| format!("relay.route {number}: {problem}"))?;
        match (chooser, breaker) {
            (Some((first, other)), _)
                if config.circuit_breaker.is_some() && config.circuit_breaker != other.circuit_breaker =>
            {
                return Err(format!(
                    "relay.route {number}: circuit_breaker differs from that of route {first}, but routes to one kind of \
                     target share one breaker: set it on only one of them"
                ));
            }
            (None, Some(breaker)) => route = route.circuit_breaker(breaker.clone()),
            _ => {}
        }
        let group = groups.entry(kind).or_default();
        group.routes.push(route);
        group.numbers.push(number);
    }
    Ok(groups)
}

/// The topics and queues, including those of dead letters, whose names depend on the record.
pub(super) fn open_targets(configs: &[RouteConfig]) -> impl Iterator<Item = &str> {
    let of_brokers = configs.iter().filter(|config| Kind::of(config) != Kind::Webhook);
    let names = of_brokers.flat_map(|config| [Some(config.to.as_str()), config.dead_letters.as_deref()]);
    // A doubled brace is a brace.
    names.flatten().filter(|name| name.replace("{{", "").contains('{'))
}

fn compile_one(config: &RouteConfig) -> Result<Route, String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "._-:/*".contains(c);
    let bad = |event: &&String| event.is_empty() || event.len() > 128 || !event.chars().all(plain);
    if let Some(event) = config.events.iter().find(bad) {
        return Err(format!(
            "the pattern {event:?} is not valid: it needs 1 to 128 letters, digits, . _ - : / and * for any text"
        ));
    }
    if config.to.is_empty() {
        return Err("to is empty: name a topic, or the URL of an endpoint".to_owned());
    }
    without_prefix(config)?.route().map_err(|error| error.to_string())
}

/// The route as its sink takes it.
fn without_prefix(config: &RouteConfig) -> Result<RouteConfig, String> {
    let (mut bare, (kind, target)) = (config.clone(), Kind::split(&config.to));
    if !kind.has_prefix() {
        return Ok(bare);
    }
    let name = kind.name();
    if target.starts_with("//") {
        return Err(format!("to is a URL: write {name}:NAME, and put the URL in [relay.{name}]"));
    }
    bare.to = target.to_owned();
    bare.dead_letters = match config.dead_letters.as_deref().map(Kind::split) {
        None => None,
        Some((same, target)) if same == kind => Some(target.to_owned()),
        Some(_) => return Err(format!("dead_letters must be on the same broker: start it with {name}:")),
    };
    Ok(bare)
}
