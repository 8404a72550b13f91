//! The commands that show and steer a running outbox.

mod combined;
mod discard;
mod erase;
mod explain;
mod history;
mod instances;
mod keys;
mod publish;
mod replay;
mod retire;
mod rows;
mod status;

use std::{error::Error, process::ExitCode};

use clap::Subcommand;
use keylane::admin::Admin;

pub(crate) use self::{publish::publish_command, status::Status};
use crate::{
    database::AnyOutbox,
    output::{Format, plain},
    settings::{Settings, Shard},
    suggestions::Suggestions,
};

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Explains why a key, record or event has not been delivered, and which command fixes it. Also shows a key's history.
    Explain(explain::Explain),
    /// Lists keys that are waiting, blocked ones first.
    Keys(keys::Keys),
    /// Lists partitions with their owners and lag.
    Partitions(Format),
    /// Lists and drains workers.
    Instances(instances::Instances),
    /// Lists, pauses, resumes, retires and publishes handlers, and discards their backlogs.
    Handlers {
        #[command(subcommand)]
        action: Option<Handlers>,
        #[command(flatten)]
        format: Format,
    },
    /// Delivers archived or kept records again, in order per key.
    ///
    /// The handler runs again, so the writes of a transactional handler repeat too, unless it skips events that it has seen.
    Replay(replay::Replay),
    /// Deletes a key from every table, and waits until no worker can deliver its records.
    Erase(erase::Erase),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Handlers {
    /// Lists handlers with their backlog and their last five minutes (the default).
    List,
    /// Stops delivery to a handler and its named group on all workers. Events are still scheduled.
    Pause { id: String },
    /// Ends a pause.
    Resume { id: String },
    /// Deletes the undelivered records of a handler, including delayed ones. Pause it first, if a live worker has it.
    ///
    /// Nothing is deleted until those workers have confirmed the pause, which takes a few of their poll intervals.
    Discard(discard::Discard),
    /// Stops scheduling events for a handler, or for one of its types. Its records stay, unless --discard is given.
    ///
    /// Producers fail to schedule a type that has lost its last handler, so run this with --dry-run first.
    ///
    /// Retiring the former id of a renamed handler completes the rename. Do that only once no rollback can follow. The alias may stay.
    Retire(retire::Retire),
    /// Schedules events for a handler again. This undoes `retire`.
    Publish {
        id: String,
        /// A record type, in which * stands for any text. Repeatable.
        #[arg(long = "type", value_name = "TYPE", required = true)]
        record_types: Vec<String>,
    },
}

impl Command {
    pub(crate) async fn run(
        self,
        outbox: &dyn AnyOutbox,
        settings: &Settings,
        shard: &Shard,
        suggestions: &Suggestions,
    ) -> Outcome<ExitCode> {
        let admin = &outbox.admin();
        match self {
            Self::Explain(explain) => explain.run(admin, suggestions).await?,
            Self::Erase(erase) => erase.run(admin).await?,
            Self::Keys(keys) => keys.run(admin).await?,
            Self::Replay(replay) => replay.run(admin).await?,
            Self::Partitions(format) => {
                format.print(&rows::partitions(&admin.overview().await?), rows::PARTITIONS)
            }
            Self::Instances(instances) => instances.run(admin).await?,
            Self::Handlers { action, format } => {
                action.unwrap_or(Handlers::List).run(admin, settings, shard, suggestions, format).await?
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Handlers {
    async fn run(
        self,
        admin: &Admin,
        settings: &Settings,
        shard: &Shard,
        suggestions: &Suggestions,
        format: Format,
    ) -> Outcome {
        let (done, id, needs, state) = match self {
            Self::List => {
                let columns =
                    format!("handler state group {} {} record_types", rows::BACKLOG, rows::ACTIVITY);
                format.print(&rows::handlers(&admin.overview().await?), &columns);
                return Ok(());
            }
            Self::Discard(discard) => {
                return discard.run(admin, &shard.relay_handler, suggestions, format).await;
            }
            Self::Pause { id } => (admin.pause_handler(&id).await?, id, "published", "paused"),
            Self::Resume { id } => (admin.resume_handler(&id).await?, id, "paused", "resumed"),
            Self::Publish { id, record_types } => {
                admin.publish_handler(&id, &record_types).await?;
                (true, id, "", "published")
            }
            Self::Retire(retire) => {
                return retire.run(retire::Context { admin, settings, shard, suggestions, format }).await;
            }
        };
        if !done {
            return Err(format!("no handler {id:?} is {needs}: see `keylane handlers`").into());
        }
        confirm(format, &id, state);
        Ok(())
    }
}

fn confirm(format: Format, id: &str, state: &str) {
    match format.json {
        true => println!("{}", serde_json::json!({ "id": id, "state": state })),
        false => println!("{} is {state}", plain(id)),
    }
}
