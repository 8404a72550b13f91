//! The circuit breaker of a sink, and the destinations that it tells apart.

use std::{collections::HashSet, time::Duration};

use keylane::{BatchResults, CircuitBreaker, HandlerError, Record, Registration};

use super::Routes;
use crate::{form::Binding, route::Route};

impl Routes {
    /// Declares that the destination varies by record even where a target is fixed.
    pub fn many_destinations(&mut self) {
        self.has_many_destinations = true;
    }

    /// Declares that the sink names the destination of each call, as [`Routes::admit`] does. A sink with several URLs gets a
    /// circuit breaker by default only then, because one URL that is down must not stop the others.
    pub fn names_destinations(&mut self) {
        self.names_destinations = true;
    }

    /// Gives the registration of a sink its circuit breaker: the one that a route chooses, or else the default.
    pub fn with_circuit_breaker(&self, registration: Registration, binding: Binding) -> Registration {
        if self.overrides_never(binding) {
            tracing::warn!(
                target: "keylane",
                "a route has no retries, but behind the sink's circuit breaker a failed record is sent again until its \
                 failure counts: set circuit_breaker = false to send it once"
            );
        }
        match self.circuit_breaker(binding) {
            Some(breaker) => registration.circuit_breaker(breaker),
            None => registration.without_circuit_breaker(),
        }
    }

    /// Whether [`Routes::with_circuit_breaker`] gives the sink one.
    pub fn has_circuit_breaker(&self, binding: Binding) -> bool {
        self.circuit_breaker(binding).is_some()
    }

    fn overrides_never(&self, binding: Binding) -> bool {
        let mut policies = self.routes.iter().filter_map(Route::retry_policy);
        self.has_circuit_breaker(binding) && policies.any(|policy| policy.max_retries == 0)
    }

    fn circuit_breaker(&self, binding: Binding) -> Option<CircuitBreaker> {
        let chosen = self.routes.iter().find_map(|route| route.circuit_breaker.clone());
        let is_broker = binding != Binding::Http && !self.has_many_destinations;
        let has_default = self.names_destinations || is_broker || self.has_one_destination(binding);
        chosen.unwrap_or_else(|| has_default.then(CircuitBreaker::default))
    }

    fn has_one_destination(&self, binding: Binding) -> bool {
        self.agree_on(|route| route.sole_destination(binding))
    }

    /// Whether all URLs have the same scheme, host and port.
    pub fn has_one_host(&self) -> bool {
        self.agree_on(Route::fixed_origin)
    }

    fn agree_on<'a, T: PartialEq>(&'a self, part: impl Fn(&'a Route) -> Option<T>) -> bool {
        let mut parts = self.routes.iter().map(part);
        let first = parts.next().flatten();
        !self.has_many_destinations && first.is_some() && parts.all(|other| other == first)
    }

    /// Names the destination of a record that takes this route; see [`Delivery::sends_to`](keylane::Delivery::sends_to). A
    /// sole destination stays unnamed, because the circuit of a whole handler costs no writes.
    ///
    /// # Errors
    /// The circuit of that destination is open.
    pub fn admit(
        &self,
        route: &Route,
        record: &Record,
        source: &str,
        binding: Binding,
    ) -> Result<(), HandlerError> {
        match self.has_one_destination(binding) {
            true => Ok(()),
            false => record.delivery.sends_to(&route.destination(record, source, binding)),
        }
    }

