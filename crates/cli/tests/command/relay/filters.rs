//! Routes with `when`, and what `--check` prints about a file without a broker.

use keylane_testkit::outbox::recorder::bounded;
use serde_json::Value;
use sqlx::{Connection, SqliteConnection};

use super::{check::check, process::Settings, stage::endpoint_route, webhook::endpoint};
use crate::keylane::File;

#[tokio::test]
async fn a_header_selects_the_route_and_other_records_are_skipped() {
    let (database, (address, mut taken)) = (File::new("filters"), endpoint().await);
    let first = endpoint_route("t", &format!("http://{address}/acme"));
    let text = format!(
        "[relay]\nlog = 'json'\ndatabase_url = '{}'\n{first}when.tenant = 'acme'
        [[relay.route]]\nevents = ['t']\nto = 'http://{address}/zeta'\nwhen.tenant = 'zeta'",
        database.url()
    );
    let file = Settings::new("filters", &text);
    file.printed(&["migrate"]).await;
    let report = file.printed(&["relay", "--check", "--json"]).await;
    let lines = Vec::from_iter(report.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
    assert!(lines.iter().any(|line| line["check"] == "routes" && line["level"] == "ok"), "{report}");
    let mut conn = SqliteConnection::connect(&database.url()).await.unwrap();
    for tenant in ["zeta", "other", "acme"] {
        let insert =
            "INSERT INTO outbox_schedule VALUES ('t', 'order-1', 118, '1', json_object('tenant', ?), NULL)";
        sqlx::query(insert).bind(tenant).execute(&mut conn).await.unwrap();
    }
    let _relay = file.start().await;
    for path in ["/zeta", "/acme"] {
        assert_eq!(bounded(path, taken.recv()).await.unwrap().0, path);
    }
}

#[tokio::test]
async fn an_invalid_webhook_table_is_a_warning_while_no_route_uses_it() {
    let database = File::new("unused-webhook");
    let text = |to| {
        format!(
            "[relay]\ndatabase_url = '{}'\nwebhook.secrets = ['']\nroute = [{{ to = '{to}' }}]",
            database.url()
        )
    };
    for (to, level) in [("orders", "warn"), ("https://hooks.test/", "BAD")] {
        let (_, said) = check("unused-webhook", &text(to)).await;
        assert!(said.lines().any(|line| line.starts_with(level) && line.contains("secrets: ")), "{said}");
    }
}
