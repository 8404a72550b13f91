//! `keylane handlers retire --type`: removes one record type from a handler that stays.

use keylane::{
    RecordTypes,
    admin::{Admin, TypeBacklog},
};
use serde_json::json;

use super::{Outcome, retire::discard_in_rounds};
use crate::{
    output::{Format, plain, progress},
    settings::{Settings, Shard},
    suggestions::{Suggestions, quoted},
};

pub(super) struct RetireType<'a> {
    pub(super) admin: &'a Admin,
    pub(super) suggestions: &'a Suggestions,
    pub(super) handler: &'a str,
    pub(super) record_type: &'a str,
    pub(super) discard: bool,
}

impl RetireType<'_> {
    pub(super) async fn run(&self, settings: &Settings, shard: &Shard, format: Format) -> Outcome {
        let Self { admin, handler, record_type, discard, .. } = *self;
        if settings.is_url_overridden_by_environment(shard) {
            return Err("DATABASE_URL differs from relay.database_url and may lead to another outbox, so nothing was \
                        done: unset DATABASE_URL, and pass --database-url if you need another URL"
                .into());
        }
        let published = admin.published_types(handler).await?;
        let is_skipped = self.check_routes(settings, &published)?;
        // An entry that was published before the relay began to skip can still be removed.
        if is_skipped && (discard || !published.iter().any(|other| other == record_type)) {
            // A command in an error gets the other options when it is printed.
            let remedy = self.discard_failed(Suggestions::default()).await;
            let problem = format!(
                "relay.unrouted is \"skip\", so {handler} takes every type, and nothing was done: once reloaded without the route, \
                 the relay drops all records of {record_type} except failed ones; {remedy}"
            );
            return Err(plain(&problem).into());
        }
        if !admin.retire_type(handler, record_type).await?
            && admin.count_type(handler, record_type).await? == TypeBacklog::default()
        {
            return Err(format!(
                "the type {record_type:?} is neither published for {handler:?} nor has records: see `keylane handlers`"
            )
            .into());
        }
        let bar = progress();
        if discard {
            let round = async || {
                admin.discard_type(handler, record_type, |count| bar.inc(count as u64)).await.map(drop)
            };
            discard_in_rounds(admin, shard.config.schedule.route_refresh, round).await?;
        }
        let discarded = bar.position();
        bar.finish_and_clear();
        self.report(discarded, format).await
    }

    /// The advice for a type that the handler still takes as part of a pattern.
    async fn discard_failed(&self, suggestions: Suggestions) -> String {
        let command = format!(
            "keylane failed discard --handler {} --type {} --yes",
            quoted(self.handler),
            quoted(self.record_type)
        );
        let command = suggestions.pinned(self.admin).await.apply(&command);
        format!("to delete the failed records permanently, which unblocks their keys, run `{command}`")
    }

    /// The database does not know which route a record would take, and no relay may be running to say so. Returns whether
    /// the relay skips the type.
    #[cfg(feature = "relay")]
    fn check_routes(&self, settings: &Settings, published: &[String]) -> Result<bool, String> {
        crate::relay::check_retirement(settings, self.handler, self.record_type, published)
    }

    #[cfg(not(feature = "relay"))]
    fn check_routes(&self, settings: &Settings, _: &[String]) -> Result<bool, String> {
        if settings.relay.as_ref().is_some_and(|relay| relay.contains_key("route")) {
            return Err(
                "this binary cannot read the routes of the settings: install it with --features relay"
                    .to_owned(),
            );
        }
        Ok(false)
    }

    async fn report(&self, discarded: u64, format: Format) -> Outcome {
        let Self { admin, handler, record_type, discard, .. } = *self;
        let TypeBacklog { retired: left, spared, .. } = admin.count_type(handler, record_type).await?;
        let published = admin.published_types(handler).await?;
        if published.iter().any(|other| other == record_type) {
            return Err(format!(
                "{record_type:?} was published again meanwhile, after {discarded} records were discarded: remove it from \
                 the settings of every relay and migration, and run this again"
            )
            .into());
        }
        if format.json {
            let line = json!({
                "id": handler, "type": record_type, "state": "retired", "discarded": discarded, "spared": spared, "left": left,
            });
            println!("{line}");
        } else {
            let records = if discard { format!("discarded: {discarded}") } else { format!("kept: {left}") };
            println!(
                "{} is retired from {}; records {records}; spared: {spared}",
                plain(record_type),
                plain(handler)
            );
        }
        if let Some(wider) = published.iter().find(|other| RecordTypes::types([*other]).takes(record_type)) {
            let mut warning =
                format!("{handler} is still published for {wider}, which includes {record_type}");
            if discard && spared > 0 {
                warning += &format!(
                    "; retire that pattern or, {}",
                    self.discard_failed(self.suggestions.clone()).await
                );
            }
            eprintln!("keylane: warning: {}", plain(&warning));
        }
        if discard && left > 0 {
            return Err(format!(
                "records that were scheduled meanwhile: {left}; stop the producers of the type, and run this again"
            )
            .into());
        }
        Ok(())
    }
}
