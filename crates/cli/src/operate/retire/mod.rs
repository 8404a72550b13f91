//! `keylane handlers retire`: stops scheduling events for a handler or one of its types, and can discard their records.

mod handler;
mod one_type;
mod preview;
mod rounds;
mod warnings;

use clap::builder::NonEmptyStringValueParser;
use keylane::admin::Admin;

use super::Outcome;
use crate::{
    output::Format,
    settings::{Settings, Shard},
    suggestions::Suggestions,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Retire {
    /// The handler's id, as `keylane handlers` lists it.
    id: String,
    /// Only this type or pattern, as it was published. Refused while a live worker or a route of --config takes it.
    ///
    /// Records that another published type of the handler matches are spared.
    #[arg(long = "type", value_name = "TYPE", value_parser = NonEmptyStringValueParser::new())]
    record_type: Option<String>,
    /// Also deletes its undelivered records permanently, including delayed ones. If the handler or type was renamed or will
    /// return, deploy it instead. Without --type, this is refused while a live worker has the handler.
    #[arg(long)]
    discard: bool,
    /// Changes nothing. Counts the records, says whether producers would fail or a rename would be completed, and prints the
    /// command that does it.
    #[arg(long)]
    dry_run: bool,
}

/// The outbox that a retirement acts on, and how it reports.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) admin: &'a Admin,
    pub(super) settings: &'a Settings,
    pub(super) shard: &'a Shard,
    pub(super) suggestions: &'a Suggestions,
    pub(super) format: Format,
}

impl Retire {
    pub(super) async fn run(&self, context: Context<'_>) -> Outcome {
        // The preview and the retirement share their checks, so that they refuse the same.
        let retirement = match &self.record_type {
            Some(record_type) => one_type::check(self, record_type, context).await?,
            None => handler::check(self, context.admin).await?,
        };
        if self.dry_run {
            return preview::print(self, &retirement, context).await;
        }
        match &self.record_type {
            Some(record_type) => one_type::retire(self, record_type, &retirement, context).await,
            None => handler::retire(self, &retirement, context).await,
        }
    }
}

impl Context<'_> {
    /// Adds the options that select this outbox to a command.
    async fn complete(&self, command: &str) -> String {
        self.suggestions.clone().pinned(self.admin).await.apply(command)
    }
}

fn is_pattern(record_type: &str) -> bool {
    record_type.contains('*')
}
