//! An operator's session in Chromium.

use serde_json::json;

use crate::{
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
