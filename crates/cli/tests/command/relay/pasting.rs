//! An operator pastes every command that a diagnosis prints, while producers run.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use keylane_testkit::outbox::recorder::eventually;
use sqlx::{Connection, PgConnection, raw_sql};

use super::{process::Settings, stage::endpoint_route, webhook::endpoint};
use crate::{
    keylane::on_postgres,
    preview::command_of,
    scene::{Said, Shell},
    server::sql,
};

/// The first three are of a missing handler, a missing type and a missing pattern. The relay has routes for the others.
const EVENTS: &str = "SELECT outbox_schedule(name, 'busy', '1'::jsonb)
    FROM unnest(ARRAY['audit.logged', 'order.paid', 'stock.moved', 'stock.low', 'order.placed']) name";
const ROUTES: &str = "SELECT handler || ' ' || record_type FROM outbox_handler ORDER BY 1";
const DIAGNOSES: [&str; 6] =
    ["doctor", "status", "status --table", "explain busy", "explain locked", "relay --check"];

/// The commands in backticks, and those that stand alone after a label.
fn commands(said: &Said) -> Vec<String> {
    let parts = said.out.lines().chain(said.err.lines()).flat_map(|line| line.split('`'));
    let parts = parts.map(|part| part.trim().trim_start_matches("run:").trim_start_matches("fix:").trim());
    parts.filter(|part| part.starts_with("keylane ")).map(str::to_owned).collect()
}

/// Pastes what the diagnoses print, and returns the commands of the previews among them that discard.
async fn paste_all(shell: &Shell) -> Vec<String> {
    let (mut printed, mut next_steps) = (BTreeSet::new(), Vec::new());
    for diagnosis in DIAGNOSES {
        printed.extend(commands(&shell.run(&format!("keylane --config keylane.toml {diagnosis}")).await));
    }
    for command in printed {
        let said = shell.run(&command).await;
        if command.contains("--discard --dry-run") {
            next_steps.push(command_of(said.has(0, "stop their producers first")).to_owned());
        }
    }
    next_steps
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn pasted_commands_fail_no_producer_and_delete_no_record() {
    on_postgres("relay_pasting", async |url| {
        let (address, _taken) = endpoint().await;
        let settings = format!(
            "delivery.poll_interval = '200ms'\nschedule.route_refresh = '1s'\ncluster.rebalance_interval = '1s'\n\
             retention.completed = 'keep'\n[relay]\ndatabase_url = '{url}'\nlog = 'json'\n{}\
             [[relay.route]]\nevents = ['stock.low']\nto = 'http://{address}/low'",
            endpoint_route("order.placed", &format!("http://{address}/placed"))
        );
        let (file, shell) = (Settings::new("pasting", &settings), Shell::new(url));
        shell.write("keylane.toml", &settings);
        file.printed(&["migrate"]).await;
        for left_behind in ["audit --type audit.logged", "relay-webhook --type order.paid --type 'stock.*'"] {
            shell.run(&format!("keylane handlers publish {left_behind}")).await.has(0, "published");
        }
        sql(url, &format!("SELECT outbox_schedule('order.placed', 'locked', '1'::jsonb); {EVENTS}")).await;
        let mut lock = PgConnection::connect(url).await.unwrap();
        raw_sql("BEGIN; SELECT FROM outbox_record WHERE id = 1 FOR UPDATE").execute(&mut lock).await.unwrap();
        let _relay = file.start().await;
        let explain = async || shell.run("keylane --config keylane.toml explain locked").await.out;
        eventually("the lock", async || explain().await.contains("locked rows").then_some(())).await;
        // A missing pattern is reported as such only once it blocks a key of its own.
        sql(url, "SELECT outbox_schedule('stock.moved', 'stock', '1'::jsonb)").await;
        let lanes = "UPDATE outbox_lane SET since = '2020-01-01' RETURNING handler";
        eventually("blocked keys", async || (sql(url, lanes).await.len() == 3).then_some(())).await;

        let (routes, is_done, records) = (sql(url, ROUTES).await, Cell::new(false), Cell::new(7));
        let producer = async {
            while !is_done.get() {
                sql(url, EVENTS).await;
                records.set(records.get() + 5);
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let operator = async {
            let next_steps = paste_all(&shell).await;
            is_done.set(true);
            next_steps
        };
        let ((), next_steps) = tokio::join!(producer, operator);
        assert_eq!(sql(url, "SELECT count(*)::text FROM outbox_record").await, [records.get().to_string()]);
        assert_eq!(sql(url, ROUTES).await, routes);

        assert_eq!(next_steps.len(), 3, "{next_steps:#?}");
        lock.close().await.unwrap();
        for command in next_steps {
            shell.run(&command).await.has(0, "is retired");
        }
        let waiting = "SELECT record_key FROM outbox_record WHERE status <> 1";
        eventually("the keys to resume", async || sql(url, waiting).await.is_empty().then_some(())).await;
        let delivered = 1 + (records.get() - 2) / 5 * 2;
        assert_eq!(sql(url, "SELECT count(*)::text FROM outbox_record").await, [delivered.to_string()]);
    })
    .await;
}
