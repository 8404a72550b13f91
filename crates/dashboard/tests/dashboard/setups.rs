//! Sign-in, read-only access, a base path and shards, in Chromium.

use std::net::SocketAddr;

use keylane_dashboard::{Dashboard, Permissions};
use serde_json::json;
use tokio::net::TcpListener;

use crate::{client::Client, pages::TABS, shop::Shop, webdriver::Browser};

const HEADING: &str = "document.querySelector('h1')?.innerText ?? null";

async fn serve(dashboard: Dashboard) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(dashboard.serve(listener, std::future::pending()));
    address
}

async fn discard_the_failure(browser: &Browser) {
    browser.click("a", "Failures").await;
    browser.click("a", "Discard").await;
    browser.click("button", "Discard 1 failed record").await;
    browser.sees("Discarded 1 record.").await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn only_a_user_who_has_signed_in_sees_and_acts() {
    let (shop, browser) = (Shop::open().await, Browser::start().await);
    let dashboard = shop.dashboard().basic_auth("ada", "correct-horse", Permissions::default().actions(true));
    let address = serve(dashboard).await;
    for credentials in ["", "ada:wrong@"] {
        browser.open(&format!("http://{credentials}{address}/overview")).await;
        assert_eq!(browser.eval("document.querySelector('#tabs')").await, json!(null), "{credentials}");
    }
    browser.open(&format!("http://ada:correct-horse@{address}/")).await;
    browser.sees("Signed in as ada").await;
    browser.console().await;
    // The refresh is signed in too.
    shop.fail("order-1", "cup", "out of stock").await;
    browser.sees("View failures").await;
    discard_the_failure(&browser).await;
    assert!(shop.failed().await.is_empty());
    assert_eq!(browser.console().await, json!([]));
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn a_reader_is_offered_no_action_and_no_payload() {
    let (shop, browser) = (Shop::open().await, Browser::start().await);
    let id = shop.fail("order-1", "teapot", "out of stock").await;
    let base = format!("http://{}/ops/outbox", Client::of(shop.dashboard()).await.address);
    let actions = "[...document.querySelectorAll('a, form')].map((it) => it.href ?? it.action)\
                   .filter((to) => /\\/(repair|replace|bulk|erase|pause|drain)\\b/.test(to))";
    for path in TABS.into_iter().chain(["key?key=order-1", &format!("record?id={id}")]) {
        browser.open(&format!("{base}/{path}")).await;
        browser.sees("Read-only").await;
        assert_eq!(browser.eval(actions).await, json!([]), "{path}");
        assert_eq!(browser.eval("document.body.innerHTML.includes('teapot')").await, false, "{path}");
    }
    browser.open(&format!("{base}/repair?verb=discard&id={id}")).await;
    assert_eq!(browser.eval(HEADING).await, "Not permitted");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn an_action_under_a_base_path_changes_only_the_chosen_shard() {
    let (eu, us, browser) = (Shop::open().await, Shop::open().await, Browser::start().await);
    let kept = eu.fail("order-1", "cup", "out of stock").await;
    us.fail("order-1", "cup", "out of stock").await;
    let dashboard = eu.dashboard().shard("eu", eu.outbox.admin()).shard("us east", us.outbox.admin());
    let dashboard =
        dashboard.base_path("/ops/outbox").local_permissions(Permissions::default().actions(true));
    browser.open(&format!("http://{}/ops/outbox", serve(dashboard).await)).await;
    browser.click("summary", "Shard eu").await;
    browser.click("a", "us east").await;
    browser.sees("Shard us east").await;
    discard_the_failure(&browser).await;
    assert_eq!(browser.eval("location.pathname").await, "/ops/outbox/shard-us%20east/failures");
    assert_eq!((eu.failed().await, us.failed().await), (vec![kept], Vec::new()));
    // A missing script or style sheet would be reported here.
    assert_eq!(browser.console().await, json!([]));
}
