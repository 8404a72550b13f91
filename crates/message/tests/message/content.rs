//! Filters and mapped payloads.

use keylane::{Record, testing::delivery};
use keylane_message::{Binding, BodyVersion, NoMessage, Route, RouteConfig, Routes};

fn record(record_type: &str, tenant: &str) -> Record {
    let mut record = Record { delivery: delivery(), payload: b"secret".to_vec() };
    record.delivery.record_type = record_type.into();
    record.delivery.headers.insert("tenant".to_owned(), tenant.to_owned());
    record
}

fn route(text: &str) -> Route {
    toml::from_str::<RouteConfig>(&format!("to = 't'\nevents = ['a']\n{text}")).unwrap().route().unwrap()
}

#[test]
fn a_filtered_record_tries_later_routes_and_is_then_skipped() {
    let mut routes = Routes::default();
    routes.add(route("when = { tenant = 'acme', region = 'eu' }"));
    routes.add(route("when.tenant = 'acme'"));
    let position =
        |record: Record| routes.select(&record).map(|selected| selected.map(|selected| selected.position));
    assert_eq!(position(record("a", "acme")), Ok(Some(1)));
    assert_eq!(position(record("a", "Acme")), Ok(None));
    assert_eq!(position(record("b", "acme")), Err(NoMessage::Unrouted("b".to_owned())));
}

#[test]
fn only_a_route_that_is_no_stricter_shadows_another() {
    let (acme, acme_in_eu) = ("when.tenant = 'acme'", "when = { tenant = 'acme', region = 'eu' }");
    let pairs = [(acme, ""), (acme_in_eu, acme), ("", acme), (acme, acme_in_eu)];
    assert_eq!(
        pairs.map(|(first, second)| route(second).is_shadowed_by(&[route(first)])),
        [false, false, true, true]
    );
}

#[test]
fn a_mapped_route_never_sends_the_stored_payload() {
    let record = record("a", "acme");
    let masked = Route::to("t").plain().body("text/plain", BodyVersion::None, |_| Ok(b"masked".to_vec()));
    let message = masked.message(&record, "/shop", Binding::Http);
    assert_eq!(&*message.body, b"masked");
    assert!(message.headers.contains(&("content-type".into(), "text/plain".into())));
    let failing = Route::to("t").body("text/plain", BodyVersion::None, |_| Err("no".into()));
    assert!(failing.message(&record, "/shop", Binding::Http).body.is_empty());
}

#[test]
fn a_mapped_body_declares_the_version_that_its_route_names() {
    let mut record = record("a", "acme");
    for (version, of_first, of_second) in [
        (BodyVersion::Stored, "a/b", "a/b; version=2"),
        (BodyVersion::Fixed(3), "a/b; version=3", "a/b; version=3"),
        (BodyVersion::None, "a/b", "a/b"),
    ] {
        let route = Route::to("t").plain().body("a/b", version, |_| Ok(Vec::new()));
        for (stored, sent) in [("application/json", of_first), ("application/json;Version=2", of_second)] {
            record.delivery.content_type = stored.into();
            let message = route.message(&record, "/shop", Binding::Http);
            assert!(message.headers.contains(&("content-type".into(), sent.into())), "{message:?}");
        }
    }
}
