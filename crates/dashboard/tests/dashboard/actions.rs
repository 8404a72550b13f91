//! Actions change what they say, and nothing else.

use std::fs;

use keylane::{Mode, RawEvent, ScheduleOptions, admin::Failures};
use keylane_dashboard::{Permissions, User};

use crate::{
    client::{Client, encode, until},
    shop::{Shop, TempDir},
};

const TABLES: [(Failures, bool); 2] = [(Failures::Records, false), (Failures::DeadLetters, true)];

#[tokio::test]
async fn one_record_is_retried_or_discarded() {
    for (table, dead) in TABLES {
        let shop = Shop::with(Mode::default(), table).await;
        let teapot = shop.fail("order-1", "teapot", "out of stock").await;
        let cup = shop.fail("order-2", "cup", "out of stock").await;
        let client = shop.operator().await;
        shop.fix();
        let path = |verb, id| format!("repair?verb={verb}&id={id}&dead={dead}");
        client.submit(&path("discard", teapot), "").await.shows(200, "Discarded 1 record.");
        client.submit(&path("retry", cup), "").await.shows(200, "Queued 1 record for retry.");
        shop.ships(&["cup"]).await;
        assert!(shop.failed().await.is_empty());
    }
}

#[tokio::test]
async fn a_bulk_action_touches_exactly_the_records_it_counted() {
    for (table, dead) in TABLES {
        let shop = Shop::with(Mode::default(), table).await;
        shop.fail("order-1", "teapot", "HTTP 503 for parcel 17").await;
        let other = shop.fail("order-2", "cup", "HTTP 400 for parcel 18").await;
        shop.fail("order-3", "spoon", "HTTP 503 for parcel 19").await;
        let client = shop.operator().await;
        let confirm = async |path: &str, question| {
            let page = client.open(path).await;
            page.shows(200, question);
            format!("ids={}", page.values("name=\"ids\" value=\"")[0])
        };

        let largest_group = client.get(&format!("failures?dead={dead}")).await.link("verb=discard");
        let form = confirm(&largest_group, "Discard 2 ").await;
        let later = shop.fail("order-4", "saucer", "HTTP 503 for parcel 20").await;
        client.submit(&largest_group, &form).await.shows(200, "Discarded 2 records.");
        client.submit(&largest_group, &form).await.shows(200, "Nothing changed.");
        client.post(&largest_group, &format!("ids={other},all")).await.shows(400, "record ids");
        assert_eq!(shop.failed().await, [other, later]);

        shop.fix();
        client.get(&format!("bulk?verb=retry&dead={dead}&handler=billing")).await.shows(404, "No record");
        let one_key = format!("bulk?verb=retry&dead={dead}&key=order-4");
        client.submit(&one_key, &confirm(&one_key, "Retry 1 ").await).await;
        shop.ships(&["saucer"]).await;
        assert_eq!(shop.failed().await, [other]);
    }
}

#[tokio::test]
async fn an_invalid_payload_is_returned_for_correction() {
    let shop = Shop::open().await;
    let id = shop.fail("order-1", "teapot", "out of stock").await;
    let client = shop.operator().await;
    let (action, hidden) = client.form(&format!("replace?id={id}")).await;
    for (text, base64, error) in [
        ("{half-typed", false, "not valid JSON"),
        ("half-typed!", true, "not valid Base64"),
        (&"1".repeat(65_537), false, "limit is 65536"),
    ] {
        let hidden = hidden.replace("base64=false", &format!("base64={base64}"));
        let reply = client.post(&action, &format!("{hidden}&text={text}")).await;
        reply.shows(422, error);
        reply.shows(422, text);
    }
    client.get(&format!("replace?id={id}")).await.shows(200, "teapot");
}

#[tokio::test]
async fn a_handler_is_paused_and_resumed() {
    let shop = Shop::open().await;
    let client = shop.operator().await;
    let handlers = client.submit(&client.get("handlers").await.link("pause?"), "").await;
    assert!(shop.outbox.admin().overview().await.unwrap().handlers[0].paused);
    client.get("overview").await.shows(200, "Records for shipping are not being delivered");
    client.submit(&handlers.link("resume"), "").await.shows(200, "Handler resumed.");
    shop.order("order-1", "teapot", None).await;
    shop.ships(&["teapot"]).await;
}

#[tokio::test]
async fn a_drained_instance_leaves_the_map() {
    let shop = Shop::open().await;
    let client = shop.operator().await;
    until("an owner", async || client.get("partitions").await.body.contains("All 256 owned")).await;
    let drain = client.get("instances").await.link("drain?");
    client.get(&drain).await.shows(200, "only active instance");
    client.submit(&drain, "").await.shows(200, "Drain requested.");
    until("the handover", async || client.get("partitions").await.body.contains("256 unowned")).await;
    until("the stop", async || client.get("instances").await.body.contains("Stopped")).await;
}

