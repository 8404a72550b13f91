//! Corrections of an event with several handlers, in Chromium.

use serde_json::json;

use crate::{
    browser::operator_of,
    client::{encode, until},
    editing::{copy_for, execute, order, payload_of},
    shop::Shop,
};

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn a_second_tab_shows_the_first_edit_before_it_replaces_it() {
    let shop = Shop::open().await;
    let (browser, base) = operator_of(&shop).await;
    let first = shop.fail("a", "cup", "no").await;
    copy_for(&shop, "mail").await;
    browser.open(&format!("{base}/replace?id=2")).await;
    let edit = format!("text={}&all_copies=false", encode(&order("kettle", "no")));
    shop.operator().await.confirm("replace?id=1", &edit).await;
    until("the next failure", async || shop.failed().await.contains(&first)).await;

    browser.fill("//textarea", &order("spoon", "no")).await;
    assert_eq!(browser.eval("document.querySelector('form[method=post]').checkValidity()").await, false);
    browser.click_at("//input[@name='all_copies' and @value='true']").await;
    browser.click("button", "Replace payload").await;
    browser.sees("Not saved").await;
    browser.sees("kettle").await;
    browser.click("button", "Replace payload").await;
    browser.sees("Payload replaced in 2 records.").await;
    assert!(payload_of(&shop, first).await.contains("spoon"));
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn the_banner_of_a_correction_is_gone_after_a_reload() {
    let shop = Shop::open().await;
    let (browser, base) = operator_of(&shop).await;
    shop.fail("a", "cup", "no").await;
    copy_for(&shop, "mail").await;
    browser.open(&format!("{base}/replace?id=1")).await;
    browser.click_at("//input[@name='all_copies' and @value='true']").await;
    browser.click("button", "Replace payload").await;
    browser.sees("Payload replaced in 2 records.").await;
    until("the script", async || browser.eval("document.readyState").await == "complete").await;
    assert_eq!(browser.eval("location.search").await, "?key=a");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs Chromium")]
async fn handler_names_are_whole_on_a_phone() {
    const NAME: &str = "shipment_notification_mails";
    let shop = Shop::open().await;
    let (browser, base) = operator_of(&shop).await;
    shop.fail("a", "cup", "no").await;
    copy_for(&shop, NAME).await;
    execute(&shop, &format!("INSERT INTO outbox_handler (record_type, handler) VALUES ('t', '{NAME}')"))
        .await;
    browser.resize(360).await;
    let lines = format!(
        "(() => {{
            const [walker, lines] = [document.createTreeWalker(document.querySelector('main'), NodeFilter.SHOW_TEXT), []];
            for (let text; (text = walker.nextNode()); ) {{
                const [at, range] = [text.data.indexOf('{NAME}'), new Range()];
                if (at < 0) continue;
                range.setStart(text, at);
                range.setEnd(text, at + '{NAME}'.length);
                lines.push(range.getClientRects().length);
            }}
            return [Math.max(...lines), document.documentElement.scrollWidth <= 360];
        }})()"
    );
    let mut broken = Vec::new();
    for path in [
        "handlers",
        "failures",
        "records?state=failed",
        "key?key=a",
        "record?id=2",
        "replace?id=1",
        "repair?verb=retry&id=2",
        "bulk?verb=retry",
        "erase?key=a",
    ] {
        browser.open(&format!("{base}/{path}")).await;
        broken.extend((browser.eval(&lines).await != json!([1, true])).then_some(path));
    }
    assert_eq!(broken, [""; 0]);
}
