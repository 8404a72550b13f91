//! Selecting records by their type, and retiring one type of a handler.

use crate::{
    keylane::File,
    scene::{Shell, deliver, on_every_database, sql},
};

on_every_database! {
    a_retired_type_loses_only_its_own_records
    a_trailing_space_matches_no_id_or_type
}

const TYPES: &str = "SELECT record_type FROM outbox_record ORDER BY id";

/// Three failed records of `mail`, each with a held one behind it. Only `t` is published.
pub(crate) async fn backlog(url: &str, prefix: &str) {
    let events = ["a", "b", "c"].map(|key| [(key, "declined"), (key, "")]);
    deliver(url, prefix, events.as_flattened()).await;
    let retype = format!(
        "UPDATE {prefix}record SET record_type = \
         CASE WHEN id IN (1, 4) THEN 'order.paid' WHEN id IN (2, 3) THEN 'order.placed' ELSE 't' END"
    );
    sql(url, &retype).await;
}

fn copy_to_dead_letters() -> String {
    let columns = "id, created_at, event_id, attempts, partition_no, record_key, handler, record_type, content_type, payload";
    format!(
        "INSERT INTO outbox_dead_letter ({columns}, target, error, error_kind) \
         SELECT {columns}, 'table', 'declined', 'permanent' FROM outbox_record"
    )
}