#[tokio::test]
async fn an_action_is_logged_with_its_user_and_without_content() {
    let dir = TempDir::new();
    let file = fs::File::create(dir.0.join("log")).unwrap();
    tracing_subscriber::fmt()
        .with_env_filter("keylane_dashboard=trace")
        .with_ansi(false)
        .with_writer(file)
        .init();
    let shop = Shop::open().await;
    let id = shop.fail("order-1", "teapot", "out of stock").await;
    let user = User::new("ada\nlovelace", Permissions::default().actions(true).payloads(true));
    let client = Client::of(shop.dashboard().authenticate(move |_| Some(user.clone()))).await;
    let text = format!("text={}", encode(r#"{"key":"order-1","item":"kettle"}"#));
    client.confirm(&format!("replace?id={id}"), &text).await;
    shop.ships(&["kettle"]).await;

    let log = fs::read_to_string(dir.0.join("log")).unwrap();
    let entry =
        format!(r#"user="ada\nlovelace" action="replace" subject="record {id}" requested=1 changed=1"#);
    assert!(log.contains(&entry) && !log.contains("kettle") && !log.contains("order-1"), "{log}");
}

#[tokio::test]
async fn an_undecodable_record_is_repaired_from_its_page() {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        let shop = Shop::with(mode, Failures::Records).await;
        let (outbox, event) = (&shop.outbox, RawEvent::new("order.placed", "order-1", "null"));
        outbox
            .transaction(async |tx| outbox.schedule_raw(tx, event, ScheduleOptions::new()).await)
            .await
            .unwrap();
        let client = shop.operator().await;
        until("the explanation", async || client.get("record?id=1").await.body.contains("cannot decode"))
            .await;
        let page = client.get("record?id=1").await;
        page.shows(200, "Replace payload");
        let mut paths = vec!["record?id=1", "key?key=order-1", "repair?verb=discard&id=1"];
        if mode == Mode::Partitioned {
            paths.push("keys");
        }
        for path in paths {
            let page = client.get(path).await;
            page.shows(200, "Undecodable");
            assert!(!page.body.contains("Unroutable"), "{path}");
        }
        client.submit(&page.link("verb=discard"), "").await.shows(200, "Discarded 1 record.");
    }
}

#[tokio::test]
async fn a_bulk_action_is_labelled_with_what_it_touches() {
    let shop = Shop::open().await;
    let first = shop.fail("order-1", "teapot", "depot-1 is closed on day 6").await;
    let second = shop.fail("order-2", "cup", "depot-2 is closed on day 6").await;
    shop.order("order-1", "saucer", None).await;
    let client = shop.operator().await;
    let discard = client.get("failures").await.link("verb=discard");
    let confirmation = async || client.open(&discard).await;
    confirmation().await.shows(200, "* is closed on day 6");
    until("the hold", async || confirmation().await.body.contains("1 record waits behind")).await;

    // The second record fails differently after the confirmation was shown.
    let again = format!("UPDATE outbox_record SET last_error = 'fraud' WHERE id = {second}");
    keylane::sqlx::query(keylane::sqlx::AssertSqlSafe(again)).execute(&shop.pool).await.unwrap();
    client.submit(&discard, &format!("ids={first},{second}")).await.shows(200, "Discarded 1 record.");
    assert_eq!(shop.failed().await, [second]);
}

#[tokio::test]
async fn an_invalid_payload_can_be_forced() {
    let shop = Shop::open().await;
    let id = shop.fail("order-1", "teapot", "out of stock").await;
    let (client, path) = (shop.operator().await, format!("replace?id={id}"));
    let (action, hidden) = client.form(&path).await;
    client.post(&action, &format!("{hidden}&text=")).await.shows(422, "name=\"force\"");
    client.confirm(&path, "text=&force=true").await.shows(200, "Payload replaced.");
}

#[tokio::test]
async fn only_the_ticked_records_are_discarded() {
    let shop = Shop::open().await;
    let mut ids = Vec::new();
    for key in ["order-1", "order-2", "order-3"] {
        ids.push(shop.fail(key, "cup", "out of stock").await);
    }
    let client = shop.operator().await;
    let list = client.get("records?state=failed").await;
    for part in [
        r#"Failed <span class="badge">3</span>"#,
        "<datalist",
        r#"type="checkbox""#,
        "<bdi>order-1</bdi></a>",
    ] {
        list.shows(200, part);
    }
    let path = format!("bulk?verb=discard&state=failed&ticked=true&id={}&id={}", ids[0], ids[2]);
    client.get(&path).await.shows(200, "Discard 2 failed records");
    client.submit(&path, &format!("ids={},{}", ids[0], ids[2])).await.shows(200, "Discarded 2 records.");
    assert_eq!(shop.failed().await, [ids[1]]);
}

#[tokio::test]
async fn a_key_is_erased_after_a_confirmation() {
    let shop = Shop::open().await;
    shop.fail("order-1", "cup", "out of stock").await;
    let other = shop.fail("order-2", "cup", "out of stock").await;
    let client = shop.operator().await;
    client.get("erase?key=order-1").await.shows(200, "Erase this key?");
    client.submit("erase?key=order-1", "").await.shows(200, "Key erased.");
    assert_eq!(shop.failed().await, [other]);
}

#[tokio::test]
async fn json_is_edited_in_lines_and_stored_without_them() {
    let shop = Shop::open().await;
    let id = shop.fail("order-1", "teapot", "out of stock").await;
    let (client, path) = (shop.operator().await, format!("replace?id={id}"));
    let save = async |text: &str| {
        client.confirm(&path, &format!("text={}", encode(text))).await.shows(200, "Payload replaced.");
        until("the next failure", async || shop.failed().await == [id]).await;
        String::from_utf8(shop.outbox.admin().record(id).await.unwrap().unwrap().record.payload).unwrap()
    };
    let lines = "{\r\n  \"key\": \"a\",\r\n  \"item\": \"tea pot\",\r\n  \"error\": \"no\"\r\n}";
    assert_eq!(save(lines).await, r#"{"key":"a","item":"tea pot","error":"no"}"#);
}
