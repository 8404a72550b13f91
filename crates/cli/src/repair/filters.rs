//! The conditions that select failed records, held records or dead letters.

use keylane::{
    RecordId, RecordTypes, StoreError,
    admin::{Admin, FailureSummary, Filter, Stage},
    partition::Partition,
};

use super::target::Target;
use crate::handler_names::warn_if_unknown;

/// How many are read at once.
const AT_ONCE: usize = 1_000;

/// A filter. All given conditions must hold.
#[derive(Debug, clap::Args)]
pub(crate) struct Filters {
    /// Only for this handler.
    #[arg(long, value_name = "ID")]
    handler: Option<String>,
    /// Only for this record key.
    #[arg(long)]
    key: Option<String>,
    /// Only in this partition, 0 to 255.
    #[arg(long, value_name = "NUMBER", value_parser = partition)]
    partition: Option<Partition>,
    /// Only of this record type, in which * stands for any text.
    #[arg(long = "type", value_name = "TYPE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    record_type: Option<String>,
    /// Only if the last error contains this text, in the same case.
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    error: Option<String>,
    /// Only in this group of errors, as `groups` prints it.
    #[arg(long, value_name = "ID")]
    group: Option<String>,
    /// For `failed`: the records that wait for a retry, for their due time, or for their turn, instead of the failed ones.
    #[arg(long, value_parser = ["retrying", "scheduled", "deferred"])]
    state: Option<String>,
}

/// The names of the conditions as arguments.
pub(super) const CONDITIONS: [&str; 6] = ["handler", "key", "partition", "record_type", "error", "group"];

impl Filters {
    /// The target of the command, or the one that `--state` selects.
    pub(super) fn target(&self, of_command: Target) -> Result<Target, &'static str> {
        match self.state.as_deref() {
            None => Ok(of_command),
            Some(_) if of_command != Target::Failed => Err("--state is only for `keylane failed`"),
            Some("retrying") => Ok(Target::Waiting(Stage::Retrying)),
            Some("deferred") => Ok(Target::Deferred),
            Some(_) => Ok(Target::Waiting(Stage::Scheduled)),
        }
    }

    /// The conditions that the database applies.
    pub(super) fn filter(&self) -> Filter {
        let mut filter = Filter::all();
        if let Some(handler) = &self.handler {
            filter = filter.handler(handler.as_str());
        }
        if let Some(key) = &self.key {
            filter = filter.key(key.as_str());
        }
        self.partition.into_iter().fold(filter, Filter::partition)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.handler.is_none() && self.key.is_none() && self.partition.is_none() && !self.is_in_memory()
    }

    /// Whether there is a condition that the database does not apply.
    pub(super) fn is_in_memory(&self) -> bool {
        self.record_type.is_some() || self.error.is_some() || self.group.is_some()
    }

    /// Passes the first `most` matches above `after` to `keep`, in id order, and returns its results.
    pub(super) async fn matching<T>(
        &self,
        (admin, target): (&Admin, Target),
        mut after: RecordId,
        most: usize,
        keep: impl Fn(FailureSummary) -> T,
    ) -> Result<Vec<T>, StoreError> {
        let (filter, mut found) = (self.filter(), Vec::new());
        while found.len() < most {
            let wanted = most - found.len();
            let page = target
                .summaries(
                    admin,
                    &filter,
                    after,
                    if self.is_in_memory() { AT_ONCE } else { wanted.min(AT_ONCE) },
                )
                .await?;
            let Some(last) = page.last() else { break };
            after = last.id;
            found.extend(page.into_iter().filter(|failure| self.fits(failure)).take(wanted).map(&keep));
        }
        // Slow retries are sought after the failed records, which have warned already.
        self.explain_if(found.is_empty() && target != Target::SlowRetries, admin).await;
        Ok(found)
    }

    /// An empty result may come from a misspelt handler.
    pub(super) async fn explain_if(&self, is_empty: bool, admin: &Admin) {
        warn_if_unknown(admin, self.handler.as_deref().filter(|_| is_empty)).await;
    }

    fn fits(&self, failure: &FailureSummary) -> bool {
        self.record_type
            .as_ref()
            .is_none_or(|pattern| RecordTypes::types([pattern]).takes(&failure.record_type))
            && self.error.as_ref().is_none_or(|text| failure.error.contains(text))
            && self.group.as_ref().is_none_or(|group| failure.is_in_group(group))
    }
}

fn partition(text: &str) -> Result<Partition, &'static str> {
    text.parse().ok().and_then(Partition::new).ok_or("it must be a number from 0 to 255")
}