async fn a_retired_type_loses_only_its_own_records(url: &str) {
    let shell = Shell::new(url);
    for prefix in ["outbox_", "shop_"] {
        backlog(url, prefix).await;
    }
    shell.write("shop.toml", "table_prefix = 'shop_'\nschedule.route_refresh = '1s'");
    let handlers =
        async |words: &str| shell.run(&format!("keylane --config shop.toml handlers {words}")).await;
    let left = async || sql(url, &TYPES.replace("outbox_", "shop_")).await;
    handlers("publish mail --type 'order.*' --type order.placed").await.has(0, "");

    let retired = handlers("retire mail --type 'order.*'").await;
    retired.has(0, "records kept: 2").has(0, "spared: 2");
    assert_eq!(left().await.len(), 6);
    shell.run(retired.err.split('`').nth(1).unwrap()).await.has(0, "published");
    let spared = handlers("retire mail --type order.paid --discard").await;
    spared
        .has(0, "discarded: 0")
        .has(0, "spared: 2")
        .has(0, "retire mail --type 'order.*' --discard --dry-run")
        .lacks("failed discard");

    handlers("publish books --type 'order.*'").await.has(0, "");
    handlers("retire mail --type 'order.*'").await.has(0, "").lacks("undo");
    let done = handlers("retire mail --type 'order.*' --discard --json").await;
    done.has(0, r#""discarded":2"#).has(0, r#""spared":2"#).has(0, r#""left":0"#);
    assert_eq!(left().await, ["order.placed", "order.placed", "t", "t"]);
    let published = "SELECT record_type FROM shop_handler ORDER BY handler, record_type";
    assert_eq!(sql(url, published).await, ["order.*", "order.placed", "t"]);
    assert_eq!(sql(url, TYPES).await.len(), 6);

    for words in ["mail --type order.paid --discard", "mail --type order.payed", "mial --type t --discard"] {
        handlers(&format!("retire {words}")).await.has(1, "is neither published");
    }
}

async fn a_trailing_space_matches_no_id_or_type(url: &str) {
    let shell = Shell::new(url);
    backlog(url, "outbox_").await;
    sql(url, "UPDATE outbox_handler SET successor = 'post'").await;
    sql(url, &copy_to_dead_letters()).await;
    let mut changed = Vec::new();
    let all = "SELECT handler FROM outbox_handler UNION ALL SELECT handler FROM outbox_record \
               UNION ALL SELECT handler FROM outbox_dead_letter";
    for (words, code) in [
        ("handlers discard 'mail ' --yes", 0),
        ("failed discard --type 't ' --yes", 0),
        ("held discard --handler 'mail ' --yes", 0),
        ("failed discard --handler 'mail ' --yes", 0),
        ("dead-letters discard --handler 'mail ' --yes", 0),
        ("handlers retire mail --type 't '", 1),
        ("handlers retire 'mail ' --type t", 1),
        ("handlers retire 'mail '", 1),
    ] {
        let before = sql(url, all).await;
        if shell.run(&format!("keylane {words}")).await.code != code || sql(url, all).await != before {
            changed.push(words);
        }
    }
    assert!(changed.is_empty(), "{changed:#?}");
    shell.run("keylane failed discard --handler mail --yes").await.has(0, "3 failed records deleted");
    shell.run("keylane handlers retire mail").await.has(0, "retired");
    assert_eq!(sql(url, "SELECT handler FROM outbox_handler").await, ["post"]);
}

#[cfg(feature = "relay")]
#[tokio::test]
async fn a_type_is_not_retired_against_the_settings() {
    let (file, other) = (File::new("retire-settings"), File::new("retire-other"));
    let (url, shell) = (file.url(), Shell { database_url: None, ..Shell::new("") });
    let retire = async |start: &str, rest: &str, record_type: &str| {
        let relay = format!("[relay]\ndatabase_url = '{url}'\nhandler = 'mail'\n{rest}");
        shell.write("relay.toml", &format!("schedule.route_refresh = '1s'\n{relay}"));
        let words = format!("handlers retire mail --type '{record_type}' --discard --config relay.toml");
        shell.run(&format!("{start} keylane {words}")).await
    };
    backlog(&url, "outbox_").await;
    backlog(&other.url(), "outbox_").await;
    let tenant =
        "route = [{ to = 'a', events = ['t'] }, { to = 'b', events = ['order.*'], when = { tenant = 'b' } }]";
    retire("", tenant, "order.paid").await.has(1, "relay.route 2");
    retire("", "route = [{ to = 'a' }]", "order.paid").await.has(1, "relay.route 1");
    retire("", "unrouted = 'skip'\nroute = [{ to = 'a', events = ['t'] }]", "*").await.has(1, "skip");
    retire("", "route = [{ to = 'a', events = ['order.placed'] }]", "order.*")
        .await
        .has(1, "keylane migrate");
    let elsewhere = format!("DATABASE_URL='{}'", other.url());
    retire(&elsewhere, "", "order.paid").await.has(1, "unset DATABASE_URL");
    assert_eq!(sql(&url, TYPES).await.len(), 6);

    let same = format!("DATABASE_URL='{url}'");
    retire(&same, "route = [{ to = 'nats:a' }]", "order.paid").await.has(0, "discarded: 2");
    assert_eq!(sql(&other.url(), TYPES).await.len(), 6);
}

#[tokio::test]
async fn records_that_keep_arriving_fail_the_retirement_until_it_is_repeated() {
    let file = File::new("retire-leftovers");
    let (url, shell) = (file.url(), Shell::new(&file.url()));
    backlog(&url, "outbox_").await;
    shell.write("quick.toml", "schedule.route_refresh = '1s'");
    // A producer that is always one record ahead.
    let producer = "CREATE TRIGGER producer AFTER DELETE ON outbox_record BEGIN \
                    INSERT INTO outbox_record (created_at, event_id, partition_no, record_key, handler, record_type, payload) \
                    VALUES (old.created_at, randomblob(16), old.partition_no, old.record_key, 'mail', 't', x'31'); END";
    sql(&url, producer).await;
    let retire = "keylane --config quick.toml handlers retire mail --type t --discard";
    shell.run(retire).await.has(1, "scheduled meanwhile: 2").has(1, "to undo this");
    sql(&url, "DROP TRIGGER producer").await;
    shell.run(retire).await.has(0, "discarded: 2");
    assert_eq!(sql(&url, TYPES).await.len(), 4);
}

#[tokio::test]
async fn repairs_select_by_type() {
    let file = File::new("by-type");
    let (url, shell) = (file.url(), Shell::new(&file.url()));
    backlog(&url, "outbox_").await;
    let count = async |words: &str| {
        shell.run(&format!("keylane {words} --json")).await.has(0, "").out.lines().count()
    };
    for (record_type, expected) in
        [("order.paid", 1), ("'order.*'", 2), ("'*r.*l*d'", 1), ("order", 0), ("'order.paid*d'", 0)]
    {
        for list in ["failed", "held"] {
            assert_eq!(count(&format!("{list} list --type {record_type}")).await, expected, "{record_type}");
        }
    }
    shell.run("keylane failed discard --type ''").await.has(2, "--type");
    shell.run("keylane failed discard 1 --type t").await.has(2, "cannot be used with");
    shell.run("keylane held discard --type order.paid --yes").await.has(0, "1 held record deleted");
    shell.run("keylane failed discard --type order.paid --yes").await.has(0, "1 failed record deleted");
    assert_eq!(sql(&url, TYPES).await, ["order.placed", "order.placed", "t", "t"]);

    sql(&url, &copy_to_dead_letters()).await;
    shell.run("keylane dead-letters discard --type t --yes").await.has(0, "2 dead letters deleted");
    assert_eq!(count("dead-letters list --type order.placed").await, 2);
}
