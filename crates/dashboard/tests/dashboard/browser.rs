//! An operator's session in Chromium.

use serde_json::json;

use crate::{
    client::until,
    pages::TABS,
    shop::{AWKWARD, Shop},
    webdriver::{Browser, ENTER},
};

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn an_operator_finds_a_blocked_key_repairs_it_and_sees_it_drain() {
    let browser = Browser::start().await;
    let shop = Shop::open().await;
    let base = format!("http://{}/ops/outbox", shop.operator().await.address);
    browser.resize(1280).await;
    browser.open(&base).await;
    browser.sees("No alarms").await;
    assert_eq!(browser.eval("document.querySelectorAll('.map .cell').length").await, 256);

    // The alarm arrives without a reload, and without taking the focus.
    browser.eval("document.querySelector('nav [href=keys]').focus()").await;
    shop.fail("order-7", "taepot", "no such item").await;
    shop.order("order-7", "cup", None).await;
    shop.order("order-7", "saucer", None).await;
    browser.sees("View failures").await;
    assert_eq!(browser.eval("document.activeElement.getAttribute('href')").await, "keys");

    browser.click("a", "Blocked keys").await;
    browser.click("a", "order-7").await;
    browser.sees("no such item").await;
    browser.sees("2 records held behind it").await;
    browser.click("a", "Replace payload").await;
    browser.fill("//textarea", r#"{"key":"order-7","item":"teapot"}"#).await;
    browser.click("button", "Replace payload").await;
    browser.sees("Nothing is waiting").await;
    shop.ships(&["teapot", "cup", "saucer"]).await;
    browser.click("a", "Blocked keys").await;
    browser.sees("No blocked keys").await;

    let long = AWKWARD.to_owned() + &"w".repeat(150);
    let id = shop.fail(&long, &long, &long).await;
    shop.stall(&long).await;
    browser.click("a", "Overview").await;
    browser.sees("records have been failing since").await;
    browser.resize(360).await;
    browser.fill("//input[@type='search']", &format!("{id}{ENTER}")).await;
    browser.sees("<marquee>").await;
    for path in TABS.into_iter().chain(["bulk?verb=retry", &format!("record?id={id}")]) {
        browser.open(&format!("{base}/{path}")).await;
        assert_eq!(
            browser.eval("document.documentElement.scrollWidth <= 360").await,
            true,
            "{path} overflows"
        );
    }

    assert_eq!(browser.console().await, json!([]));
    browser.eval("console.error('probe')").await;
    assert!(browser.console().await.to_string().contains("probe"), "the console is being recorded");
}

pub(crate) async fn operator_of(shop: &Shop) -> (Browser, String) {
    (Browser::start().await, format!("http://{}/ops/outbox", shop.operator().await.address))
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn a_double_click_discards_once_and_back_offers_no_other_records() {
    let shop = Shop::open().await;
    let (browser, base) = operator_of(&shop).await;
    shop.fail("order-1", "cup", "out of stock").await;
    shop.order("order-1", "saucer", Some("out of stock")).await;
    browser.open(&format!("{base}/failures")).await;
    browser.click("a", "Discard").await;
    browser.double_click("button", "Discard 1 failed record").await;
    browser.sees("Discarded").await;
    let notice = browser.eval("document.querySelector('[role=status]').innerText.trim()").await;
    assert_eq!(notice, "Discarded 1 record.");
    until("the next failure", async || shop.failed().await.len() == 1).await;
    browser.back().await;
    // The browser may restore the page from its memory instead of loading it.
    let address = browser.eval("location.href").await;
    if browser.eval("document.querySelector('h1').innerText").await != "Out of date" {
        browser
            .eval("HTMLFormElement.prototype.submit.call(document.querySelector('form[method=post]'))")
            .await;
        until("the answer", async || browser.eval("location.href").await != address).await;
    }
    assert_eq!(shop.failed().await.len(), 1);
    browser.open(address.as_str().unwrap()).await;
    assert_eq!(browser.eval("document.querySelector('h1').innerText").await, "Out of date");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn the_focus_follows_its_link_through_a_refresh() {
    let shop = Shop::open().await;
    let (browser, base) = operator_of(&shop).await;
    let mut ids = Vec::new();
    for key in ["order-1", "order-2", "order-3"] {
        ids.push(shop.fail(key, "cup", "out of stock").await);
    }
    browser.open(&format!("{base}/keys")).await;
    browser.eval("document.querySelector('.actions [href$=order-2]').focus()").await;
    let focused = "[document.activeElement.getAttribute('href'), document.activeElement.className]";
    for (id, rows, expected) in
        [(ids[0], 2, json!(["key?key=order-2", "button"])), (ids[1], 1, json!([null, ""]))]
    {
        shop.outbox.admin().discard(id).await.unwrap();
        until("the refresh", async || {
            browser.eval("document.querySelectorAll('tbody tr').length").await == rows
        })
        .await;
        assert_eq!(browser.eval(focused).await, expected);
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn filters_are_readable_on_a_phone() {
    let shop = Shop::open().await;
    let (browser, base) = operator_of(&shop).await;
    browser.resize(360).await;
    for path in ["failures?key=a", "records", "keys"] {
        browser.open(&format!("{base}/{path}")).await;
        let fields = "[...document.querySelectorAll('.filter input:not([type=hidden])')]";
        let narrowest =
            browser.eval(&format!("Math.min(...{fields}.map((field) => field.offsetWidth))")).await;
        assert!(narrowest.as_u64() >= Some(200), "{path}: {narrowest} px");
    }
}
