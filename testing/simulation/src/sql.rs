//! Plays a plan on a real database. Triggers journal every write, and the journal is merged into the history at the end,
//! so the checker judges the same events as on the model. The server must share this machine's clock.

mod deletions;
mod drivers;
mod journal;
mod merge;
mod proxy;

use std::time::{Duration, SystemTime};

use keylane::{Outbox, rules::cluster::lease};
use keylane_checker::{Event, Judge, Report};
use keylane_testkit::outbox::target::{MariaDbTarget, MySqlTarget, PostgresTarget, SqlTarget, SqliteTarget};
use uuid::Uuid;

use self::drivers::Driver;
use crate::{
    fault::Kind,
    node::runtime,
    plan::{Plan, Server},
    recorder::Keep,
    time::TRUE,
    world::play_on,
};

const LONGEST_RUN: Duration = Duration::from_secs(20);

/// A database of `dev/services`, or a temporary file.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Engine {
    Postgres,
    Mariadb,
    Mysql,
    Sqlite,
}

impl Engine {
    /// Plays a seed. It decides the plan, but not the timing.
    ///
    /// # Errors
    /// The violation, and the file with the history.
    pub fn verdict(self, seed: u64) -> Result<Report, String> {
        let verdict = match self {
            Self::Postgres => verdict::<PostgresTarget>,
            Self::Mariadb => verdict::<MariaDbTarget>,
            Self::Mysql => verdict::<MySqlTarget>,
            Self::Sqlite => verdict::<SqliteTarget>,
        };
        verdict(seed).map_err(|error| error.to_string())
    }
}

fn verdict<T: SqlTarget<Db: Driver>>(seed: u64) -> Result<Report, Box<dyn std::error::Error>> {
    let (runtime, unique) = (runtime(seed, false), format!("s{:012x}", Uuid::now_v7().as_u128() % (1 << 48)));
    let (mut plan, tables) = (in_real_time(Plan::draw(seed)), T::tables(&unique));
    for config in plan.tuned.iter_mut().chain([&mut plan.config]) {
        config.schema = tables.schema().map(str::to_owned);
        config.table_prefix = tables.prefix().to_owned();
    }
    let qualifier = tables.qualifier();
    let pool = runtime.block_on(T::open(&unique)).ok_or("the server is unavailable")?;
    runtime.block_on(async {
        Outbox::builder(pool.clone()).config(plan.config.clone()).build().await?.migrate().await?;
        let mut conn = T::connection(&pool).await;
        for statement in journal::statements(&T::Db::SYNTAX) {
            T::execute(&mut conn, statement.replace("{outbox}", &qualifier)).await?;
        }
        Ok::<_, Box<dyn std::error::Error>>(())
    })?;
    let (url, epoch) = (T::Db::url(&pool), SystemTime::now());
    let is_file = url.starts_with("sqlite");
    plan.faults.retain(|fault| !is_file || !fault.is_of_network());
    plan.server = Some(Server { url, qualifier: qualifier.clone(), is_file, epoch });
    let outcome = play_on::<T::Db>(&plan, Keep::Events);
    let lines = |table| runtime.block_on(T::Db::texts(&pool, format!("SELECT line FROM {qualifier}{table}")));
    let (entries, effects) = (journal::parse(&lines("journal")?, epoch)?, lines("effect")?);
    runtime.block_on(T::erase(&pool, &unique));
    let history =
        merge::merge(outcome.history, entries, &effects, plan.longest(|config| config.database.call_timeout));
    let mut judge = Judge::new(plan.expect());
    let judged = history.iter().try_for_each(|event| judge.take(event));
    judged.and(outcome.verdict).and_then(|_| judge.finish()).or_else(|violation| {
        let file = std::env::temp_dir().join(format!("keylane-{seed}-{unique}.jsonl"));
        let lines = history.iter().map(serde_json::to_string::<Event>);
        std::fs::write(&file, lines.collect::<Result<Vec<_>, _>>()?.join("\n"))?;
        std::fs::write(file.with_extension("txt"), format!("{violation}\n{plan:#?}"))?;
        Err(format!("{violation}\nhistory: {}", file.display()).into())
    })
}

/// The same plan without what only the model can do, and with so little memory that most backlogs exceed it.
fn in_real_time(mut plan: Plan) -> Plan {
    let speedup = (plan.run.as_secs() / LONGEST_RUN.as_secs()) as u32 + 1;
    (plan.run, plan.pause) = (plan.run / speedup, plan.pause / speedup);
    plan.faults.retain(|fault| {
        !matches!(fault.kind, Kind::FailOver | Kind::Cut(_) | Kind::Sick(..) | Kind::Rows(..) | Kind::Lanes)
    });
    plan.faults.iter_mut().for_each(|fault| fault.at /= speedup);
    plan.rates.fill(TRUE);
    // Bounds in time would judge the machine, and a handler could not tell a replayed record from its original.
    (plan.rests, plan.features.replays, plan.turn) = (false, false, Duration::from_millis(150));
    // Nor could it name the event of a tick, whose id the library draws.
    plan.features.period = None;
    // A call of the model is one round trip, whereas a real one takes up to twenty.
    plan.latency /= 10;
    for config in plan.tuned.iter_mut().chain([&mut plan.config]) {
        config.retry.max_unavailable /= speedup;
        config.database.call_timeout += Duration::from_secs(1);
        config.cluster.stale_instance_timeout += Duration::from_secs(1);
        let (delivery, call_timeout) = (&mut config.delivery, config.database.call_timeout);
        delivery.claim_lease = delivery.claim_lease.max(2 * call_timeout);
        let longest = lease::longest_hold(delivery.handler_timeout, call_timeout, true);
        config.cluster.handover_timeout = config.cluster.handover_timeout.max(longest);
        delivery.batch_size = delivery.batch_size.div_ceil(4);
        delivery.max_in_flight = delivery.max_in_flight.div_ceil(4).max(8);
    }
    plan
}
