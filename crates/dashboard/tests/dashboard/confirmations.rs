//! A confirmation applies once, to what it showed, and its result says what changed.

use keylane::{Mode, admin::Failures};

use crate::{
    client::{Reply, encode, until},
    shop::Shop,
};

fn cancel(page: &Reply) -> String {
    let (before, _) = page.body.split_once("\">Cancel</a>").unwrap();
    before.rsplit('"').next().unwrap().replace("&amp;", "&")
}

#[tokio::test]
async fn an_action_that_changes_nothing_says_so() {
    let shop = Shop::open().await;
    let id = shop.fail("order-1", "cup", "out of stock").await;
    let client = shop.operator().await;
    let result = client.confirm("erase?key=order-1%20", "").await;
    result.shows(200, "Nothing was erased");
    assert_eq!(shop.failed().await, [id]);
    client.open("erase?key=order-1%20").await.shows(200, "key?key=order-1\"");
    client.confirm("erase?key=order-1", "").await.shows(200, "Deleted 1 row");

    client.confirm("pause?handler=shipping", "").await.shows(200, "Handler paused.");
    client.confirm("pause?handler=shipping", "").await.shows(200, "Nothing changed.");
}

#[tokio::test]
async fn a_used_confirmation_does_not_stand_for_other_records() {
    let shop = Shop::open().await;
    shop.fail("order-1", "cup", "out of stock").await;
    // Its id is within the range of the discarded ones, but it fails only once it is released.
    shop.order("order-1", "saucer", Some("out of stock")).await;
    shop.fail("order-2", "cup", "out of stock").await;
    let client = shop.operator().await;
    let (address, _) = client.visit(&client.get("failures").await.link("verb=discard")).await;
    client.open(&address).await.shows(200, "Discard 2 failed records");
    client.confirm(&address, "").await.shows(200, "Discarded 2 records.");
    until("the next failure", async || shop.failed().await.len() == 1).await;
    let again = client.open(&address).await;
    again.shows(410, "no longer applies");
    assert!(!again.body.contains("method=\"post\""));
}

#[tokio::test]
async fn a_record_whose_state_has_changed_is_not_discarded() {
    let shop = Shop::open().await;
    let first = shop.fail("order-1", "cup", "out of stock").await;
    shop.order("order-1", "saucer", Some("broken")).await;
    let (client, path) = (shop.operator().await, format!("repair?verb=discard&id={}", first + 1));
    until("the hold", async || client.get(&path).await.body.contains("<dd>Held")).await;
    let (action, form) = client.form(&path).await;
    shop.outbox.admin().discard(first).await.unwrap();
    until("its failure", async || shop.failed().await == [first + 1]).await;
    client.submit(&action, &form).await.shows(200, "Nothing changed.");
    assert_eq!(shop.failed().await, [first + 1]);
}

#[tokio::test]
async fn a_form_that_is_submitted_twice_reports_its_result_twice() {
    let shop = Shop::open().await;
    let client = shop.operator().await;
    for path in ["repair?verb=discard&id=", "bulk?verb=discard&id="] {
        let id = shop.fail("order-1", "cup", "out of stock").await;
        let (action, form) = client.form(&format!("{path}{id}")).await;
        let (first, second) = tokio::join!(client.submit(&action, &form), client.submit(&action, &form));
        for result in [first, second] {
            result.shows(200, "Discarded 1 record.");
        }
    }
    // Another confirmation of the same action is no repetition.
    for _ in 0..2 {
        client.confirm("pause?handler=shipping", "").await.shows(200, "Handler paused.");
        shop.outbox.admin().resume_handler("shipping").await.unwrap();
    }
}

#[tokio::test]
async fn a_form_that_the_back_button_has_restored_acts_again() {
    let shop = Shop::open().await;
    let client = shop.operator().await;
    let (action, form) = client.form("pause?handler=shipping").await;
    for _ in 0..2 {
        client.submit(&action, &form).await.shows(200, "Handler paused.");
        assert!(shop.outbox.admin().resume_handler("shipping").await.unwrap());
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    }
}

