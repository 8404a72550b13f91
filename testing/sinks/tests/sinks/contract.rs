//! What every sink promises.

use std::time::Duration;

use keylane::{RawEvent, ScheduleOptions};
use keylane_message::{Form, Route, Template};
use keylane_sink_tests::{
    Destination, Gated, POISON, TIMEOUT, TRACE_ID, UNLUCKY, Worker, assert_complete, exclusive,
    first_occurrences, handler, numbered, shared,
};

pub(crate) async fn worker<D: Destination>(routes: impl IntoIterator<Item = Route>) -> Worker {
    Worker::start(handler(D::sink(TIMEOUT), routes)).await
}

pub(crate) async fn every_format_keeps_event_id_and_trace<D: Destination>() {
    let (_lock, to) = (shared(D::SERVER).await, D::create().await);
    let worker =
        worker::<D>(Form::ALL.map(|form| Route::to(to.target()).events([form.as_str()]).form(form))).await;
    let key = format!("Zoë 100% {}", "k".repeat(100));
    let forms = Form::ALL.into_iter().filter(|form| D::HAS_BINARY_EVENTS || *form != Form::CloudEvents);
    let ids =
        worker.schedule(forms.clone().map(|form| RawEvent::new(form.as_str(), key.clone(), "[1]"))).await;
    worker.drain().await;
    let mut messages = to.read().await;
    messages.dedup_by_key(|message| message.received().form);
    assert_eq!(messages.len(), ids.len());
    for ((message, form), id) in messages.iter().zip(forms).zip(ids) {
        let received = message.received();
        assert_eq!((received.form, &*received.payload), (form, &b"[1]"[..]));
        assert_eq!(received.event_id, (form != Form::Plain).then_some(id));
        assert_eq!(received.trace.trace_id.as_deref(), Some(TRACE_ID), "{form:?}");
    }
    assert_eq!(messages[0].received().key, Some(key));
}

pub(crate) async fn a_rejected_message_blocks_only_its_key<D: Destination>() {
    let (_lock, to) = (shared(D::SERVER).await, D::create().await);
    let (bad_target, reason) = to.bad_target();
    let astray = Route::to(bad_target).events(["astray"]).without_circuit_breaker();
    let worker = worker::<D>([astray, Route::to(to.target())]).await;
    // Random, because a client may compress it.
    let oversized: String = (0..25_000).map(|_| uuid::Uuid::now_v7().simple().to_string()).collect();
    let bad =
        [RawEvent::new("large", "key-3", format!("{oversized:?}")), RawEvent::new("astray", "key-5", "0")];
    worker.schedule(numbered(10, 0..5).chain(bad).chain(numbered(10, 5..10))).await;
    let failures = worker.finish(2 * 5).await;
    assert_eq!(failures.len(), 2, "{failures:?}");
    for reason in [D::TOO_LARGE, reason] {
        assert!(failures.iter().any(|failure| failure.contains(reason)), "{reason}: {failures:?}");
    }
    let found = first_occurrences(&to.read().await);
    for key in 0..10 {
        let end = if matches!(key, 3 | 5) { 5 } else { 10 };
        assert_eq!(found[&format!("key-{key}")], Vec::from_iter(0..end), "key-{key}");
    }
}

pub(crate) async fn an_error_does_not_quote_a_target_that_has_the_key<D: Destination>() {
    let (_lock, to) = (shared(D::SERVER).await, D::create().await);
    let (target, _) = to.bad_target();
    // The key is the end of the target's name; of a URL, it is the host.
    let key = if D::SERVER == "webhook" { "127.0.0.1" } else { &target[target.len() - 7..] };
    let template = Template::parse(&target.replace(key, "{key}")).unwrap();
    let route = || Route::to_template(template.clone()).without_circuit_breaker();
    let computed = target.clone();
    let by_function = Route::to_by(move |_| computed.clone()).without_circuit_breaker();
    for route in [route(), route().dead_letters_template(template.clone()), by_function] {
        let worker = worker::<D>([route]).await;
        worker.schedule([RawEvent::new("order.placed", key, "0")]).await;
        assert_eq!(worker.errors().await.iter().find(|error| error.contains(key)), None);
    }
}

pub(crate) async fn a_dead_letter_has_the_reason_and_frees_its_key<D: Destination>() {
    let (_lock, to) = (shared(D::SERVER).await, D::create().await);
    let (bad_target, reason) = to.bad_target();
    let astray = Route::to(bad_target).events(["astray"]).dead_letters(to.target()).without_circuit_breaker();
    let worker = worker::<D>([astray, Route::to(to.target())]).await;
    worker.schedule([RawEvent::new("astray", "key-0", "0")].into_iter().chain(numbered(1, 1..3))).await;
    worker.drain().await;
    let messages = to.read().await;
    assert_complete(&messages, 1, 3);
    assert!(messages[0].headers["keylane-error"].contains(reason), "{:?}", messages[0]);
}

