//! Routes as plain data, as a configuration file has them.

use std::{collections::BTreeMap, fmt};

use keylane::{CircuitBreaker, RetryPolicy};
use serde::{Deserialize, Deserializer, Serialize, de};

use crate::{
    form::Form,
    route::Route,
    statuses,
    template::{Template, TemplateError},
};

/// A [`Route`] as plain data. Unknown fields are refused. Targets, the key and header values are
/// [templates](Template).
///
/// ```
/// use keylane_message::{Route, RouteConfig};
///
/// let config: RouteConfig = toml::from_str(
///     r#"
///     events = ["order.*", "refund.paid"]
///     to = "orders"
///     key = "{header.tenant}/{key}"
///     headers = { tenant = "{header.tenant}", team = "sales" }
///     form = "cloud-events-json"
///     dead_letters = "orders.dead"
///     "#,
/// )?;
/// assert!(config.route()?.takes("order.placed"));
/// let unknown = toml::from_str::<RouteConfig>("to = 'orders'\ntopic = 'orders'").unwrap_err();
/// assert!(unknown.to_string().contains("unknown field `topic`, expected one of `events`, `to`"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RouteConfig {
    /// The record types of the route, with `*` for any text. None: all types.
    #[serde(default)]
    pub events: Vec<String>,
    /// The target: a topic, or the URL of an endpoint.
    pub to: String,
    /// The key of the messages. Default: the record key. Records of one key must get one key, or their order ends.
    #[serde(default)]
    pub key: Option<String>,
    /// Headers of every message.
    #[serde(default, deserialize_with = "crate::secret::secret_table")]
    pub headers: BTreeMap<String, String>,
    /// The form of the messages: `cloud-events` (the default), `cloud-events-json`, `base-event`, `debezium` or
    /// `plain`.
    #[serde(default)]
    pub form: Form,
    /// The target of records that fail permanently. Default: none; such a record stays in the table as failed.
    #[serde(default)]
    pub dead_letters: Option<String>,
    /// Whether a record that fails permanently goes to the table `outbox_dead_letter`. Not with `dead_letters`.
    #[serde(default)]
    pub dead_letter_table: bool,
    /// The retry policy of the route: `"standard-webhooks"`, or a table like `[retry]`. Default: that of the handler.
    #[serde(default, deserialize_with = "retry", skip_serializing_if = "Option::is_none")]
    pub retry: Option<RetryPolicy>,
    /// The HTTP statuses that are retried, such as `404` or `"4xx"`. A status takes precedence over a class.
    #[serde(default, deserialize_with = "statuses::patterns", skip_serializing_if = "Vec::is_empty")]
    pub retry_statuses: Vec<String>,
    /// The HTTP statuses that fail a record permanently, in the same notation.
    #[serde(default, deserialize_with = "statuses::patterns", skip_serializing_if = "Vec::is_empty")]
    pub reject_statuses: Vec<String>,
    /// The [circuit breaker](Route::circuit_breaker) of the route's sink: `true`, `false` (`Some(None)`) or a table.
    #[serde(default, with = "crate::breaker", skip_serializing_if = "Option::is_none")]
    pub circuit_breaker: Option<Option<CircuitBreaker>>,
    /// Whether the records are sent to Kafka as tombstones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tombstone: bool,
    /// Headers that a record must have, with exactly these values: see [`Route::when_header`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(deserialize_with = "crate::secret::secret_table")]
    pub when: BTreeMap<String, String>,
}

// A valid retry policy contains no NaN.
impl Eq for RouteConfig {}

fn retry<'de, D: Deserializer<'de>>(from: D) -> Result<Option<RetryPolicy>, D::Error> {
    from.deserialize_any(NameOrTable).map(Some)
}

struct NameOrTable;

impl<'de> de::Visitor<'de> for NameOrTable {
    type Value = RetryPolicy;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("\"standard-webhooks\", or a table such as { max_retries = 10 }")
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<RetryPolicy, E> {
        match name {
            "standard-webhooks" => Ok(RetryPolicy::standard_webhooks()),
            other => Err(E::invalid_value(de::Unexpected::Str(other), &self)),
        }
    }

    fn visit_map<A: de::MapAccess<'de>>(self, table: A) -> Result<RetryPolicy, A::Error> {
        RetryPolicy::deserialize(de::value::MapAccessDeserializer::new(table))
    }
}

/// What is wrong with a route.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("route to {to:?}: {field}: {problem}")]
#[non_exhaustive]
pub struct RouteError {
    /// Where the route goes to.
    pub to: String,
    /// The field, such as `key` or `headers.tenant`.
    pub field: String,
    /// What is wrong with it.
    pub problem: RouteProblem,
}

/// What is wrong with a field of a route.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RouteProblem {
    /// The text is no template.
    #[error(transparent)]
    Template(#[from] TemplateError),
    /// Dead letters have two places.
    #[error("dead letters go to a target or to the table: take out dead_letters or dead_letter_table")]
    TwoPlaces,
    /// The retry policy is not valid.
    #[error("{0}")]
    Retry(String),
    /// The text is neither a status of a failure nor a class of them.
    #[error("{0:?} is not valid: use a status from 300 to 599, or \"3xx\", \"4xx\" or \"5xx\"")]
    Status(String),
    /// A status is both retried and rejected.
    #[error("{0} is in retry_statuses too: remove it from one of the lists")]
    StatusTwice(String),
    /// The circuit breaker is not valid.
    #[error("{0}")]
    CircuitBreaker(String),
}

