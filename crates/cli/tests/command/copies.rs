//! `replace`, when the event has several handlers.

use crate::{
    keylane::File,
    scene::{Shell, deliver, sql},
};

#[tokio::test]
async fn a_replacement_names_or_corrects_the_other_copies() {
    let file = File::new("copies");
    let (url, shell) = (&file.url(), Shell::new(&file.url()));
    deliver(url, "outbox_", &[("a", "no"), ("b", "no")]).await;
    let copy = "INSERT INTO outbox_record (event_id, partition_no, record_key, handler, record_type, payload, status) \
                SELECT event_id, partition_no, record_key, 'label', record_type, payload, 2 FROM outbox_record ORDER BY id; \
                INSERT INTO outbox_handler (record_type, handler) VALUES ('*', 'billing'), ('other', 'sms')";
    sql(url, copy).await;
    let corrected =
        async || sql(url, "SELECT id FROM outbox_record WHERE payload = CAST('7' AS BLOB) ORDER BY id").await;
    let replace = async |options: &str| {
        shell.run(&format!("printf 7 | keylane failed replace --payload - {options}")).await
    };

    replace("1").await.has(1, "label (record 3, failed)").has(1, "--all-copies").has(1, "--only-this");
    replace("1 --all-copies --only-this").await.has(2, "cannot be used with");
    assert_eq!(corrected().await, [""; 0]);

    let said = replace("1 --only-this").await;
    said.has(0, "not changed: label (record 3, failed)").has(0, "with the id 3 and --all-copies");
    said.has(0, "already delivered or discarded: billing").lacks("sms");
    shell.run("printf '{' | keylane failed replace 2 --payload - --all-copies").await.has(1, "--force");
    assert_eq!(corrected().await, ["1"]);

    let said = replace("2 --all-copies").await;
    said.has(0, "replaced: mail (record 2, failed)\nreplaced: label (record 4, failed)\n")
        .lacks("not changed");
    assert_eq!(corrected().await, ["1", "2", "4"]);
    let said = replace("3 --all-copies").await;
    said.has(1, "replaced: label (record 3")
        .has(1, "not changed: mail (record 1, pending)")
        .has(1, "with the id 1");
    replace("99 --all-copies").await.has(1, "not among the failed records: 99");
}

#[tokio::test]
async fn a_held_copy_asks_too_and_a_dead_letter_is_only_named() {
    let file = File::new("held-copies");
    let (url, shell) = (&file.url(), Shell::new(&file.url()));
    deliver(url, "outbox_", &[("a", "no"), ("a", "")]).await;
    let copies = "INSERT INTO outbox_record (event_id, partition_no, record_key, handler, record_type, payload) \
                  SELECT event_id, partition_no, record_key, 'label', record_type, payload FROM outbox_record WHERE id = 2; \
                  INSERT INTO outbox_dead_letter (id, created_at, event_id, partition_no, record_key, handler, record_type, \
                  content_type, payload, attempts, target, error, error_kind) SELECT 9, created_at, event_id, partition_no, \
                  record_key, 'sms', record_type, content_type, payload, 1, 'sms', 'no', 'error' FROM outbox_record WHERE id = 1";
    sql(url, copies).await;
    shell.run("printf 7 | keylane held replace 2 --payload -").await.has(1, "--only-this");
    shell.run("printf 7 | keylane failed replace 1 --payload -").await.has(0, "sms (record 9, dead letter)");
}
