//! Corrections and discards while a colleague, or a worker, changes the same event.

use keylane::{Mode, admin::Failures, sqlx};

use crate::{
    client::{encode, until},
    shop::Shop,
};

pub(crate) async fn execute(shop: &Shop, sql: &str) {
    sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&shop.pool).await.unwrap();
}

/// Gives the event of record 1 a failed copy for this handler.
pub(crate) async fn copy_for(shop: &Shop, handler: &str) {
    let copy = format!(
        "INSERT INTO outbox_record (event_id, partition_no, record_key, handler, record_type, payload, status, last_error) \
         SELECT event_id, partition_no, record_key, '{handler}', record_type, payload, 2, 'no' FROM outbox_record WHERE id = 1"
    );
    execute(shop, &copy).await;
}

pub(crate) async fn payload_of(shop: &Shop, id: i64) -> String {
    String::from_utf8(shop.outbox.admin().record(id).await.unwrap().unwrap().record.payload).unwrap()
}

pub(crate) fn order(item: &str, error: &str) -> String {
    format!(r#"{{"key":"a","item":"{item}","error":"{error}"}}"#)
}

fn typed(item: &str) -> String {
    format!("text={}", encode(&order(item, "no")))
}

#[tokio::test]
async fn the_editor_asks_about_the_other_copies() {
    let shop = Shop::open().await;
    let (id, client) = (shop.fail("a", "cup", "no").await, shop.operator().await);
    copy_for(&shop, "mail").await;
    let (action, hidden) = client.form(&format!("replace?id={id}")).await;
    let unanswered = client.post(&action, &format!("{hidden}&{}", typed("mug"))).await;
    unanswered.shows(422, "Choose whether");
    unanswered.shows(422, "mug");
    assert!(payload_of(&shop, id).await.contains("cup"));
}

#[tokio::test]
async fn the_edit_of_another_copy_is_not_overwritten_unseen() {
    let shop = Shop::open().await;
    let (first, client) = (shop.fail("a", "cup", "no").await, shop.operator().await);
    copy_for(&shop, "mail").await;
    let (action, hidden) = client.form("replace?id=2").await;
    client.confirm("replace?id=1", &format!("{}&all_copies=false", typed("kettle"))).await;
    until("the next failure", async || shop.failed().await.contains(&first)).await;

    let with_copies = format!("{}&all_copies=true", typed("spoon"));
    let conflict = client.post(&action, &format!("{hidden}&{with_copies}")).await;
    for text in ["Not saved", "kettle", "spoon"] {
        conflict.shows(409, text);
    }
    assert!(payload_of(&shop, first).await.contains("kettle"));
    client.get("replace?id=2").await.shows(200, "kettle");
    client.confirm("replace?id=2", &with_copies).await.shows(200, "Payload replaced in 2 records.");
}

#[tokio::test]
async fn a_record_that_was_corrected_meanwhile_is_not_discarded() {
    for (path, corrected) in [
        ("repair?verb=discard&id=1", order("cup", "unknown address")),
        ("repair?verb=discard&id=1", order("mug", "out of stock")),
        ("bulk?verb=discard", order("cup", "unknown address")),
    ] {
        let shop = Shop::open().await;
        let (id, client) = (shop.fail("a", "cup", "out of stock").await, shop.operator().await);
        let (action, form) = client.form(path).await;
        assert!(shop.outbox.admin().replace_payload(id, corrected.into()).await.unwrap());
        until("the next failure", async || shop.failed().await == [id]).await;
        client.submit(&action, &form).await.shows(200, "Nothing changed.");
        client.confirm(path, "").await.shows(200, "Discarded 1 record.");
    }
}

#[tokio::test]
async fn a_draft_survives_a_record_that_can_no_longer_be_changed() {
    let shop = Shop::open().await;
    let (id, client) = (shop.fail("a", "cup", "no").await, shop.operator().await);
    let (action, hidden) = client.form(&format!("replace?id={id}")).await;
    let form = format!("{hidden}&{}", typed("mug"));
    shop.outbox.admin().pause_handler("shipping").await.unwrap();
    until("the pause", async || {
        shop.outbox.admin().retry(id).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        shop.failed().await.is_empty()
    })
    .await;
    client.get(&format!("replace?id={id}")).await.shows(409, "is pending");
    client.post(&action, &form).await.shows(409, "mug");

    shop.fix();
    shop.outbox.admin().resume_handler("shipping").await.unwrap();
    until("the delivery", async || shop.outbox.admin().record(id).await.unwrap().is_none()).await;
    let gone = client.post(&action, &form).await;
    gone.shows(404, "mug");
    gone.shows(404, "delivered");
}

#[tokio::test]
async fn a_dead_letter_is_not_offered_and_a_delivered_copy_is_called_so() {
    let shop = Shop::with(Mode::default(), Failures::DeadLetters).await;
    let client = shop.operator().await;
    shop.fail("a", "cup", "no").await;
    until("the completion", async || shop.outbox.admin().record(1).await.unwrap().is_none()).await;
    let copies = "INSERT INTO outbox_record (event_id, partition_no, record_key, handler, record_type, payload, status, completed_at) \
                  SELECT event_id, partition_no, record_key, column1, record_type, payload, column2, column3 \
                  FROM outbox_dead_letter, (VALUES ('mail', 2, NULL), ('billing', 1, 4102444800000000)); \
                  INSERT INTO outbox_handler (record_type, handler) VALUES ('order.placed', 'billing')";
    execute(&shop, copies).await;
    let editor = client.get("replace?id=2").await;
    editor.shows(200, "Dead letter");
    assert!(!editor.body.contains("all_copies"), "{}", editor.body);
    let saved = client.confirm("replace?id=2", &format!("{}&all_copies=true", typed("mug"))).await;
    saved.shows(200, "Already completed: billing.");
}

#[tokio::test]
async fn an_archived_record_is_found_by_its_id() {
    let shop = Shop::open().await;
    let archived = "INSERT INTO outbox_archive (id, created_at, event_id, attempts, partition_no, record_key, handler, \
                    record_type, content_type, payload) VALUES (4711, 0, randomblob(16), 0, 0, 'order-7', 'shipping', 't', 't', x'31')";
    execute(&shop, archived).await;
    let client = shop.operator().await;
    for typed in ["4711", "%234711"] {
        let page = client.open(&format!("search?key={typed}")).await;
        page.shows(200, "It was delivered.");
        page.shows(200, "key?key=order-7");
    }
}

#[tokio::test]
async fn a_delivered_key_is_no_typo_and_an_empty_one_is_no_key() {
    let shop = Shop::open().await;
    let client = shop.operator().await;
    shop.order("order-1", "cup", None).await;
    until("the completion", async || shop.outbox.admin().record(1).await.unwrap().is_none()).await;
    client.open("search?key=order-1").await.shows(200, "may all have been delivered");
    for path in ["search?key=+++", "key?key=", "erase?key="] {
        let page = client.open(path).await;
        page.shows(400, "Enter a key");
        assert!(!page.body.contains("Erase key"));
    }
}