impl RouteConfig {
    /// A route to this target with the defaults.
    pub fn new(to: impl Into<String>) -> Self {
        Self {
            events: Vec::new(),
            when: BTreeMap::new(),
            to: to.into(),
            key: None,
            headers: BTreeMap::new(),
            form: Form::default(),
            dead_letters: None,
            dead_letter_table: false,
            retry: None,
            retry_statuses: Vec::new(),
            reject_statuses: Vec::new(),
            circuit_breaker: None,
            tombstone: false,
        }
    }

    /// The route.
    ///
    /// # Errors
    /// A text is no template, the retry policy, a status or the breaker is not valid, or dead letters have two places.
    pub fn route(&self) -> Result<Route, RouteError> {
        let error =
            |field: &str, problem| RouteError { to: self.to.clone(), field: field.to_owned(), problem };
        let template =
            |field: &str, text: &str| Template::parse(text).map_err(|problem| error(field, problem.into()));
        let mut route = Route::to_template(template("to", &self.to)?).form(self.form);
        // No pattern at all would take no type.
        if !self.events.is_empty() {
            route = route.events(self.events.iter().cloned());
        }
        route = self.when.iter().fold(route, |route, (name, value)| route.when_header(name, value));
        if let Some(key) = &self.key {
            route = route.key_template(template("key", key)?);
        }
        for (name, value) in &self.headers {
            route = route.header_template(name, template(&format!("headers.{name}"), value)?);
        }
        if let Some(target) = &self.dead_letters {
            route = route.dead_letters_template(template("dead_letters", target)?);
        }
        if self.dead_letter_table {
            if self.dead_letters.is_some() {
                return Err(error("dead_letter_table", RouteProblem::TwoPlaces));
            }
            route = route.dead_letter_table();
        }
        if let Some(policy) = &self.retry {
            if let Some(problem) = policy.problems("retry").pop() {
                return Err(error("retry", RouteProblem::Retry(problem)));
            }
            route = route.retry(policy.clone());
        }
        if let Some(twice) = self.reject_statuses.iter().find(|status| self.retry_statuses.contains(status)) {
            return Err(error("reject_statuses", RouteProblem::StatusTwice(twice.clone())));
        }
        let retried = self.retry_statuses.iter().map(|pattern| (pattern, "retry_statuses", true));
        let rejected = self.reject_statuses.iter().map(|pattern| (pattern, "reject_statuses", false));
        let mut patterns = Vec::from_iter(retried.chain(rejected));
        // Classes first, so that single statuses override them.
        patterns.sort_by_key(|(pattern, ..)| !pattern.ends_with("xx"));
        for (pattern, field, retried) in patterns {
            let range = statuses::parse(pattern)
                .ok_or_else(|| error(field, RouteProblem::Status(pattern.clone())))?;
            route = if retried { route.retry_statuses(range) } else { route.reject_statuses(range) };
        }
        if let Some(problem) =
            self.circuit_breaker.iter().flatten().find_map(|of| of.problems("circuit_breaker").pop())
        {
            return Err(error("circuit_breaker", RouteProblem::CircuitBreaker(problem)));
        }
        route.circuit_breaker.clone_from(&self.circuit_breaker);
        Ok(if self.tombstone { route.tombstone() } else { route })
    }
}

impl TryFrom<RouteConfig> for Route {
    type Error = RouteError;

    fn try_from(config: RouteConfig) -> Result<Self, RouteError> {
        config.route()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_without_events_takes_all_types() {
        let mut config = RouteConfig::new("orders");
        let takes = |config: &RouteConfig| config.route().unwrap().takes("order.placed");
        assert!(takes(&config));
        config.events.push("refund.*".to_owned());
        assert!(!takes(&config));
    }

    #[test]
    fn a_status_overrides_its_class() {
        let route = |text: &str| toml::from_str::<RouteConfig>(&format!("to = 'a'\n{text}")).unwrap().route();
        let both = route("retry_statuses = [501, '4xx']\nreject_statuses = ['5xx', 422]").unwrap();
        let retried = [301, 404, 422, 500, 501].map(|status| both.retries_status(status));
        assert_eq!(retried, [None, Some(true), Some(false), Some(false), Some(true)]);
        for wrong in ["200", "600", "-1", "'2xx'", "'40x'", "'255xx'"] {
            let error = route(&format!("retry_statuses = [{wrong}]")).unwrap_err().to_string();
            assert!(error.contains("retry_statuses: ") && error.contains("from 300 to 599"), "{error}");
        }
        let twice = route("retry_statuses = [404]\nreject_statuses = [404]").unwrap_err();
        assert_eq!(twice.problem, RouteProblem::StatusTwice("404".to_owned()));
    }

    #[test]
    fn a_mistake_names_its_route_and_field() {
        let mut config = RouteConfig::new("orders");
        config.headers.insert("tenant".to_owned(), "{tenant}".to_owned());
        let error = config.route().unwrap_err().to_string();
        assert!(
            error.starts_with("route to \"orders\": headers.tenant: template \"{tenant}\" names"),
            "{error}"
        );
    }
}