pub(crate) async fn an_outage_completes_nothing_and_costs_no_attempt<D: Destination>() {
    let (_lock, to) = (exclusive(D::SERVER).await, D::create().await);
    let worker = Worker::start(handler(D::sink(Duration::from_secs(2)), [Route::to(to.target())])).await;
    to.until_durable().await;
    worker.schedule(numbered(20, 0..20)).await;
    worker.until_backlog(0).await;
    to.kill().await;
    worker.schedule(numbered(20, 20..40)).await;
    worker.until_unavailable().await;
    let backlog = worker.backlog().await;
    to.restart().await;
    assert_eq!(backlog, 20 * 20);
    worker.drain().await;
    assert_complete(&to.read().await, 20, 40);
}

/// There are too few keys to open the circuit, and half of them are new.
pub(crate) async fn a_destination_that_stops_working_behind_a_live_server_is_an_outage<D: Destination>() {
    let (_lock, to) = (exclusive(D::SERVER).await, D::create().await);
    let worker = Worker::start(handler(D::sink(Duration::from_secs(3)), [Route::to(to.target())])).await;
    worker.schedule(numbered(2, 0..1)).await;
    worker.until_backlog(0).await;
    to.detach().await;
    worker.schedule(numbered(4, 1..4)).await;
    for _ in 0..3 {
        worker.until_unavailable().await;
    }
    assert_eq!((worker.failures().first(), worker.backlog().await), (None, 4 * 3));
    to.attach().await;
    worker.drain().await;
    let found = first_occurrences(&to.read().await);
    assert!(found.len() == 4 && found.values().all(|numbers| numbers.ends_with(&[1, 2, 3])), "{found:?}");
}

/// The process starts during the outage, so it has never seen that destination work.
pub(crate) async fn a_destination_that_is_down_fails_nothing_and_holds_up_no_other<D: Destination>() {
    let (_lock, down, up) = (shared(D::SERVER).await, D::create().await, D::create().await);
    down.detach().await;
    let worker = worker::<D>([Route::to(down.target()).events(["click"]), Route::to(up.target())]).await;
    for number in 0..12 {
        let clicks = (0..20).map(|click| RawEvent::new("click", format!("click-{number}-{click}"), "0"));
        worker.schedule(numbered(1, number..number + 1).chain(clicks)).await;
        worker.until_backlog(20 * (number as u64 + 1)).await;
        assert_eq!(worker.failures().first(), None);
    }
    assert_complete(&up.read().await, 1, 12);
    assert_eq!((worker.failures().first(), worker.backlog().await), (None, 240));
}

pub(crate) async fn a_message_that_closes_the_connection_fails_alone<D: Gated>() {
    let (_lock, to) = (shared(D::SERVER).await, D::create().await);
    let (sink, target) = to.gated();
    let worker = Worker::start(handler(sink, [Route::to(target)])).await;
    let poison =
        [format!("{POISON:?}"), "1".to_owned()].map(|body| RawEvent::new("order.placed", "bad", body));
    worker.schedule(poison.into_iter().chain(numbered(40, 0..3))).await;
    worker.until_backlog(2).await;
    worker.until_failed_beside_traffic(1).await;
    assert_eq!(worker.finish(1).await.len(), 1);
    let mut messages = to.read().await;
    messages.retain(|message| message.received().key.as_deref() != Some("steady"));
    assert_complete(&messages, 40, 3);
}

pub(crate) async fn a_message_that_meets_two_outages_is_not_blamed<D: Gated>() {
    let (_lock, to) = (shared(D::SERVER).await, D::create().await);
    let (sink, target) = to.gated();
    let worker = Worker::start(handler(sink, [Route::to(target)])).await;
    let unlucky = RawEvent::new("order.placed", "unlucky", format!("{UNLUCKY:?}"));
    tokio::join!(worker.until_unavailable(), worker.schedule([unlucky]));
    worker.schedule(numbered(1, 0..1)).await;
    worker.drain().await;
    assert!(to.read().await.iter().any(|message| message.received().key.as_deref() == Some("unlucky")));
}

pub(crate) async fn a_header_that_the_protocol_cannot_carry_blocks_nothing<D: Destination>() {
    let (_lock, to) = (shared(D::SERVER).await, D::create().await);
    let worker = worker::<D>([Route::to(to.target())]).await;
    let options = ScheduleOptions::new().header("app:origin", "shop").header("note", "a\n\u{85}b");
    worker.schedule_with(numbered(1, 0..1), options).await;
    worker.drain().await;
    let messages = to.read().await;
    let headers = messages[0].received().headers;
    let decoded = |text: &str| {
        text.replace("%3A", ":").replace("%3a", ":").replace("%0A", "\n").replace("%C2%85", "\u{85}")
    };
    let found = Vec::from_iter(headers.iter().map(|(name, value)| (decoded(name), decoded(value))));
    for (name, value) in [("app:origin", "shop"), ("note", "a\n\u{85}b")] {
        assert!(found.contains(&(name.to_owned(), value.to_owned())), "{name}: {headers:?}");
    }
}

