//! Settings with which a relay would deliver the wrong records, or none.

use std::{process::Stdio, time::Duration};

use tokio::{process::Command, time::timeout};

use super::{process::Settings, stream::Stream};
use crate::keylane::File;

/// The exit code and all output. No code if it keeps running.
async fn inheriting(file: &Settings, url: &str, words: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::from(file.command());
    command.env("DATABASE_URL", url).args(words).stdin(Stdio::null()).kill_on_drop(true);
    let Ok(output) = timeout(Duration::from_secs(15), command.output()).await else {
        return (None, String::new());
    };
    let output = output.unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[tokio::test]
async fn an_inherited_url_that_differs_from_the_file_is_refused() {
    let (own, other, stream) = (File::new("own"), File::new("other"), Stream::new().await);
    let file = Settings::new("inherited", &stream.settings(&format!("database_url = '{}'", own.url())));
    for line in [
        "migrate",
        "failed list",
        "failed discard --key a --yes",
        "erase a --yes",
        "handlers discard mail --yes",
        "status",
        "doctor",
        "certify",
        "relay --check",
        "relay",
    ] {
        // Even a parameter or a user can select other tables.
        for url in [other.url(), format!("{}&cache=private", own.url())] {
            let (code, said) = inheriting(&file, &url, &Vec::from_iter(line.split(' '))).await;
            assert!(code == Some(1) && said.contains("unset DATABASE_URL"), "{line}: {code:?} {said}");
        }
    }
    let (code, said) = inheriting(&file, "mysql://127.0.0.1:1/other", &["migrate", "--print"]).await;
    assert_eq!((code, said), inheriting(&file, &own.url(), &["migrate", "--print"]).await);
    assert_eq!(code, Some(0));
    assert!(!other.0.join("bench.sqlite").exists());

    // The option wins, wherever it stands, and even if the variable has the same value.
    let url = other.url();
    for words in [&["--database-url", &url, "migrate"][..], &["relay", "--check", "--database-url", &url]] {
        let (code, said) = inheriting(&file, &url, words).await;
        assert_eq!(code, Some(0), "{words:?}: {said}");
    }
    assert!(!own.0.join("bench.sqlite").exists());
    let (code, said) = inheriting(&file, &own.url(), &["migrate"]).await;
    assert_eq!(code, Some(0), "{said}");
}

#[tokio::test]
async fn a_shadowed_route_is_refused_at_the_start_and_on_a_reload() {
    let (database, stream) = (File::new("shadowed"), Stream::new().await);
    let good = stream.settings(&format!("database_url = '{}'", database.url()));
    let shadowed = format!("{good}[[relay.route]]\nevents = ['t']\nto = 'http://127.0.0.1:1/'");
    let file = Settings::new("shadowed", &shadowed);
    file.printed(&["migrate"]).await;
    let (code, said) = inheriting(&file, &database.url(), &["relay"]).await;
    assert!(code == Some(1) && said.contains("relay.route 2: earlier routes"), "{code:?} {said}");

    file.write(&good);
    let mut relay = file.start().await;
    file.write(&shadowed);
    relay.signal("HUP").await;
    let line = relay.says("configuration re").await.to_string();
    assert!(line.contains("rejected") && line.contains("relay.route 2"), "{line}");
    relay.signal("TERM").await;
    assert_eq!(relay.ended().await, Some(0));
}

#[tokio::test]
async fn erasing_a_key_that_no_row_has_says_so() {
    let (database, stream) = (File::new("erase"), Stream::new().await);
    let file = Settings::new("erase", &stream.settings(&format!("database_url = '{}'", database.url())));
    file.printed(&["migrate"]).await;
    let (code, said) = inheriting(&file, &database.url(), &["erase", "order-1 ", "--yes"]).await;
    assert!(
        code == Some(0) && said.contains("no row has exactly this key") && said.contains("whitespace"),
        "{said}"
    );
}

#[tokio::test]
async fn fair_queues_without_tenants_are_refused() {
    let (database, stream) = (File::new("fair"), Stream::new().await);
    let settings = stream.settings(&format!("database_url = '{}'", database.url()));
    let file = Settings::new("fair", &format!("{settings}[relay.sqs]\nfair = true"));
    let (code, said) = inheriting(&file, &database.url(), &["relay"]).await;
    assert!(code == Some(1) && said.contains("set delivery.tenant_separator"), "{code:?} {said}");
}