#[tokio::test]
async fn a_payload_that_was_changed_meanwhile_is_not_overwritten() {
    let shop = Shop::open().await;
    let id = shop.fail("order-1", "teapot", "out of stock").await;
    let (client, path) = (shop.operator().await, format!("replace?id={id}"));
    let typed = |item| format!("text={}", encode(&format!(r#"{{"key":"a","item":"{item}","error":"no"}}"#)));
    let (action, hidden) = client.form(&path).await;
    client.confirm(&path, &typed("kettle")).await.shows(200, "Payload replaced.");
    until("the next failure", async || shop.failed().await == [id]).await;

    let conflict = client.post(&action, &format!("{hidden}&{}", typed("spoon"))).await;
    for text in ["Not saved", "kettle", "spoon"] {
        conflict.shows(409, text);
    }
    client.get(&path).await.shows(200, "kettle");
    let version = &conflict.values("name=\"version\" value=\"")[0];
    let knowingly = format!("base64=false&version={version}&{}", typed("spoon"));
    client.submit(&path, &knowingly).await.shows(200, "Payload replaced.");
}

#[tokio::test]
async fn a_search_without_a_match_says_what_it_looked_for() {
    let shop = Shop::open().await;
    shop.fail("order-1", "cup", "out of stock").await;
    let client = shop.operator().await;
    for (typed, is_offered) in [("order-1%20", true), ("%09order-1", true), ("Order-1", false)] {
        let page = client.open(&format!("key?key={typed}")).await;
        page.shows(200, "No record has exactly this key");
        assert_eq!(page.body.contains("href=\"key?key=order-1\""), is_offered, "{typed}");
    }
    client.open("search?key=%2399999999").await.shows(404, "Not found");
}

#[tokio::test]
async fn spaces_around_a_filter_count_only_if_a_key_has_them() {
    let shop = Shop::open().await;
    let plain = shop.fail("order-1", "cup", "out of stock").await;
    let spaced = shop.fail("order-1 ", "cup", "out of stock").await;
    let client = shop.operator().await;
    for list in ["failures?", "records?state=failed&"] {
        for (filter, found) in [
            ("key=+order-1", plain),
            ("key=order-1&handler=shipping+&type=%09order.*", plain),
            ("key=order-1+", spaced),
        ] {
            let page = client.open(&format!("{list}{filter}")).await;
            assert_eq!(page.values("href=\"record?id="), [found.to_string()], "{list}{filter}");
        }
    }
    client.open("keys?key=+order-1").await.shows(200, "key?key=order-1\"");
    assert_eq!(client.visit("search?key=+order-1").await.0, "key?key=order%2D1");
    client.open("bulk?verb=discard&key=+order-1").await.shows(404, "No record matches");

    // Once its last record is gone, the list does not turn into that of the other key.
    let result = client.confirm("bulk?verb=discard&key=order-1+", "").await;
    result.shows(200, "No matches");
    assert_eq!(shop.failed().await, [plain]);
}

#[tokio::test]
async fn an_action_returns_only_to_a_list_of_the_dashboard() {
    let shop = Shop::open().await;
    let client = shop.operator().await;
    for (back, next) in
        [("records?state=failed", "records?state=failed&"), ("../x?", "key?"), ("failures?\n", "key?")]
    {
        let id = shop.fail("order-1", "cup", "out of stock").await;
        let reply = client.post(&format!("repair?verb=discard&id={id}&back={}", encode(back)), "").await;
        assert!(reply.headers["location"].to_str().unwrap().starts_with(next), "{reply:?}");
    }
}

#[tokio::test]
async fn the_page_of_a_key_has_its_dead_letters() {
    let shop = Shop::with(Mode::default(), Failures::DeadLetters).await;
    let client = shop.operator().await;
    for key in ["order-1", "0198f5f0-1c7e-7000-8000-000000000001"] {
        let id = shop.fail(key, "cup", "out of stock").await;
        let page = client.open(&format!("search?key={key}")).await;
        assert_eq!(
            page.values("href=\"record?id="),
            vec![format!("{id}&dead=true"); 2],
            "listed, and in the history"
        );
        assert!(!page.body.contains("No record has"));
    }
}

#[tokio::test]
async fn filtering_and_cancelling_keep_the_place() {
    let shop = Shop::open().await;
    let id = shop.fail("order-1", "cup", "out of stock").await;
    let client = shop.operator().await;
    let group = client.get("failures").await.link("failures?dead=false");
    let (_, chosen) = group.split_once("group=").unwrap();
    assert_eq!(client.get(&group).await.values("name=\"group\" value=\""), [chosen; 2]);
    client.get("keys?partition=7").await.shows(200, "name=\"partition\" value=\"7\"");

    let list = format!("{group}&after=0");
    let from_list =
        client.with("referer", &format!("http://localhost/ops/outbox/{list}&done=retry&changed=1&of=1"));
    for path in
        ["bulk?verb=discard".to_owned(), format!("repair?verb=retry&id={id}"), format!("replace?id={id}")]
    {
        assert_eq!(cancel(&from_list.open(&path).await), list, "{path}");
    }
    let from_elsewhere = client.with("referer", "http://localhost/javascript:alert(1)");
    assert_eq!(cancel(&from_elsewhere.open(&format!("bulk?verb=retry&group={chosen}")).await), group);
}

#[tokio::test]
async fn an_empty_selection_returns_to_its_list() {
    let shop = Shop::open().await;
    shop.fail("order-1", "cup", "out of stock").await;
    let list = shop.operator().await.open("bulk?verb=discard&state=failed&ticked=true").await;
    list.shows(200, "Select at least one record");
    list.shows(200, "Discard selected");
}

#[tokio::test]
async fn a_bad_query_or_form_gets_a_page() {
    let shop = Shop::open().await;
    let client = shop.operator().await;
    for path in ["record?id=abc", "record", "failures?dead=maybe", "keys?partition=256", "bulk?verb=burn"] {
        let page = client.get(path).await;
        page.shows(400, "Back to the overview");
        assert!(!page.body.contains("deserialize"), "{path}");
    }
    client.post("bulk?verb=discard", "").await.shows(422, "Back to the overview");
}
