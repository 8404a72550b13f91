//! `keylane instances`.

use clap::Subcommand;
use keylane::admin::{Admin, InstanceId, InstanceState};

use super::{Outcome, confirm, rows};
use crate::output::Format;

/// The most instances that are listed besides the members.
const ENDED: usize = 1_000;

#[derive(Debug, clap::Args)]
pub(crate) struct Instances {
    #[command(subcommand)]
    action: Option<Action>,
    /// Also lists the latest 1000 that have stopped or were evicted.
    #[arg(long, global = true)]
    all: bool,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Lists workers that have neither stopped nor been evicted (the default).
    List,
    /// Asks a worker to finish its calls, hand over its partitions and stop.
    Drain {
        /// Its id, or its name if only one active worker has it.
        id: String,
    },
}

impl Instances {
    pub(super) async fn run(self, admin: &Admin) -> Outcome {
        let Some(Action::Drain { id }) = &self.action else { return self.list(admin).await };
        let id = match id.parse() {
            Ok(id) => id,
            Err(_) => named(admin, id).await?,
        };
        if !admin.drain(id).await? {
            if rows::ejected(&admin.overview().await?).any(|worker| worker.instance.id == id) {
                return Err(
                    format!("{id} has ejected itself and will rejoin: stop its process instead").into()
                );
            }
            let remedy = "see `keylane instances`; in claimed mode, stop its process instead";
            return Err(format!("{id} is not an active member: {remedy}").into());
        }
        confirm(self.format, &id.to_string(), "draining");
        Ok(())
    }

    async fn list(&self, admin: &Admin) -> Outcome {
        let overview = admin.overview().await?;
        let mut ended = admin.instances(overview.workers.len() + ENDED).await?;
        let mut listed = rows::instances(&overview);
        ended.retain(|instance| {
            let id = instance.id.to_string();
            listed.iter().all(|row| row["instance"] != id)
        });
        listed.extend(ended.iter().filter(|_| self.all).map(rows::instance));
        self.format.print(&listed, rows::INSTANCES);
        let dead = ended.iter().filter(|instance| instance.state == InstanceState::Dead).count();
        if dead > 0 && !self.all && !self.format.json {
            eprintln!("dead instances: {dead}; --all lists them");
        }
        Ok(())
    }
}

async fn named(admin: &Admin, name: &str) -> Outcome<InstanceId> {
    let overview = admin.overview().await?;
    let active = overview
        .workers
        .iter()
        .filter(|worker| worker.live && worker.instance.state == InstanceState::Active);
    let mut ids =
        Vec::from_iter(active.filter(|worker| worker.instance.name == name).map(|worker| worker.instance.id));
    if ids.is_empty() {
        ids.extend(rows::ejected(&overview).filter(|of| of.instance.name == name).map(|of| of.instance.id));
    }
    match ids[..] {
        [id] => Ok(id),
        [] => Err(format!("no active instance has the id or name {name:?}: see `keylane instances`").into()),
        _ => {
            let ids = Vec::from_iter(ids.iter().map(InstanceId::to_string)).join(", ");
            Err(format!("several instances are named {name:?}: give one of the ids {ids}").into())
        }
    }
}
