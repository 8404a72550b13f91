//! Repairs check their input, and report their consequences.

use crate::{
    keylane::File,
    operate::service,
    scene::{Shell, deliver, on_every_database, sql},
};

on_every_database!(bulk_repairs_select_by_error retiring_the_only_handler_has_an_undo);

#[tokio::test]
async fn a_replacement_must_fit_the_content_type() {
    let file = File::new("replacement");
    let (url, shell) = (&file.url(), Shell::new(&file.url()));
    deliver(url, "outbox_", &[("a", "no"), ("a", "")]).await;
    for command in ["failed replace 1", "held replace 2"] {
        for (content_type, payload, problem) in [
            ("application/json", "", "empty"),
            ("application/json", "{\"a\": 2,}", "line 1"),
            ("Application/CloudEvents+JSON; version=2", "{} {}", "not valid JSON"),
            ("application/json", "\"\\377\"", "not valid JSON"),
            ("text/plain", "\\377", "not valid UTF-8"),
            ("application/cbor", "\\202\\001", "not valid CBOR"),
            ("application/vnd.msgpack", "{}", "not valid MessagePack"),
            ("application/protobuf", "\\012\\005a", "not valid Protocol Buffers"),
            ("image/png", "", "empty"),
        ] {
            sql(url, &format!("UPDATE outbox_record SET content_type = '{content_type}'")).await;
            let said = shell.run(&format!("printf '{payload}' | keylane {command} --payload -")).await;
            said.has(1, problem).has(1, "--force");
        }
    }
    let payloads = async || sql(url, "SELECT payload FROM outbox_record ORDER BY id").await;
    assert_eq!(payloads().await, ["\"no\"", "1"]);
    sql(url, "UPDATE outbox_record SET content_type = 'application/cbor'").await;
    shell.run("printf '\\141x' | keylane held replace 2 --payload -").await.has(0, "new payload");
    shell.run("keylane failed replace 1 --payload /dev/null --force").await.has(0, "new payload");
    assert_eq!(payloads().await, ["", "ax"]);
}

#[tokio::test]
async fn a_byte_order_mark_is_dropped_where_it_would_spoil_the_payload() {
    let file = File::new("byte-order-mark");
    let (url, shell) = (&file.url(), Shell::new(&file.url()));
    deliver(url, "outbox_", &[("a", "no"), ("a", "")]).await;
    let stored = async || sql(url, "SELECT payload FROM outbox_record WHERE id = 2").await;
    for (content_type, wanted) in [("text/csv", "\u{feff}7"), ("application/json", "7")] {
        sql(url, &format!("UPDATE outbox_record SET content_type = '{content_type}'")).await;
        shell.write("payload", "\u{feff}7");
        shell.run("keylane held replace 2 --payload payload").await.has(0, "new payload");
        assert_eq!(stored().await, [wanted]);
    }
    let utf16 = r"printf '\377\376\067\000' | keylane held replace 2 --payload -";
    shell.run(utf16).await.has(1, "save it as UTF-8");
}

async fn bulk_repairs_select_by_error(url: &str) {
    let events = [
        ("a", "HTTP 503 for parcel 17 at depot 4"),
        ("b", "HTTP 400 for parcel 18"),
        ("c", "HTTP 503 for parcel 19 at depot 4"),
        ("d", "no such address"),
        ("a", ""),
        ("a", ""),
        ("c", ""),
    ];
    deliver(url, "outbox_", &events).await;
    let shell = Shell::new(url);
    let groups = shell.run("keylane failed groups --json").await;
    let largest: serde_json::Value =
        serde_json::from_str(groups.has(0, "").out.lines().next().unwrap()).unwrap();
    assert_eq!(largest["error"], "HTTP 503 for parcel * at depot 4");
    assert!(largest["records"] == 2 && largest["held"] == 3 && groups.out.lines().count() == 3, "{groups:?}");

    shell.run("keylane failed list --error 'HTTP 400'").await.has(0, "parcel 18").lacks("parcel 17");
    shell
        .run("keylane failed list --error 503 --limit 1 --after 1")
        .await
        .has(0, "parcel 19")
        .lacks("parcel 18");
    let discard = format!("keylane failed discard --group {}", largest["group"].as_str().unwrap());
    shell.run(&discard).await.has(1, "delete 2 failed records").has(1, "3 records wait behind");
    shell
        .run(&format!("{discard} --yes"))
        .await
        .has(0, "2 failed records deleted")
        .has(0, "3 records waited behind");
    shell.run("keylane failed retry --error address").await.has(0, "1 failed record").lacks("behind");
    assert_eq!(sql(url, "SELECT record_key FROM outbox_record WHERE status = 2").await, ["b"]);
    for command in ["failed list", "failed retry", "held list", "dead-letters groups", "keys"] {
        shell.run(&format!("keylane {command} --handler maill")).await.has(0, "did you mean mail?");
    }
    shell.run("keylane dead-letters list --handler mail").await.has(0, "").lacks("warning");
}

async fn retiring_the_only_handler_has_an_undo(url: &str) {
    deliver(url, "outbox_", &[]).await;
    let shell = Shell::new(url);
    sql(url, "INSERT INTO outbox_handler (record_type, handler) VALUES ('u.*', 'mail'), ('t', 'sms')").await;
    let routes =
        async || sql(url, "SELECT record_type FROM outbox_handler WHERE handler = 'mail' ORDER BY 1").await;
    let said = shell.run("keylane handlers retire mail").await;
    said.has(0, "no handler takes u.* now");
    shell.run(said.err.split('`').nth(1).unwrap()).await.has(0, "mail is published");
    assert_eq!(routes().await, ["t", "u.*"]);
    shell.run("keylane handlers retire sms").await.has(0, "retired").lacks("warning");
    shell.run("keylane handlers publish 'a b' --type t").await.has(1, "not a valid handler id");
}

#[tokio::test]
async fn doctor_finds_types_without_a_published_handler() {
    let file = File::new("unpublished");
    let (url, shell) = (&file.url(), Shell::new(&file.url()));
    let outbox = service(sqlx::SqlitePool::connect_lazy(url).unwrap(), &["mail"]).await;
    let running = outbox.start().await.unwrap();
    keylane_testkit::outbox::recorder::eventually("the report", async || {
        outbox.admin().overview().await.unwrap().workers.pop()?.handlers.pop()
    })
    .await;
    shell.run("keylane handlers retire mail").await.has(0, "retired");
    shell.run("keylane doctor --strict").await.has(1, "keylane handlers publish mail --type '*'");
    running.shutdown().await;
    shell.run("keylane doctor").await.has(1, "no handler is published");
}