    /// Like [`Routes::admit`] for a batch. `send` gets the admitted records, and returns a result for each.
    pub async fn send_admitted<'a, F: Future<Output = BatchResults>>(
        &self,
        records: &[&'a Record],
        (source, binding): (&str, Binding),
        send: impl FnOnce(Vec<&'a Record>) -> F,
    ) -> BatchResults {
        if self.has_one_destination(binding) {
            return send(records.to_vec()).await;
        }
        let mut stopped = HashSet::new();
        let admissions = Vec::from_iter(records.iter().map(|record| {
            if stopped.contains(&record.delivery.key) {
                record.delivery.sends_nothing();
                return Err(
                    HandlerError::new("an earlier record of the key was not sent").uncounted(Duration::ZERO)
                );
            }
            let Some(route) = self.of(record) else { return Ok(()) };
            self.admit(route, record, source, binding).map_err(|refusal| {
                stopped.insert(&record.delivery.key);
                route.failure(refusal)
            })
        }));
        let admitted = records.iter().zip(&admissions).filter(|(_, admission)| admission.is_ok());
        let admitted = Vec::from_iter(admitted.map(|(record, _)| *record));
        let mut sent = if admitted.is_empty() { Vec::new() } else { send(admitted).await }.into_iter();
        admissions
            .into_iter()
            .map_while(|admission| if admission.is_ok() { sent.next() } else { Some(admission) })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RouteConfig;

    fn routes(texts: &[&str]) -> Routes {
        let route = |text: &&str| toml::from_str::<RouteConfig>(text).unwrap().route().unwrap();
        Routes { routes: texts.iter().map(route).collect(), ..Routes::default() }
    }

    /// The `keys` of the breaker of a sink with these routes.
    fn keys(binding: Binding, texts: &[&str]) -> Option<usize> {
        routes(texts).circuit_breaker(binding).map(|breaker| breaker.keys)
    }

    #[test]
    fn several_urls_have_a_breaker_by_default_only_if_the_sink_tells_them_apart() {
        let [fixed, by_key] = ["to = 'https://a.example/in'", "to = 'https://a.example/{key}/in'"];
        assert_eq!(keys(Binding::Kafka, &["to = 'a'", "to = '{type}'"]), Some(10));
        assert_eq!([keys(Binding::Http, &[fixed, fixed]), keys(Binding::Http, &[by_key])], [Some(10); 2]);
        for many in [
            &[fixed, by_key][..],
            &["to = 'https://{key}.example/'"],
            &["to = 'https://a.example/{header.tenant}'"],
            &["to = '{header.url}'"],
        ] {
            assert_eq!(keys(Binding::Http, many), None, "{many:?}");
            let named = Routes { names_destinations: true, ..routes(many) };
            assert!(named.has_circuit_breaker(Binding::Http), "{many:?}");
        }
    }

    #[test]
    fn a_route_without_retries_is_reported_only_behind_a_breaker() {
        let warns = |rest| routes(&[&format!("to = 'a'\n{rest}")]).overrides_never(Binding::Kafka);
        assert!(warns("retry.max_retries = 0"));
        assert!(!warns("retry.max_retries = 1") && !warns("retry.max_retries = 0\ncircuit_breaker = false"));
    }

    #[test]
    fn a_route_chooses_for_its_sink() {
        assert_eq!(keys(Binding::Kafka, &["to = 'a'", "to = 'b'\ncircuit_breaker = false"]), None);
        assert_eq!(keys(Binding::Http, &["to = '{header.url}'\ncircuit_breaker = true"]), Some(10));
        assert_eq!(keys(Binding::Nats, &["to = 'a'\ncircuit_breaker = { keys = 50 }"]), Some(50));
    }

    #[test]
    fn a_destination_is_a_queue_topic_subject_or_url() {
        let mut record = Record { delivery: keylane::testing::delivery(), payload: Vec::new() };
        (record.delivery.key, record.delivery.record_type) = ("k".into(), "paid".into());
        for (binding, route, destination, is_sole) in [
            (Binding::Kafka, "to = 'orders'\nkey = '{type}'", "orders", true),
            (Binding::Nats, "to = 'orders.{key}'", "orders.k", false),
            (Binding::Amqp, "to = 'shop'", "shop", true),
            (Binding::Amqp, "to = 'shop'\nkey = '{type}.{key}'", "shop paid.*", false),
            (Binding::Http, "to = 'https://a.example/{key}?event={id}'", "https://a.example/*?event=*", true),
            (Binding::Http, "to = 'https://{key}.example/{type}/{key}'", "https://k.example/paid/*", false),
        ] {
            let routes = routes(&[route]);
            assert_eq!(routes.routes[0].destination(&record, "/", binding), destination);
            assert_eq!(routes.has_one_destination(binding), is_sole, "{route}");
        }
    }

    #[test]
    fn hosts_are_told_apart_from_urls() {
        assert!(routes(&["to = 'https://a.example'", "to = 'https://a.example/{type}'"]).has_one_host());
        assert!(!routes(&["to = 'https://a.example/'", "to = 'https://a.example:8443/'"]).has_one_host());
        assert!(!routes(&["to = 'https://a.example{header.rest}'"]).has_one_host());
    }
}
