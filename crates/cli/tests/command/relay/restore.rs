//! A dump of MariaDB or MySQL that was taken without `--routines`.

use futures::future::join_all;
use sqlx::{Connection, MySqlConnection, raw_sql};

use super::stream::Stream;
use crate::{
    keylane::{on_mariadb, on_mysql},
    scene::{Shell, sql},
    scripts::{client, create},
};

const ORDERS: &str = "CREATE TABLE orders (id INT); CREATE TRIGGER placed AFTER INSERT ON orders FOR EACH ROW \
    CALL outbox_schedule_raw('t', 'k', NEW.id, 'application/json', NULL, NULL, NULL, NULL, NEW.id, @count)";
const ROUTINES: &str = "SELECT concat_ws(' ', routine_name, security_type, routine_comment, sha2(routine_definition, 256)) \
    FROM information_schema.routines WHERE routine_schema = database() ORDER BY routine_name";

fn database_of(url: &str) -> &str {
    url.rsplit('/').next().unwrap()
}

async fn dump_and_restore(shell: &Shell, url: &str) {
    let (client, name) = (client(url).replace(" --force", ""), database_of(url));
    let dump = client.replacen("mariadb", "mariadb-dump", 1);
    shell.run(&format!("{dump} --single-transaction >dump.sql")).await.has(0, "");
    sql(url, &format!("DROP DATABASE {name}; CREATE DATABASE {name}")).await;
    shell.run(&format!("{client} <dump.sql")).await.has(0, "");
    assert_eq!(sql(url, ROUTINES).await, [""; 0]);
}

async fn restore_and_repair(url: &str) {
    let (shell, mut stream, user) = (Shell::new(url), Stream::new().await, database_of(url));
    shell.write("relay.toml", &stream.settings(""));
    shell.run("keylane --config relay.toml migrate").await.has(0, "up to date").lacks("WARN");
    sql(url, &format!("{ORDERS}; DROP USER IF EXISTS {user}; CREATE USER {user} IDENTIFIED BY 'secret'"))
        .await;
    let grant = format!("keylane grants worker --to {user} | {}", client(url));
    shell.run(&grant).await.has(0, "").lacks("ERROR");
    let as_worker = format!(
        "keylane --config relay.toml --database-url mysql://{user}:secret@{}",
        url.rsplit('@').next().unwrap()
    );
    let original = sql(url, ROUTINES).await;
    dump_and_restore(&shell, url).await;

    let advice = shell.run("keylane doctor | grep -A 1 routines").await;
    let steps = Vec::from_iter(advice.has(0, "is missing").out.split('`').skip(1).step_by(2));
    shell
        .run("keylane --config relay.toml relay --check")
        .await
        .has(1, "run `keylane migrate")
        .lacks("--print");
    shell.run(&format!("{as_worker} migrate")).await.has(0, "up to date").has(0, "CREATE ROUTINE");
    let _relay = shell.command(&format!("exec {as_worker} relay 2>log")).spawn().unwrap();

    for said in join_all([(); 4].map(|()| shell.run(steps[0]))).await {
        said.has(0, "up to date").lacks("CREATE ROUTINE");
    }
    assert_eq!(sql(url, ROUTINES).await, original);
    let grant = format!("{} | {}", steps[1].replace("ROLE", "worker").replace("USER", user), client(url));
    shell.run(&grant).await.has(0, "").lacks("ERROR");
    shell.run(&format!("{as_worker} migrate")).await.has(0, "up to date").lacks("WARN");
    sql(url, "BEGIN; INSERT INTO orders VALUES (0), (1), (2), (3), (4); COMMIT").await;
    stream.expect(0..5).await;
    sql(url, &format!("DROP USER {user}")).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn migrate_creates_the_routines_that_a_dump_has_omitted() {
    tokio::join!(on_mariadb("restored", restore_and_repair), on_mysql("restored", restore_and_repair));
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn an_older_dump_gets_current_routines_and_existing_ones_stay() {
    let test = async |url: &str| {
        let shell = Shell::new(url);
        create(&shell, url, 8).await;
        shell.run("keylane doctor").await.lacks("is missing");
        dump_and_restore(&shell, url).await;
        shell.run("keylane migrate").await.has(0, "up to date");
        sql(url, &format!("{ORDERS}; INSERT INTO outbox_handler (record_type, handler) VALUES ('t', 'h')"))
            .await;
        sql(url, "ALTER PROCEDURE outbox_schedule_raw COMMENT 'audited'").await;
        let before = sql(url, ROUTINES).await;

        sql(url, "DROP PROCEDURE outbox_schedule_event").await;
        shell.run("keylane doctor | grep -A 1 routines").await.has(0, "outbox_schedule_event is missing");
        let mut producer = MySqlConnection::connect(url).await.unwrap();
        raw_sql("BEGIN; INSERT INTO orders VALUES (1)").execute(&mut producer).await.unwrap();
        shell.run("keylane migrate").await.has(0, "outbox_schedule_event");
        raw_sql("COMMIT").execute(&mut producer).await.unwrap();
        assert_eq!(sql(url, ROUTINES).await, before);
        assert_eq!(sql(url, "SELECT record_key FROM outbox_record").await, ["k"]);
    };
    tokio::join!(on_mariadb("older_dump", test), on_mysql("older_dump", test));
}
