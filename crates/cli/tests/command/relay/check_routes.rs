//! `keylane relay --check` finds what can never deliver. It sends no request to an endpoint.

use sqlx::{Connection, MySqlConnection, PgConnection, SqliteConnection};

use super::{
    away::BROKER,
    check::{bad, check},
    process::Settings,
    stage::settings,
};
use crate::keylane::{File, on_mariadb, on_mysql, on_postgres};

const GOOD: &str = "{ to = 'https://hooks.test/{key}' }";

fn with_routes(url: &str, routes: &str) -> String {
    format!("[relay]\ndatabase_url = '{url}'\nwebhook.unsigned = true\nroute = [{routes}]")
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn routes_that_can_never_deliver_are_bad() {
    let _shared = BROKER.read().await;
    let file = File::new("check-routes");
    Settings::new("routes", &with_routes(&file.url(), GOOD)).printed(&["migrate"]).await;
    let of = |events: &str| format!("{{ to = 'https://hooks.test/', events = [{events}] }}");
    for (routes, cause) in [
        ("{ to = 'http://hooks.test/{key}' }", "allow_http"),
        ("{ to = 'https://hooks.test/a b' }", "URL"),
        ("{ to = 'https://hooks.test:99999/' }", "port"),
        ("{ to = 'https://127.0.0.1/' }", "allow_network"),
        ("{ to = 'https://hooks.test/', headers = { 'a b' = '{key}' } }", "header \"a b\""),
        ("{ to = 'https://hooks.test/', dead_letters = 'orders.dead' }", "URL"),
        ("{ to = 'https://hooks.test/', tombstone = true }", "tombstone"),
        ("{ to = 'https://hooks.test/', retry = { jitter = 2 } }", "retry.jitter"),
        ("{ to = 'https://hooks.test/', retry = 'often' }", "standard-webhooks"),
        (&format!("{GOOD}, {}", of("'a'")), "relay.route 2: earlier routes"),
        (&[of("'a.*'"), of("'b'"), of("'a.x.*', 'b'")].join(","), "relay.route 3: earlier routes"),
    ] {
        let (code, said) = check("routes", &with_routes(&file.url(), routes)).await;
        assert!(code == Some(1) && bad(&said).contains(cause), "{routes}: {said}");
    }
    let (code, said) = check("routes", &settings(&file.url(), &[("a", "orders {type}")])).await;
    assert!(code == Some(1) && bad(&said).contains("topic"), "{said}");
    let last = "{ to = 'https://{header.host}/', retry = 'standard-webhooks' }".to_owned();
    let routes = [of("'a.x'"), of("'a.*'"), last].join(",");
    let (code, said) = check("routes", &with_routes(&file.url(), &routes)).await;
    assert_eq!(code, Some(0), "{said}");
}

async fn dropped(url: &str, routine: &str, drop: impl AsyncFnOnce()) {
    let text = with_routes(url, GOOD);
    let name = format!("routines-{}", url.split(':').next().unwrap());
    let file = Settings::new(&name, &text);
    file.printed(&["migrate"]).await;
    file.printed(&["relay", "--check"]).await;
    drop().await;
    let (code, said) = check(&name, &text).await;
    assert!(code == Some(1) && bad(&said).contains(routine), "{said}");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn dropped_routines_are_bad() {
    for routine in ["outbox_schedule", "outbox_xxh3_mix16"] {
        on_postgres("relay_routines", async |url| {
            let mut conn = PgConnection::connect(url).await.unwrap();
            let overloads = "SELECT 'DROP FUNCTION ' || string_agg(oid::regprocedure::text, ', ') FROM pg_proc WHERE proname = $1";
            dropped(url, routine, async || {
                let sql: String = sqlx::query_scalar(overloads).bind(routine).fetch_one(&mut conn).await.unwrap();
                sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut conn).await.unwrap();
            })
            .await;
        })
        .await;
    }
    let test = async |url: &str| {
        let mut conn = MySqlConnection::connect(url).await.unwrap();
        dropped(url, "outbox_partition_of", async || {
            sqlx::raw_sql("DROP PROCEDURE outbox_partition_of").execute(&mut conn).await.unwrap();
        })
        .await;
    };
    on_mariadb("relay_routines", test).await;
    on_mysql("relay_routines", test).await;
}

#[tokio::test]
async fn a_dropped_view_is_bad_on_sqlite() {
    let file = File::new("check-view");
    dropped(&file.url(), "outbox_schedule", async || {
        let mut conn = SqliteConnection::connect(&file.url()).await.unwrap();
        sqlx::raw_sql("DROP VIEW outbox_schedule").execute(&mut conn).await.unwrap();
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_connection_url_of_the_file_is_checked() {
    let url = crate::keylane::url("KEYLANE_TEST_POSTGRES_URL");
    let (code, said) = check("url", &with_routes(&format!("{url}?ssl=true"), GOOD)).await;
    assert!(code == Some(1) && bad(&said).contains("sslmode=require"), "{said}");
    let (_, said) = check("url", &with_routes(&format!("{url}?pool=5"), GOOD)).await;
    assert!(said.lines().any(|line| line.starts_with("warn") && line.contains("\"pool\"")), "{said}");
}
