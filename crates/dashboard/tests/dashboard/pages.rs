//! What the pages show.

use std::{collections::BTreeMap, time::Duration};

use keylane::{Config, Mode, Outbox, RawEvent, ScheduleOptions, admin::Failures, sqlx};
use keylane_dashboard::Dashboard;
use tokio::net::TcpListener;

use crate::{
    client::{Client, Reply, until},
    shop::{AWKWARD, Shop},
};

pub(crate) const TABS: [&str; 8] =
    ["overview", "partitions", "instances", "handlers", "records", "keys", "failures", "failures?dead=true"];

/// Follows every link. Each must be relative and lead to a page.
pub(crate) async fn crawl(client: &Client) -> BTreeMap<String, Reply> {
    let (mut pages, mut queue) = (BTreeMap::new(), vec!["overview".to_owned()]);
    while let Some(path) = queue.pop() {
        if path.starts_with('#') || pages.contains_key(&path) {
            continue;
        }
        assert!(!path.split('?').next().unwrap().contains('/'), "{path} is not relative");
        let page = client.open(&path).await;
        assert_eq!(page.status, 200, "{path}: {}", page.body);
        queue.extend([page.values("href=\""), page.values("src=\"")].concat());
        pages.insert(path, page);
    }
    pages
}

#[tokio::test]
async fn a_stalled_handler_shows_with_its_start_and_error() {
    let shop = Shop::open().await;
    shop.stall(AWKWARD).await;
    let pages = crawl(&shop.operator().await).await;
    for text in [
        "1 alarm",
        "Handler shipping: records have been failing since 20",
        "lasted 16 min",
        "&lt;marquee&gt;",
    ] {
        pages["overview"].shows(200, text);
    }
    pages["handlers"].shows(200, "Retrying, 16 min");
    pages["keys?handler=shipping"].shows(200, "&lt;marquee&gt;");
}

#[tokio::test]
async fn periodic_events_are_listed_if_there_are_any() {
    let shop = Shop::open().await;
    let client = shop.operator().await;
    assert!(!client.open("handlers").await.body.contains("Periodic events"));
    let row = "INSERT INTO outbox_periodic VALUES ('<b>run', 0, 1800000000000000, 4000000000000000)";
    sqlx::query(row).execute(&shop.pool).await.unwrap();
    let page = client.open("handlers").await;
    for text in ["&lt;b&gt;run", "Inactive", "2027-01-15", "2096-10-02"] {
        page.shows(200, text);
    }
}

#[tokio::test]
async fn a_type_without_a_worker_shows_a_complete_command() {
    let shop = Shop::open().await;
    let admin = shop.outbox.admin();
    admin.publish_handler("shipping", &["order.paid".to_owned()]).await.unwrap();
    let event = || RawEvent::new("order.paid", "a", "1");
    shop.outbox
        .transaction(async |tx| shop.outbox.schedule_raw(tx, event(), ScheduleOptions::new()).await)
        .await
        .unwrap();
    until("the alarm", async || {
        sqlx::query("UPDATE outbox_lane SET since = 0").execute(&shop.pool).await.unwrap();
        !admin.overview().await.unwrap().stalls.is_empty()
    })
    .await;
    let page = Client::of(shop.dashboard().cli_options("--config shop.toml")).await.get("overview").await;
    page.shows(200, "renamed or will return");
    page.shows(
        200,
        "retire shipping --type order.paid --discard --dry-run --config shop.toml --expect-outbox",
    );
}

#[tokio::test]
async fn stored_text_stays_text_on_every_page() {
    for (mode, table) in [
        (Mode::default(), Failures::Records),
        (Mode::default(), Failures::DeadLetters),
        (Mode::Claimed, Failures::Records),
    ] {
        let shop = Shop::with(mode, table).await;
        let id = shop.fail(AWKWARD, AWKWARD, AWKWARD).await;
        let pages = crawl(&shop.operator().await).await;
        for (path, page) in &pages {
            assert!(!page.body.contains("<marquee") && !page.body.contains(['\u{1b}', '\u{202e}']), "{path}");
        }
        for start in ["record?", "key?", "repair?"] {
            let (_, page) = pages.iter().find(|(path, _)| path.starts_with(start)).expect(start);
            page.shows(200, r"&lt;marquee&gt;\u{1b}[31m\u{202e}&amp;id=1#+%");
        }
        pages.iter().find(|(path, _)| path.starts_with("bulk?")).unwrap().1.shows(200, "&lt;marquee&gt;");
        assert_eq!(pages["overview"].body.contains("Partition map"), mode != Mode::Claimed);
        assert_eq!(shop.failed().await, [id], "following links changes nothing");
    }
}

#[tokio::test]
async fn the_prefix_leads_to_the_overview() {
    let shop = Shop::open().await;
    let client = shop.operator().await;
    assert_eq!(client.get("/ops/outbox").await.headers["location"], "./outbox/overview");
    assert_eq!(client.get("/ops/outbox/").await.headers["location"], "overview");
}

