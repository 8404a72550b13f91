//! Whether the routes of a file still need the records of a type.

use keylane::RecordTypes;
use keylane_message::RouteConfig;
use serde::Deserialize;

use super::{config::Unrouted, kind::Kind};
use crate::settings::{RELAY_HANDLER, Settings};

/// The part of `[relay]` that decides which types its handlers take.
#[derive(Deserialize)]
struct Routing {
    handler: Option<String>,
    #[serde(default)]
    unrouted: Unrouted,
    #[serde(default)]
    route: Vec<RouteConfig>,
}

/// `published` are the handler's types before the retirement. Returns whether the relay will keep taking the type, to skip it.
///
/// # Errors
/// Why retiring the type could lose events of a route that stays.
pub(crate) fn check_retirement(
    settings: &Settings,
    handler: &str,
    record_type: &str,
    published: &[String],
) -> Result<bool, String> {
    let Some(table) = settings.relay.clone() else { return Ok(false) };
    let routing: Routing = settings.secrets.deserialize("relay", table).map_err(|error| error.to_string())?;
    let base = routing.handler.as_deref().unwrap_or(RELAY_HANDLER);
    let staying = RecordTypes::types(published.iter().filter(|other| *other != record_type));
    let routes = Vec::from_iter(
        (1..).zip(&routing.route).filter(|(_, route)| Kind::of(route).handler(base) == handler),
    );
    for (number, route) in &routes {
        if route.events.is_empty() || RecordTypes::types(&route.events).takes(record_type) {
            return Err(format!(
                "relay.route {number} still takes {record_type:?}, and a record does not store its route, so nothing was \
                 done: retire a type only once no route of {handler} takes it"
            ));
        }
    }
    let skips = !routes.is_empty() && routing.unrouted == Unrouted::Skip;
    if skips && record_type == "*" {
        return Err(
            "relay.unrouted is \"skip\", so every route depends on *: set it to \"fail\" first".to_owned()
        );
    }
    // Only published types are spared.
    for (number, route) in routes.iter().filter(|_| record_type.contains('*')) {
        if let Some(event) = route.events.iter().find(|event| !staying.takes(event)) {
            return Err(format!(
                "relay.route {number} takes {event:?}, which is not published yet, so its records would not be spared: \
                 run `keylane migrate` first"
            ));
        }
    }
    Ok(skips && staying.takes(record_type))
}