pub(crate) async fn routes_filter_records_and_map_their_payloads<D: Destination>() {
    let (_lock, to) = (shared(D::SERVER).await, D::create().await);
    let halve = Route::to(to.target()).when(|record| record.payload != b"1").body(
        "application/x+json",
        keylane_message::BodyVersion::None,
        |record| Ok((str::from_utf8(&record.payload)?.parse::<usize>()? / 2).to_string().into_bytes()),
    );
    let worker = worker::<D>([halve]).await;
    worker.schedule(numbered(2, 0..3).chain([RawEvent::new("order.placed", "bad", "null")])).await;
    let failures = worker.finish(0).await;
    assert!(
        failures.len() == 1 && failures[0].contains("cannot map the payload: invalid digit"),
        "{failures:?}"
    );
    let messages = to.read().await;
    assert_complete(&messages, 2, 2);
    assert_eq!(messages[0].received().content_type.as_deref(), Some("application/x+json"));
}

#[derive(serde::Serialize, serde::Deserialize, keylane::OutboxEvent)]
#[outbox(record_type = "order.placed", key = "order", constant_key)]
struct Amount(u32);

pub(crate) async fn a_record_that_its_route_cannot_decode_waits<D: Destination>() {
    let (_lock, to) = (shared(D::SERVER).await, D::create().await);
    let double = |Amount(amount)| Ok((amount * 2).to_string().into_bytes());
    let route = || Route::to(to.target()).event_body("application/json", double).dead_letter_table();
    let built = async |route| {
        let sink = handler(D::sink(Duration::from_secs(5)), [route]);
        keylane::Outbox::builder(keylane::memory::MemoryPool::new()).handler(sink).build().await
    };
    let refused = built(route().events(["order.*"])).await.unwrap_err().to_string();
    assert!(refused.contains("takes order.*, but its event_body decodes only order.placed"), "{refused}");

    let outbox = built(route()).await.unwrap();
    for (key, content_type) in [("known", "application/json"), ("newer", "application/json; version=2")] {
        let event = RawEvent::new("order.placed", key, "21").content_type(content_type);
        let options = keylane::ScheduleOptions::new();
        outbox.transaction(async |tx| outbox.schedule_raw(tx, event, options).await).await.unwrap();
    }
    let (running, admin) = (outbox.start().await.unwrap(), outbox.admin());
    keylane_testkit::outbox::recorder::eventually("one delivered and one held record", async || {
        (admin.counts().await.unwrap().records == [(keylane::admin::Status::Held, 1)]).then_some(())
    })
    .await;
    running.shutdown().await;
    assert_eq!(
        Vec::from_iter(to.read().await.iter().map(|message| message.received().payload.to_vec())),
        [b"42"]
    );
}

pub(crate) async fn late_acknowledgements_invert_nothing<D: Destination>() {
    let (_lock, to) = (exclusive(D::SERVER).await, D::create().await);
    let worker = Worker::start(handler(D::sink(Duration::from_secs(2)), [Route::to(to.target())])).await;
    worker.schedule(numbered(10, 0..1)).await;
    worker.until_backlog(0).await;
    let (mut frozen, mut next) = (std::pin::pin!(to.freeze(5)), 1);
    while tokio::time::timeout(Duration::from_millis(100), &mut frozen).await.is_err() {
        worker.schedule(numbered(10, next..next + 1)).await;
        next += 1;
    }
    worker.until_backlog(0).await;
    assert!(worker.outages() > 0, "the sink never timed out");
    worker.drain().await;
    assert_complete(&to.read().await, 10, next);
}

pub(crate) async fn three_kills_during_100_000_records_lose_nothing<D: Destination>() {
    let (_lock, to) = (exclusive(D::SERVER).await, D::create().await);
    let worker = worker::<D>([Route::to(to.target())]).await;
    to.until_durable().await;
    worker.schedule(numbered(1000, 0..100)).await;
    for backlog in [90_000, 60_000, 30_000] {
        worker.until_backlog(backlog).await;
        to.kill().await;
        let left = worker.backlog().await;
        to.restart().await;
        assert!(left > 0, "the kill came too late");
    }
    worker.drain().await;
    let messages = to.read().await;
    assert_complete(&messages, 1000, 100);
    eprintln!("{}: {} duplicates", D::SERVER, messages.len() - 100_000);
}