#[tokio::test]
async fn search_finds_keys_and_record_ids() {
    let shop = Shop::open().await;
    let first = shop.fail("order-1", "teapot", "out of stock").await;
    let second = shop.fail(&first.to_string(), "cup", "out of stock").await;
    let client = shop.operator().await;
    for (query, expected) in [
        (format!("{first}"), format!("key?key={first}")),
        (format!("%23{first}"), format!("record?id={first}")),
        (format!("{second}"), format!("record?id={second}")),
    ] {
        assert_eq!(client.get(&format!("search?key={query}")).await.headers["location"], expected);
    }
    client.get("record?id=999").await.shows(404, "Record 999 is not awaiting delivery");
    client.get("key?key=%00").await.shows(400, "NUL");
}

#[tokio::test]
async fn long_lists_are_paged() {
    let shop = Shop::open().await;
    for number in 0..53 {
        shop.order(&format!("order-{number}"), "teapot", Some("out of stock")).await;
    }
    until("the failures", async || shop.failed().await.len() == 53).await;
    let client = shop.operator().await;
    for path in ["keys?after=0", "failures", "records?state=failed"] {
        let first = client.get(path).await;
        let second = client.get(&first.link("&after=")).await;
        assert_eq!([&first, &second].map(|page| page.body.matches("<bdi>order-").count()), [50, 3]);
        assert!(!second.body.contains("Next page"));
    }
}

#[tokio::test]
async fn a_silent_database_shows_as_an_outage() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("postgres://app:hunter2@{}/shop", silent.local_addr().unwrap());
    let mut config = Config::default();
    config.database.call_timeout = Duration::from_millis(200);
    let outbox =
        Outbox::builder(sqlx::PgPool::connect_lazy(&url).unwrap()).config(config).build().await.unwrap();
    let client = Client::of(Dashboard::new(outbox.admin())).await;
    for path in TABS.into_iter().chain(["key?key=a", "record?id=1"]) {
        let page = client.get(path).await;
        page.shows(503, "Database unavailable");
        assert!(!page.body.contains("Pending") && !page.body.contains("hunter2"), "{path}");
    }
}

#[tokio::test]
async fn an_outage_replaces_earlier_figures_until_it_ends() {
    let shop = Shop::open().await;
    let client = shop.operator().await;
    client.get("overview").await.shows(200, "No alarms");
    shop.running.shutdown().await;
    for (statement, status) in [
        ("ALTER TABLE outbox_record RENAME TO moved", 503),
        ("ALTER TABLE moved RENAME TO outbox_record", 200),
    ] {
        sqlx::query(statement).execute(&shop.pool).await.unwrap();
        until(statement, async || client.get("overview").await.status == status).await;
    }
}

#[tokio::test]
async fn blocked_keys_come_before_retrying_ones() {
    let shop = Shop::open().await;
    let (client, pool) = (shop.operator().await, shop.pool.clone());
    shop.running.shutdown().await;
    let lanes = "WITH RECURSIVE n(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n WHERE id < 60) \
                 INSERT INTO outbox_lane (partition_no, record_key, handler, reason, record_id) \
                 SELECT 0, 'order-' || id, 'shipping', iif(id = 60, 'blocked', 'retrying'), id FROM n";
    keylane::sqlx::raw_sql(lanes).execute(&pool).await.unwrap();
    assert!(client.get("keys").await.link("key?key=").ends_with("order-60"));
    let first = client.get("keys?after=0").await;
    assert!(first.link("key?key=").ends_with("order-60"));
    assert!(client.get(&first.link("&after=")).await.link("key?key=").ends_with("order-50"));
}

#[tokio::test]
async fn an_ejected_worker_shows_with_its_error_and_cannot_be_drained() {
    let (shop, id) = (Shop::open().await, "01900000-0000-7000-8000-000000000001");
    let trouble = serde_json::json!({ "cause": "fetches", "lasted_ms": 90_000, "last_error": AWKWARD });
    let report = serde_json::json!({ "stale_after_ms": 300_000, "ejection": { "trouble": trouble, "rejoins_in_ms": 0 } });
    let row = "INSERT INTO outbox_instance (instance_id, name, version, state, report, reported_at)
               SELECT ?, ?, version, 'STOPPED', ?, last_beat_at FROM outbox_instance";
    sqlx::query(row).bind(id).bind(AWKWARD).bind(report.to_string()).execute(&shop.pool).await.unwrap();
    let client = shop.operator().await;
    for path in ["overview", "instances"] {
        let page = client.get(path).await;
        page.shows(
            200,
            "has ejected itself, and rejoins once it can get connections: fetches have failed since 20",
        );
        assert!(!page.body.contains("<marquee>"), "{path}");
    }
    client.get("overview").await.shows(200, "1 alarm");
    client.get("instances").await.shows(200, "Ejected");
    client.get(&format!("drain?instance={id}")).await.shows(400, "Stop its process instead.");
}
