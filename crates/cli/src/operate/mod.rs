//! The commands that show and steer a running outbox.

mod combined;
mod explain;
mod keys;
mod replay;
mod retire;
mod rows;
mod status;

use std::{error::Error, process::ExitCode};

use clap::Subcommand;
use keylane::admin::InstanceId;

pub(crate) use self::status::Status;
use crate::{
    database::AnyOutbox,
    output::{Format, plain},
};

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Explains why a key or record has not been delivered, and which command fixes it.
    Explain(explain::Explain),
    /// Lists keys that are waiting, blocked ones first.
    Keys(keys::Keys),
    /// Lists partitions with their owners and lag.
    Partitions(Format),
    /// Lists and drains workers.
    Instances {
        #[command(subcommand)]
        action: Option<Instances>,
        #[command(flatten)]
        format: Format,
    },
    /// Lists, pauses, resumes and retires handlers.
    Handlers {
        #[command(subcommand)]
        action: Option<Handlers>,
        #[command(flatten)]
        format: Format,
    },
    /// Delivers archived or kept records again, in order per key.
    Replay(replay::Replay),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Instances {
    /// Lists workers that have neither left nor been evicted (the default).
    List,
    /// Asks a worker to finish its calls, hand over its partitions and stop.
    Drain { id: InstanceId },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Handlers {
    /// Lists handlers with their backlog and their last five minutes (the default).
    List,
    /// Stops delivery to a handler and its group on all workers. Events are still scheduled.
    Pause { id: String },
    /// Ends a pause.
    Resume { id: String },
    /// Stops scheduling events for a handler. Its records stay, unless --discard is given.
    Retire {
        id: String,
        /// Also deletes its undelivered records, which unblocks their keys. Refused while a live worker has the handler.
        #[arg(long)]
        discard: bool,
    },
}

impl Command {
    pub(crate) async fn run(self, outbox: &dyn AnyOutbox) -> Outcome<ExitCode> {
        let admin = &outbox.admin();
        match self {
            Self::Explain(explain) => explain.run(admin).await?,
            Self::Keys(keys) => keys.run(admin).await?,
            Self::Replay(replay) => replay.run(admin).await?,
            Self::Partitions(format) => format.print(&rows::partitions(&admin.overview().await?), rows::PARTITIONS)?,
            Self::Instances { action: Some(Instances::Drain { id }), format } => match admin.drain(id).await? {
                true => confirm(format, &id.to_string(), "draining"),
                false => return Err(format!(
                    "{id} is not an active member: see `keylane instances`; in claimed mode, stop its process instead"
                ).into()),
            },
            Self::Instances { format, .. } => format.print(&rows::instances(&admin.overview().await?), rows::INSTANCES)?,
            Self::Handlers { action, format } => action.unwrap_or(Handlers::List).run(outbox, format).await?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Handlers {
    async fn run(self, outbox: &dyn AnyOutbox, format: Format) -> Outcome {
        let admin = &outbox.admin();
        let (done, id, needs, state) = match self {
            Self::List => {
                let columns = format!("handler state {} {} record_types", rows::BACKLOG, rows::ACTIVITY);
                return Ok(format.print(&rows::handlers(&admin.overview().await?), &columns)?);
            }
            Self::Pause { id } => (admin.pause_handler(&id).await?, id, "published", "paused"),
            Self::Resume { id } => (admin.resume_handler(&id).await?, id, "paused", "resumed"),
            Self::Retire { id, discard: true } => {
                return retire::with_records(admin, &id, outbox.config().schedule.route_refresh, format)
                    .await;
            }
            Self::Retire { id, .. } => (admin.retire_handler(&id).await?, id, "published", "retired"),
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
