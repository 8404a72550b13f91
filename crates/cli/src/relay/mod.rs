//! `keylane relay`: joins the cluster and relays records by the routes of a file.

mod check;
mod config;
mod guard;
mod health;
mod kind;
mod log;
mod plan;
mod report;
mod retirement;
mod routes;
mod shards;
mod start;
mod target;
mod targets;
mod workers;

use std::{error::Error, path::Path, process::ExitCode};

pub(crate) use self::retirement::check_retirement;
use self::{
    health::HealthServer,
    plan::{Plan, Source},
    shards::Shards,
    workers::Ended,
};
use crate::{
    database, rights,
    settings::{Choice, Settings, Shard},
    signals::{Asked, Signals},
};

/// Relays records by the routes of a file until a signal ends it.
#[derive(Debug, clap::Args)]
pub(crate) struct Command {
    /// Checks settings, database, privileges, brokers and topics, printing a line for each. Exits with 1 if
    /// any check fails.
    #[arg(long)]
    check: bool,
    /// Prints the checks as one JSON object per line.
    #[arg(long, requires = "check")]
    json: bool,
}

/// Checks or relays.
///
/// # Errors
/// What keeps the relay from starting.
pub(crate) async fn run(
    command: &Command,
    choice: &Choice,
    file: Option<&Path>,
) -> Result<ExitCode, Box<dyn Error + Send + Sync>> {
    let file = file.ok_or("keylane relay needs --config FILE with a table [relay]: see docs/relay.md")?;
    let source = Source { choice: choice.clone(), file: file.to_owned() };
    if command.check {
        return Ok(check::run(&source, command.json).await);
    }
    let plan = Plan::read(&source)?;
    log::begin(plan.relay.log);
    // This comes first, so that a signal asks for an orderly end from now on.
    let mut signals = Signals::listen()?;
    let mut workers = Shards::default();
    let health = match plan.relay.health {
        Some(address) => {
            crate::metrics::install()?;
            Some(HealthServer::listen(address, workers.health()).await?)
        }
        None => None,
    };
    let address = health.as_ref().map(|server| tracing::field::display(server.address()));
    let version = env!("CARGO_PKG_VERSION");
    tracing::info!(target: "keylane_relay", version, routes = plan.relay.route.len(), health = address, "relay starting");
    workers.begin(plan.open_to_relay().await?);
    let ended = loop {
        tokio::select! {
            asked = signals.next() => match asked {
                Asked::Stop(_) => break None,
                Asked::Reload => reload(&source, &mut workers).await,
            },
            ended = workers.run() => break Some(ended),
        }
    };
    if let Some(ended) = ended {
        tokio::select! {
            _ = workers.stop() => {}
            _ = signals.stop() => {}
        }
        return ended.code();
    }
    tracing::info!(target: "keylane_relay", "relay stopping; finishing deliveries in flight");
    tokio::select! {
        ended = workers.stop() => ended.code(),
        number = signals.stop() => {
            tracing::warn!(target: "keylane_relay", "second signal received; exiting immediately");
            // A shell reports a process that a signal has ended with this code.
            Ok(ExitCode::from(128_u8.saturating_add(number)))
        }
    }
}

/// Lists the relay in the table in which producers look up handlers.
///
/// # Errors
/// A mistake in the settings, or an error of the database.
pub(crate) async fn publish(settings: &Settings, shard: &Shard) -> Result<(), Box<dyn Error + Send + Sync>> {
    let database_url = shard.name.is_none().then(|| shard.url.clone());
    let choice = Choice { database_url, shard: shard.name.clone(), is_inherited: false };
    for opened in Plan::of(settings, &choice, "the file")?.open().await? {
        opened.outbox.follow().await?;
        opened.outbox.publish_handlers().await?;
    }
    Ok(())
}

/// Checks what can be checked of settings without a connection and without a client of Kafka.
///
/// # Errors
/// The mistake, as a sentence.
pub(crate) fn check_settings(settings: &Settings, file: &Path) -> Result<(), String> {
    let plan = Plan::of(settings, &Choice::default(), &file.display().to_string())
        .map_err(|error| error.to_string())?;
    let problem = plan.relay.groups().err().or(plan.ignored);
    problem.map_or(Ok(()), |problem| Err(plan.secrets.redact(&problem)))
}

/// Reads the settings of the file again. If they are invalid, the old ones stay in force.
async fn reload(source: &Source, workers: &mut Shards) {
    let opened = async { Plan::read(source)?.open_to_relay().await };
    match opened.await {
        Ok(opened) => {
            tracing::info!(target: "keylane_relay", "configuration reloaded; new workers take over");
            workers.begin(opened);
        }
        Err(error) => {
            let problem = error.to_string();
            tracing::error!(target: "keylane_relay", problem, "new configuration rejected; keeping the current one");
        }
    }
}

impl Ended {
    /// The exit code.
    fn code(self) -> Result<ExitCode, Box<dyn Error + Send + Sync>> {
        match self {
            Self::Graceful => {
                tracing::info!(target: "keylane_relay", "relay stopped");
                Ok(ExitCode::SUCCESS)
            }
            Self::Forced { cancelled } => {
                tracing::warn!(
                    target: "keylane_relay", cancelled,
                    "shutdown timed out: the other replicas deliver the rest"
                );
                Ok(ExitCode::FAILURE)
            }
            Self::NotStarted(error) => Err(error),
            Self::Died(problem) => Err(format!("the workers have ended: {problem}").into()),
        }
    }
}
