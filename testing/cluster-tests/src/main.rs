//! A worker process: joins the cluster of a database and writes what its handlers do to a journal.
//!
//! `keylane-worker URL PREFIX JOURNAL MODE`, MODE `plain`, `transactional` or `deadly`, or one of them in claimed
//! mode: `claimed`, `claimed-transactional`, `claimed-deadly`; `steady` is `plain` with a long lease. `default` and
//! `default-transactional` have the default settings and breaker, also with `default-claimed` in claimed mode, and
//! `default-mail` adds a handler that always fails. Prints `ready`, shuts down gracefully at a line `stop` on
//! its input, takes other lines for the names of faults, and ends when its input closes. MODE `migrate` brings the tables
//! to the version of this build, and ends.

#![allow(clippy::print_stdout, reason = "the protocol with the test")]

use std::{error::Error, path::PathBuf, sync::Arc, time::Duration};

use keylane::{
    CircuitBreaker, Config, Delivery, Handler, HandlerError, Mode, Outbox, Registration, RetryPolicy,
    TransactionalHandler,
    database::{Database, Pool},
    sqlx::sqlite::SqliteConnectOptions,
    sqlx::{self, MySqlPool, PgPool, SqlitePool},
};
use keylane_checker::{CallKind, End};
use keylane_cluster_tests::{
    event::{DEADLY, Step},
    journal::{Calls, Identity},
    settings, sickness,
};
use tokio::io::{AsyncBufReadExt, BufReader};

/// How long a handler call takes.
const WORK: Duration = Duration::from_millis(2);

struct Plain(Arc<Calls>);

impl Handler for Plain {
    type Event = Step;

    async fn handle(&self, event: Step, delivery: &Delivery) -> Result<(), HandlerError> {
        sickness::pass_gate(&event).await;
        let call = sickness::connect(self.0.begin(CallKind::Single, delivery)?).await?;
        tokio::time::sleep(WORK).await;
        Ok(call.end(&[End::Ok])?)
    }
}

/// A handler whose target is down for all workers.
struct Mail;

impl Handler for Mail {
    type Event = Step;

    async fn handle(&self, _: Step, _: &Delivery) -> Result<(), HandlerError> {
        Err(HandlerError::new("the mail server is unavailable"))
    }
}

/// The handler that ends its process at the first step of one key.
struct Deadly(Plain);

impl Handler for Deadly {
    type Event = Step;

    async fn handle(&self, event: Step, delivery: &Delivery) -> Result<(), HandlerError> {
        if (event.key, event.step) == DEADLY {
            let _call = self.0.0.begin(CallKind::Single, delivery)?;
            std::process::abort();
        }
        self.0.handle(event, delivery).await
    }
}

/// Writes an effect row in the transaction of the completion. No constraint forbids a second row, so a second
/// effect shows.
struct InTransaction {
    calls: Arc<Calls>,
    insert: String,
}

macro_rules! transactional {
    ($database:ty) => {
        impl TransactionalHandler<$database> for InTransaction {
            type Event = Step;

            async fn handle(
                &self,
                event: Step,
                tx: &mut <$database as Database>::Connection,
                delivery: &Delivery,
            ) -> Result<(), HandlerError> {
                let call = self.calls.begin(CallKind::Transactional, delivery)?;
                let insert = sqlx::query(sqlx::AssertSqlSafe(self.insert.clone()));
                insert.bind(i64::from(event.key)).bind(i64::from(event.step)).execute(tx).await?;
                sickness::pass_gate(&event).await;
                tokio::time::sleep(WORK).await;
                Ok(call.end(&[End::Ok])?)
            }
        }
    };
}

transactional!(sqlx::Postgres);
transactional!(sqlx::MySql);
transactional!(sqlx::Sqlite);

async fn work<DB>(
    pool: sqlx::Pool<DB>,
    prefix: &str,
    journal: PathBuf,
    mode: &str,
    insert: &str,
) -> Result<(), Box<dyn Error>>
where
    DB: sqlx::Database + Database<Pool = sqlx::Pool<DB>>,
    sqlx::Pool<DB>: Pool<Database = DB>,
    InTransaction: TransactionalHandler<DB, Event = Step>,
{
    if mode == "migrate" {
        Outbox::builder(pool).config(settings::config(prefix)).build().await?.migrate().await?;
        return Ok(());
    }
    let calls = Arc::new(Calls::open(&journal)?);
    let identity = Identity(Arc::clone(&calls));
    let handler = match mode {
        _ if mode.ends_with("transactional") => {
            let insert = format!("INSERT INTO {prefix}effect (k, step) VALUES {insert}");
            Registration::transactional::<DB, _>("worker", InTransaction { calls, insert })
        }
        "deadly" | "claimed-deadly" => Registration::typed("worker", Deadly(Plain(calls))),
        _ => Registration::typed("worker", Plain(calls)),
    };
    let handler = match mode.starts_with("default") {
        true => handler.circuit_breaker(CircuitBreaker::default()),
        false => handler.retry(RetryPolicy::fixed(Duration::from_millis(50)).max_retries(1000)),
    };
    let mut config = match mode {
        "early" => settings::early(prefix),
        "steady" => settings::steady(prefix),
        _ if mode.starts_with("claimed") => settings::claimed(prefix),
        _ if mode.starts_with("default") => Config::default().table_prefix(prefix),
        _ => settings::config(prefix),
    };
    if mode.contains("claimed") {
        config.mode = Mode::Claimed;
    }
    let mail = (mode == "default-mail")
        .then(|| Registration::typed("mail", Mail).independent().circuit_breaker(CircuitBreaker::default()));
    let builder = Outbox::builder(pool.clone()).config(config).observer(identity);
    let outbox = builder.handler(handler).handlers(mail).build().await?;
    let running = outbox.start().await?;
    println!("ready {}", running.instance());
    let mut input = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = input.next_line().await? {
        if line == "stop" {
            let report = running.shutdown().await;
            println!("stopped {}", if report.graceful { "graceful" } else { "forced" });
            break;
        }
        sickness::begin(&line, &pool).await?;
        if line == sickness::GATE {
            println!("{line}");
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let filter = tracing_subscriber::EnvFilter::new("keylane=info");
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(false).init();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [url, prefix, journal, mode] = arguments.as_slice() else {
        return Err("usage: keylane-worker URL PREFIX JOURNAL MODE".into());
    };
    let journal = PathBuf::from(journal);
    match url.split(':').next() {
        Some("postgres") => work(PgPool::connect_lazy(url)?, prefix, journal, mode, "($1, $2)").await,
        Some("mysql") => work(MySqlPool::connect_lazy(url)?, prefix, journal, mode, "(?, ?)").await,
        _ => {
            let options: SqliteConnectOptions = url.parse()?;
            let options = options.busy_timeout(Duration::from_secs(5));
            work(SqlitePool::connect_lazy_with(options), prefix, journal, mode, "(?, ?)").await
        }
    }
}
