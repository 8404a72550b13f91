//! The history on a key's page, and the correction of an event for all its handlers.

use keylane::sqlx;

use crate::{
    client::{Client, encode},
    shop::{AWKWARD, Shop},
};

#[tokio::test]
async fn a_key_has_a_timeline_in_pages_and_without_payloads() {
    let shop = Shop::open().await;
    shop.fail(AWKWARD, "secret", AWKWARD).await;
    for _ in 0..20 {
        shop.order(AWKWARD, "secret", None).await;
    }
    let client = Client::of(shop.dashboard()).await;
    let newest = client.get(&format!("key?key={}", encode(AWKWARD))).await;
    assert_eq!(newest.body.matches("Event <code>").count(), 20);
    let oldest = client.get(newest.link("before=").trim_end_matches("#history")).await;
    oldest.shows(200, "1 failed attempt");
    assert_eq!(oldest.body.matches("Event <code>").count(), 1);
    for page in [newest, oldest, client.get("key?key=none").await] {
        page.shows(200, "deleted at once");
        assert!(!["secret", "<marquee>", "\u{1b}"].iter().any(|text| page.body.contains(text)), "{page:?}");
    }
}

#[tokio::test]
async fn the_editor_names_the_other_copies_and_corrects_them_on_request() {
    let shop = Shop::open().await;
    let ids = [shop.fail("a", "cup", "no").await, shop.fail("b", "cup", "no").await];
    let client = shop.operator().await;
    assert!(!client.get(&format!("replace?id={}", ids[0])).await.body.contains("all_copies"));
    let copy = "INSERT INTO outbox_record (event_id, partition_no, record_key, handler, record_type, payload, status, next_attempt_at) \
                SELECT event_id, partition_no, record_key, 'mail', record_type, payload, 4, 4102444800000000 FROM outbox_record";
    sqlx::query(copy).execute(&shop.pool).await.unwrap();
    let text = format!("text={}", encode(r#"{"key":"a","item":"mug"}"#));
    let [plain, all] = ids.map(|id| format!("replace?id={id}"));
    client.get(&plain).await.shows(200, "<dt>mail</dt>");
    client.confirm(&plain, &format!("{text}&all_copies=false")).await.shows(200, "Payload replaced.");
    let page = client.confirm(&all, &format!("{text}&all_copies=true")).await;
    page.shows(200, "Payload replaced in 2 records.");
    page.shows(200, "Replaced: shipping, mail.");
    shop.ships(&["mug", "mug"]).await;
    let corrected =
        "SELECT record_key FROM outbox_record WHERE handler = 'mail' AND CAST(payload AS TEXT) LIKE '%mug%'";
    assert_eq!(sqlx::query_scalar::<_, String>(corrected).fetch_all(&shop.pool).await.unwrap(), ["b"]);

    let forged =
        client.get("key?key=a&done=replace_copies&changed=1&of=2&unchanged=mail+call-this-number").await;
    forged.shows(200, "Not changed: mail.");
}
