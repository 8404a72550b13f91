//! Finding records, events and the keys that matter most.

use std::time::Duration;

use keylane::{Mode, RawEvent, ScheduleOptions, admin::Failures, sqlx};

use crate::{
    client::{encode, until},
    shop::{AWKWARD, Shop},
};

#[tokio::test]
async fn search_finds_an_event_id() {
    let shop = Shop::open().await;
    let id = shop.fail("order-1", "teapot", "out of stock").await;
    let event = shop.outbox.admin().record(id).await.unwrap().unwrap().record.event_id;
    let client = shop.operator().await;
    let search = async |text: String| {
        client
            .get(client.get(&format!("search?key={text}")).await.headers["location"].to_str().unwrap())
            .await
    };
    let page = search(event.to_string()).await;
    page.shows(200, "out of stock");
    page.shows(200, "--expect-outbox");
    search(uuid::Uuid::nil().to_string()).await.shows(200, "No record of this event");
    client.get(&format!("record?id={id}")).await.shows(200, " UTC");
}

#[tokio::test]
async fn records_are_listed_by_state_and_handler() {
    let shop = Shop::open().await;
    shop.fail("blocked", "teapot", "out of stock").await;
    shop.order("blocked", "cup", None).await;
    shop.stall("no route").await;
    let client = shop.operator().await;
    until("the hold", async || client.get("keys").await.body.contains("Held\">1<")).await;
    shop.running.shutdown().await;
    // A retry that is due may be in a call, so its payload cannot be replaced.
    let put_off = "UPDATE outbox_record SET next_attempt_at = next_attempt_at + 3600000000 WHERE id = 3";
    sqlx::raw_sql(put_off).execute(&shop.pool).await.unwrap();
    for (key, delay) in [("ready", 0), ("later", 3_600)] {
        let options = ScheduleOptions::new();
        let options = if delay > 0 { options.after(Duration::from_secs(delay)) } else { options };
        let event = RawEvent::new("order.placed", key, "{}");
        shop.outbox.transaction(async |tx| shop.outbox.schedule_raw(tx, event, options).await).await.unwrap();
    }
    for (state, id) in [("failed", 1), ("held", 2), ("retrying", 3), ("pending", 4), ("scheduled", 5)] {
        let page = client.get(&format!("records?state={state}&handler=shipping")).await;
        assert_eq!(page.values("href=\"record?id="), [id.to_string()], "{state}");
    }
    client.get("records?state=failed&handler=shiping").await.shows(200, "No handler shiping is");
    for (id, is_offered) in [(3, true), (5, false)] {
        assert_eq!(client.get(&format!("record?id={id}")).await.body.contains("Replace payload"), is_offered);
    }
    client.confirm("replace?id=3", "text=%7B%7D").await.shows(200, "Payload replaced.");
    client.get("records?state=lost").await.shows(400, "pending");
}

#[tokio::test]
async fn many_blocked_keys_are_ranked_and_leave_the_map_readable() {
    let shop = Shop::open().await;
    let (client, pool) = (shop.operator().await, shop.pool.clone());
    shop.running.shutdown().await;
    let lanes = "WITH RECURSIVE n(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n WHERE id < 600) \
                 INSERT INTO outbox_lane (partition_no, record_key, handler, reason, record_id, held) \
                 SELECT id % 256, 'order-' || id, 'shipping', 'blocked', id, id FROM n";
    sqlx::raw_sql(lanes).execute(&pool).await.unwrap();
    assert_eq!(client.get("keys").await.link("key?key="), "key?key=order-600");
    let map = client.get("partitions").await;
    let marked = map.values("href=\"keys?partition=");
    assert!(marked.len() <= 24 && marked.contains(&(600 % 256).to_string()), "{marked:?}");
    map.shows(200, "600 blocked keys");
}

#[tokio::test]
async fn the_overview_charts_errors() {
    let shop = Shop::open().await;
    shop.stall("no route").await;
    let client = shop.operator().await;
    client.get("overview").await.shows(200, "errors&#x2f;s");
    until("a rate", async || !client.get("overview").await.body.contains(">0</strong> errors&#x2f;s")).await;
}

#[tokio::test]
async fn a_scheduled_record_shows_its_due_time_and_is_delivered_early() {
    let shop = Shop::open().await;
    let (event, due) = (RawEvent::new("order.placed", "later", "{}"), Duration::from_secs(4_102_488_000));
    let options = ScheduleOptions::new().at(std::time::UNIX_EPOCH + due);
    shop.outbox.transaction(async |tx| shop.outbox.schedule_raw(tx, event, options).await).await.unwrap();
    let client = shop.operator().await;
    for path in ["records?state=scheduled", "record?id=1"] {
        let page = client.get(path).await;
        page.shows(200, "2100-01-01");
        page.shows(200, "Deliver now");
        assert!(!page.body.contains("Delayed") && !page.body.contains("Retry "), "{}", page.body);
    }
    for path in ["bulk?verb=retry&state=scheduled", "repair?verb=retry&id=1"] {
        client.open(path).await.shows(200, " early?");
    }
}

#[tokio::test]
async fn lists_and_bulk_actions_select_by_type() {
    for (table, name) in [(Failures::Records, "record"), (Failures::DeadLetters, "dead_letter")] {
        let (shop, dead) = (Shop::with(Mode::default(), table).await, table == Failures::DeadLetters);
        let placed = shop.fail("order-1", "teapot", "out of stock").await;
        let paid = shop.fail("order-2", "cup", "out of stock").await;
        let retype = format!("UPDATE outbox_{name} SET record_type = 'order.paid' WHERE id = {paid}");
        sqlx::raw_sql(sqlx::AssertSqlSafe(retype)).execute(&shop.pool).await.unwrap();
        let client = shop.operator().await;
        let listed = async |query: &str| {
            let page = client.get(&format!("failures?dead={dead}&type={}", encode(query))).await;
            assert!(!page.body.contains("<marquee>"));
            page.values("href=\"record?id=").len()
        };
        assert_eq!([listed("order.paid").await, listed("order.*").await, listed("order").await], [1, 2, 0]);
        assert_eq!(listed(AWKWARD).await, 0);

        let discard = client.get(&format!("failures?dead={dead}&type=order.paid")).await.link("verb=discard");
        client.open(&discard).await.shows(200, "order.paid");
        client.submit(&discard, &format!("ids={placed},{paid}")).await;
        assert_eq!(shop.failed().await, [placed]);
    }
}

#[tokio::test]
async fn the_search_for_a_rare_type_continues_on_the_next_page() {
    let shop = Shop::open().await;
    let (client, pool) = (shop.operator().await, shop.pool.clone());
    shop.running.shutdown().await;
    let records = "WITH RECURSIVE n(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n WHERE id < 10002) \
                   INSERT INTO outbox_record (event_id, partition_no, record_key, handler, record_type, payload) \
                   SELECT randomblob(16), 0, 'k', 'shipping', iif(id IN (70, 10002), 'rare', 'usual'), x'31' FROM n";
    sqlx::raw_sql(records).execute(&pool).await.unwrap();
    let first = client.get("records?state=pending&type=rare").await;
    assert_eq!(first.values("href=\"record?id="), ["70"], "{}", first.body);
    assert_eq!(client.get(&first.link("after=")).await.values("href=\"record?id="), ["10002"]);
}
