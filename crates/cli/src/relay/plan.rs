//! The plan of a relay, from the file and the command line.

use std::path::PathBuf;

use keylane::Config;
use toml::Table;

use super::{config::RelayConfig, database::Opened, kind::Kind};
use crate::settings::{Choice, Secrets, Settings, Shard};

/// The address from the environment or the command line, and the file.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) choice: Choice,
    pub(crate) file: PathBuf,
}

/// Everything that is needed to build the workers of a relay.
pub(crate) struct Plan {
    pub(crate) config: Config,
    pub(crate) relay: RelayConfig,
    pub(crate) shards: Vec<Shard>,
    pub(crate) secrets: Secrets,
    /// A mistake in a table that no route uses.
    pub(super) ignored: Option<String>,
}

/// Why there is no plan. The text contains no secrets.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct PlanError(pub(crate) String);

impl Plan {
    /// Reads the file and checks all that can be checked without a connection.
    ///
    /// # Errors
    /// The mistake, as a sentence.
    pub(crate) fn read(source: &Source) -> Result<Self, PlanError> {
        let settings = Settings::read(Some(&source.file)).map_err(|error| PlanError(error.to_string()))?;
        Self::of(&settings, &source.choice, &source.file.display().to_string())
    }

    /// The plan of settings that were read.
    ///
    /// # Errors
    /// As above.
    pub(crate) fn of(settings: &Settings, choice: &Choice, file: &str) -> Result<Self, PlanError> {
        let (config, mut secrets) = (settings.config.clone(), settings.secrets.clone());
        let relay = settings.relay.clone();
        let relay =
            relay.ok_or_else(|| PlanError(format!("{file} has no table [relay]: see docs/relay.md")))?;
        let key =
            if relay.contains_key("shards") || choice.shard.is_some() { "" } else { "relay.database_url: " };
        let (relay, ignored) = read_relay(relay, &secrets)?;
        let shards = settings.shards(choice).map_err(|problem| PlanError(format!("{key}{problem}")))?;
        if shards.is_empty() {
            return Err(PlanError(
                "give relay.database_url in the file, --database-url, or set DATABASE_URL".to_owned(),
            ));
        }
        shards.iter().for_each(|shard| secrets.keep("DATABASE_URL", &shard.url));
        config.validate().map_err(|error| PlanError(error.to_string()))?;
        if relay.is_fair() && config.delivery.tenant_separator.is_none() {
            let problem = "fair = true sends each record's tenant, but no record has one: set delivery.tenant_separator";
            return Err(PlanError(problem.to_owned()));
        }
        Ok(Self { config, relay, shards, secrets, ignored })
    }

    /// Settings that are ignored.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let of_urls =
            self.shards.iter().flat_map(|shard| shard.warnings.iter().map(|warning| shard.says(warning)));
        of_urls.chain(self.ignored.clone())
    }

    /// The outbox of each database, with the relay as its handler. It does not connect.
    ///
    /// # Errors
    /// A mistake in the routes, or settings that contradict each other.
    pub(crate) async fn open(&self) -> Result<Vec<Opened>, PlanError> {
        for warning in self.warnings() {
            tracing::warn!(target: "keylane_relay", "{warning}");
        }
        let mut databases = Vec::new();
        for shard in &self.shards {
            let breaker = shard.config.delivery.circuit_breaker.as_ref();
            let registrations = self.relay.registrations(breaker).map_err(|problem| self.error(&problem))?;
            let opened = Opened::new(shard, registrations).await;
            databases.push(opened.map_err(|error| self.error(&shard.says(error)))?);
        }
        Ok(databases)
    }

    /// Like [`Plan::open`], but refuses a shadowed route, whose events would silently go to another target.
    ///
    /// # Errors
    /// As above.
    pub(crate) async fn open_to_relay(&self) -> Result<Vec<Opened>, PlanError> {
        match self.relay.shadowed_routes().into_iter().next() {
            Some((number, problem)) => Err(self.error(&format!("relay.route {number}: {problem}"))),
            None => self.open().await,
        }
    }

    fn error(&self, problem: &str) -> PlanError {
        PlanError(self.secrets.redact(problem))
    }
}

/// A file that is shared between deployments may have a webhook secret that is empty where no route needs it.
fn read_relay(mut table: Table, secrets: &Secrets) -> Result<(RelayConfig, Option<String>), PlanError> {
    let error = match secrets.deserialize("relay", table.clone()) {
        Ok(relay) => return Ok((relay, None)),
        Err(error) => error.to_string(),
    };
    if !["secrets", "allow_networks"].iter().any(|key| error.starts_with(&format!("relay.webhook: {key}: ")))
    {
        return Err(PlanError(error));
    }
    let error = error.replacen(": ", ".", 1);
    table.remove("webhook");
    match secrets.deserialize::<RelayConfig>("relay", table) {
        Ok(relay) if relay.route.iter().all(|route| Kind::of(route) != Kind::Webhook) => {
            Ok((relay, Some(format!("{error}; ignoring the table, because no route has a URL"))))
        }
        _ => Err(PlanError(error)),
    }
}
