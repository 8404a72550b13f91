//! PostgreSQL with altered sequences, other encodings and Unix sockets.

use keylane::{HandlerError, Outbox, admin::Filter};
use sqlx::{AssertSqlSafe, PgPool};

use crate::{
    health::until_health,
    ledger::{Ledger, placed, run_of},
    stage::{Stage, until_empty},
    target::PostgresTarget,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn an_altered_sequence_is_refused_with_its_repair() {
    let stage = Stage::<PostgresTarget>::open().await.unwrap();
    let outbox = stage.outbox([Ledger::default().keeper("books")]).await;
    stage.schedule(&outbox, &run_of("order-1", 5)).await;
    for change in [
        "ALTER SEQUENCE {outbox}record_id_seq CACHE 20",
        "ALTER SEQUENCE {outbox}record_id_seq INCREMENT -1",
        "ALTER SEQUENCE {outbox}record_id_seq CYCLE",
        "ALTER SEQUENCE {outbox}record_id_seq RESTART WITH 5",
        "SELECT setval('{outbox}record_id_seq', 2)",
        "ALTER TABLE {outbox}record ALTER id SET DEFAULT nextval('{outbox}record_id_seq')",
    ] {
        stage.execute(change).await;
        let error = outbox.start().await.expect_err(change).to_string();
        stage.execute(error.split('`').nth(1).expect(&error)).await;
        outbox.check().await.expect(change);
    }
    stage.execute("ALTER SEQUENCE {outbox}record_id_seq RESTART WITH 6").await;
    outbox.check().await.unwrap();
    stage.erase().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_sequence_altered_later_degrades_health() {
    let stage = Stage::<PostgresTarget>::open().await.unwrap();
    let (_outbox, running) = stage.run([Ledger::default().keeper("books")]).await;
    stage.execute("ALTER SEQUENCE {outbox}record_id_seq CACHE 20").await;
    until_health(&running, "CACHE 1").await;
    stage.signals.at_least(1, "the alarm", |signal| format!("{signal:?}").contains("CACHE 1")).await;
    stage.execute("ALTER SEQUENCE {outbox}record_id_seq CACHE 1").await;
    until_health(&running, "healthy").await;
    running.shutdown().await;
    stage.erase().await;
}

/// Migrates, lets one event fail, and returns the error text of its dead letter.
async fn dead_letter_through(stage: &Stage<PostgresTarget>, pool: PgPool) -> String {
    let ledger = Ledger::default();
    let handler = ledger.handler("books", |_, _| Err(HandlerError::permanent("5 € short")));
    let builder = Outbox::builder(pool).config(stage.config.clone());
    let outbox = builder.handler(handler.dead_letter_table()).build().await.unwrap();
    outbox.migrate().await.unwrap();
    let running = outbox.start().await.unwrap();
    outbox.transaction(async |tx| outbox.schedule(tx, &placed("order-1", 1)).await).await.unwrap();
    until_empty(&outbox).await;
    running.shutdown().await;
    assert_eq!(ledger.steps(crate::ledger::Step::Began).len(), 1);
    outbox.admin().dead_letters(&Filter::all(), 0, 1).await.unwrap().remove(0).error
}

async fn in_new_database(stage: &Stage<PostgresTarget>, encoding: &str) -> String {
    let name = stage.unique();
    let run = async |sql| sqlx::raw_sql(AssertSqlSafe::<String>(sql)).execute(&stage.pool).await.unwrap();
    run(format!(
        "CREATE DATABASE {name} ENCODING '{encoding}' LOCALE_PROVIDER libc LOCALE 'C' TEMPLATE template0"
    ))
    .await;
    let pool = PgPool::connect_lazy_with((*stage.pool.connect_options()).clone().database(name));
    let error = dead_letter_through(stage, pool).await;
    run(format!("DROP DATABASE {name} WITH (FORCE)")).await;
    error
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn an_error_text_outside_the_encoding_is_escaped() {
    let stage = Stage::bare().await.unwrap();
    assert_eq!(in_new_database(&stage, "LATIN1").await, r"5 \u{20ac} short");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_reserved_word_can_name_the_schema() {
    let mut stage = Stage::bare().await.unwrap();
    stage.config.schema = Some("order".to_owned());
    assert_eq!(in_new_database(&stage, "UTF8").await, "5 € short");
}

/// `PGHOST=/directory` gives sqlx the directory as its host.
#[cfg(unix)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_socket_directory_can_be_the_host() {
    let stage = Stage::<PostgresTarget>::bare().await.unwrap();
    let options = (*stage.pool.connect_options()).clone();
    let server = (options.get_host().to_owned(), options.get_port());
    let directory = std::env::temp_dir().join(stage.unique());
    std::fs::create_dir(&directory).unwrap();
    let socket = tokio::net::UnixListener::bind(directory.join(format!(".s.PGSQL.{}", server.1))).unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = socket.accept().await {
            let mut server = tokio::net::TcpStream::connect(&server).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    let pool = PgPool::connect_lazy_with(options.host(directory.to_str().unwrap()));
    assert_eq!(dead_letter_through(&stage, pool.clone()).await, "5 € short");
    std::fs::remove_dir_all(directory).unwrap();
    Outbox::builder(pool).build().await.unwrap().check().await.expect_err("the socket is gone");
    stage.erase().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn an_unsupported_engine_is_named_before_any_table_is_created() {
    let mut stage = Stage::<PostgresTarget>::bare().await.unwrap();
    let schema = stage.unique().to_owned();
    let version = "version() RETURNS text RETURN 'CockroachDB CCL v24.1.0'";
    stage.execute(&format!("CREATE SCHEMA {schema}; CREATE FUNCTION {schema}.{version}")).await;
    stage.config.database.on_connect = vec![format!("SET search_path = {schema}, pg_catalog")];
    let outbox = stage.outbox([]).await;
    for error in [outbox.check().await.unwrap_err(), outbox.migrate().await.unwrap_err()] {
        assert!(error.to_string().contains("CockroachDB is not supported"), "{error}");
    }
    assert_eq!(stage.execute(&format!("SELECT FROM pg_tables WHERE schemaname = '{schema}'")).await, 0);
    stage.erase().await;
}
