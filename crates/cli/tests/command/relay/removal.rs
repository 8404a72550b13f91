//! The manual's commands for removing a route whose target will never return.

use keylane_testkit::outbox::recorder::{bounded, eventually};

use super::{process::Settings, stage::endpoint_route, webhook::endpoint};
use crate::{keylane::on_postgres, scene::Shell, server::sql};

fn recipe() -> String {
    let (_, section) =
        include_str!("../../../../../docs/relay.md").split_once("### Removing a route").unwrap();
    let blocks = section.split("\n## ").next().unwrap().split("```sh").skip(1);
    // An operator stops at a refused preview.
    format!("set -e\n{}", String::from_iter(blocks.map(|block| block.split_once("```").unwrap().0)))
}

fn schedule(event: &str, key: &str, number: u32) -> String {
    format!("SELECT outbox_schedule('order.{event}', '{key}', '{number}'::jsonb);")
}

/// Records of `order.paid` that will be scheduled, failed, retrying and held, with others behind them.
fn backlog() -> String {
    let mut events = schedule("paid", "later", 0)
        + "UPDATE outbox_record SET status = 4, next_attempt_at = now() + interval '1 day';";
    for (number, key) in (0..20).flat_map(|number| [(number, "gone"), (number, "down")]) {
        events += &(schedule("paid", key, number) + &schedule("placed", key, number));
    }
    events + &schedule("lost", "gone", 0) + &schedule("lost", "down", 0)
}

async fn remove_a_route(url: &str, is_paused: bool) {
    let (address, mut taken) = endpoint().await;
    let by_key = |event| format!("[[relay.route]]\nevents = ['{event}']\nto = 'http://{address}/{{key}}'\n");
    let kept = format!(
        "delivery.poll_interval = '200ms'\nschedule.route_refresh = '1s'\n[relay]\ndatabase_url = '{url}'\nlog = 'json'\n"
    ) + &endpoint_route("order.placed", &format!("http://{address}/placed/{{key}}"))
        + &by_key("order.lost");
    let file = Settings::new(&format!("removal-{is_paused}"), &(kept.clone() + &by_key("order.paid")));
    file.printed(&["migrate"]).await;
    sql(url, &backlog()).await;
    let mut relay = file.start().await;
    let stopped = "SELECT record_key FROM outbox_record WHERE last_error IS NOT NULL AND status IN (2, 4)";
    eventually("both keys to stop", async || (sql(url, stopped).await.len() == 2).then_some(())).await;

    let shell = Shell { database_url: None, ..Shell::new(url) };
    shell.write("keylane.toml", &kept);
    let name = sql(url, "SELECT name FROM outbox_instance").await.remove(0);
    shell.run(&recipe()).await.has(1, &name).has(1, "order.paid");
    assert_eq!(sql(url, "SELECT count(*)::text FROM outbox_record").await, ["83"]);

    file.write(&kept);
    relay.signal("HUP").await;
    relay.says("reloaded").await;
    if is_paused {
        file.printed(&["handlers", "pause", "relay-webhook"]).await;
    }
    let removed = async || Some(shell.run(&recipe()).await).filter(|said| !said.err.contains("the worker"));
    eventually("the old workers to leave", removed).await.has(0, "discarded: 41");
    if is_paused {
        file.printed(&["handlers", "resume", "relay-webhook"]).await;
    }
    let mut next = [0, 0];
    while next != [20, 20] {
        let (path, body) = bounded("the other route's events", taken.recv()).await.unwrap();
        let next = &mut next[usize::from(path == "/placed/gone")];
        assert_eq!(body, next.to_string());
        *next += 1;
    }
    let left = "SELECT record_type FROM outbox_record WHERE record_type <> 'order.placed' \
                UNION ALL SELECT record_type FROM outbox_handler WHERE record_type = 'order.paid'";
    assert_eq!(sql(url, left).await, ["order.lost"; 2]);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_removed_route_loses_its_records_in_every_state_and_other_routes_none() {
    on_postgres("relay_removal", async |url| remove_a_route(url, false).await).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_route_is_removed_while_its_handler_is_paused() {
    on_postgres("relay_removal_paused", async |url| remove_a_route(url, true).await).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_relay_that_skips_is_told_to_discard_the_failed_records() {
    on_postgres("relay_removal_skip", async |url| {
        let (address, mut taken) = endpoint().await;
        let kept = format!(
            "delivery.poll_interval = '200ms'\n[relay]\ndatabase_url = '{url}'\nlog = 'json'\nunrouted = 'skip'\n"
        ) + &endpoint_route("order.placed", &format!("http://{address}/placed"));
        let gone = format!("[[relay.route]]\nevents = ['order.paid']\nto = 'http://{address}/gone'\n");
        let file = Settings::new("removal-skip", &(kept.clone() + &gone));
        file.printed(&["migrate"]).await;
        sql(url, &[schedule("paid", "a", 0), schedule("paid", "a", 1), schedule("placed", "a", 2)].concat()).await;
        let mut relay = file.start().await;
        let failed = "SELECT record_key FROM outbox_record WHERE status = 2";
        eventually("the failure", async || sql(url, failed).await.pop()).await;
        file.write(&kept);
        relay.signal("HUP").await;
        relay.says("reloaded").await;

        let shell = Shell { database_url: None, ..Shell::new(url) };
        shell.write("keylane.toml", &kept);
        let said = shell.run(&recipe()).await;
        said.has(1, "failed discard").lacks("stop it");
        let count = said.err.split('`').nth(1).unwrap();
        shell.run(count).await.has(1, "would delete 1 failed record");
        shell.run(&format!("{count} --yes")).await.has(0, "1 failed record deleted");
        assert_eq!(bounded("the other route's event", taken.recv()).await.unwrap().1, "2");
    })
    .await;
}
