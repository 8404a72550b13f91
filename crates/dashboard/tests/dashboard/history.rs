//! The browser's Back button, and pages that have been open for a while.

use serde_json::json;

use crate::{
    browser::operator_of,
    client::{encode, until},
    shop::Shop,
    webdriver::{Browser, ENTER},
};

const TICKED: &str = "[...document.querySelectorAll(':checked')].map((box) => Number(box.value))";
const BANNERS: &str = "document.querySelectorAll('[role=status]').length";

async fn tick(browser: &Browser, id: i64) {
    browser.click_at(&format!("//input[@type='checkbox' and @value='{id}']")).await;
}

async fn discard_ticked(browser: &Browser) {
    browser.click("button", "Discard selected").await;
    browser.click("button", "Discard 1 failed record").await;
    browser.sees("Discarded 1 record.").await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn back_ticks_no_other_record() {
    for has_cache in [true, false] {
        let browser = Browser::with_page_cache(has_cache).await;
        let shop = Shop::open().await;
        let first = shop.fail("order-1", "cup", "out of stock").await;
        shop.fail("order-2", "cup", "out of stock").await;
        browser.open(&format!("http://{}/ops/outbox/failures", shop.operator().await.address)).await;
        tick(&browser, first).await;
        discard_ticked(&browser).await;
        browser.back().await;
        browser.back().await;
        browser.sees("Discard selected").await;
        let ticked = browser.eval(TICKED).await;
        assert!(ticked == json!([]) || ticked == json!([first]), "{ticked}");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn back_does_not_pass_an_old_edit_as_a_new_one() {
    for has_cache in [true, false] {
        let browser = Browser::with_page_cache(has_cache).await;
        let shop = Shop::open().await;
        let (id, other_tab) = (shop.fail("order-1", "teapot", "out of stock").await, shop.operator().await);
        let (path, payload) =
            (format!("replace?id={id}"), |item| format!(r#"{{"key":"a","item":"{item}","error":"no"}}"#));
        browser.open(&format!("http://{}/ops/outbox/{path}", other_tab.address)).await;
        other_tab.confirm(&path, &format!("text={}", encode(&payload("kettle")))).await;
        until("the next failure", async || shop.failed().await == [id]).await;

        browser.fill("//textarea", &payload("spoon")).await;
        browser.click("button", "Replace payload").await;
        browser.sees("Not saved").await;
        browser.back().await;
        browser.click("button", "Replace payload").await;
        let answered = "document.querySelector('main [role=alert], [role=status]') !== null";
        until("the answer", async || browser.eval(answered).await == true).await;
        let stored = shop.outbox.admin().record(id).await.unwrap().unwrap().record.payload;
        assert_eq!(String::from_utf8(stored).unwrap(), payload("kettle"));
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn an_erasure_asks_again_if_an_event_has_arrived() {
    let shop = Shop::open().await;
    let (browser, base) = operator_of(&shop).await;
    browser.open(&format!("{base}/erase?key=order-1")).await;
    browser.sees("nothing to erase").await;
    let first = shop.fail("order-1", "cup", "out of stock").await;
    browser.click("button", "Erase key").await;
    browser.sees("Not erased").await;
    browser.sees("1 undelivered for shipping").await;

    // The counts are the same again.
    shop.outbox.admin().discard(first).await.unwrap();
    let second = shop.fail("order-1", "saucer", "out of stock").await;
    browser.eval("document.querySelector('[role=alert]:not([hidden])').remove()").await;
    browser.click("button", "Erase key").await;
    browser.sees("Not erased").await;
    assert_eq!(shop.failed().await, [second]);

    browser.click("button", "Erase key").await;
    browser.sees("Key erased.").await;
    assert!(shop.failed().await.is_empty());
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn a_result_is_shown_once() {
    for has_cache in [true, false] {
        let browser = Browser::with_page_cache(has_cache).await;
        let shop = Shop::open().await;
        browser.open(&format!("http://{}/ops/outbox/handlers", shop.operator().await.address)).await;
        browser.click("a", "Pause").await;
        browser.click("button", "Pause handler").await;
        browser.sees("Handler paused.").await;
        // It outlasts the refresh of its page.
        browser.eval("document.querySelector('h1').append('stale')").await;
        let is_refreshed = "!document.querySelector('h1').innerText.includes('stale')";
        until("the refresh", async || browser.eval(is_refreshed).await == true).await;
        assert_eq!(browser.eval(BANNERS).await, 1);

        browser.click("a", "Failures").await;
        browser.sees("No failures").await;
        browser.back().await;
        browser.sees("Resume").await;
        assert_eq!(browser.eval(BANNERS).await, 0);
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn a_discard_returns_to_its_page_and_filter() {
    let shop = Shop::open().await;
    let (browser, base) = operator_of(&shop).await;
    let mut ids = Vec::new();
    for key in ["order-1", "order-2", "order-3", "order-4"] {
        ids.push(shop.fail(key, "cup", "out of stock").await);
    }
    browser.open(&format!("{base}/failures?handler=shipping")).await;
    browser.click("a", "out of stock").await;
    browser.sees("Selected error").await;
    let group = browser.eval("location.href").await;
    let second_page = format!("{}&after={}", group.as_str().unwrap(), ids[0]);
    browser.open(&second_page).await;
    tick(&browser, ids[3]).await;
    discard_ticked(&browser).await;
    assert_eq!(browser.eval("location.href").await, second_page);

    for key in ["order-2", "order-3"] {
        browser.click("a", key).await;
        browser.click("a", "Discard").await;
        browser.click("button", "Discard record").await;
        browser.sees("Discarded 1 record.").await;
        assert_eq!(browser.eval("location.href").await, second_page);
    }
    browser.sees("No more records").await;
    assert_eq!(shop.failed().await, [ids[0]]);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn a_pasted_filter_finds_its_record_whose_payload_is_edited_in_lines() {
    let shop = Shop::open().await;
    let (browser, base) = operator_of(&shop).await;
    shop.fail("order-1", "cup", "out of stock").await;
    shop.fail("order-2", "cup", "out of stock").await;
    browser.open(&format!("{base}/failures")).await;
    browser.fill("//input[@name='handler']", " shipping").await;
    browser.fill("//input[@aria-label='Exact key']", &format!("order-2 {ENTER}")).await;
    browser.sees("1 matching record").await;
    browser.click("a", "order-2").await;
    browser.click("a", "Replace payload").await;
    browser.sees("The old one is not kept").await;
    assert_eq!(browser.eval("document.querySelector('textarea').value.split('\\n').length").await, 5);
}
