//! The databases that a command works on: one URL, or those of `[relay.shards]`.

use std::collections::BTreeMap;

use keylane::{
    Config,
    failover::{FailoverError, check_url},
};
use toml::Value;

use super::{
    Settings,
    password::{self, Password, PasswordTable},
};

/// Each shard has its own connections, buffers and broker clients.
const MAX_SHARDS: usize = 64;

/// What the command line says about the database.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Choice {
    /// postgres://…, mysql://… or sqlite://…; with several hosts, the primary is used. The option overrides
    /// relay.database_url, whereas the variable must equal it.
    #[arg(
        long,
        global = true,
        help_heading = "Global options",
        env = "DATABASE_URL",
        hide_env_values = true
    )]
    pub(crate) database_url: Option<String>,
    /// Works on one of the databases that relay.shards names in the settings.
    #[arg(long, global = true, help_heading = "Global options", value_name = "NAME")]
    pub(crate) shard: Option<String>,
    /// Whether the URL comes from `DATABASE_URL` and not from the option.
    #[arg(skip)]
    pub(crate) is_inherited: bool,
}

/// One database with its outbox.
pub(crate) struct Shard {
    /// `None` without `[relay.shards]`.
    pub(crate) name: Option<String>,
    pub(crate) url: String,
    pub(crate) config: Config,
    /// Parameters of the URL that are ignored.
    pub(crate) warnings: Vec<String>,
    /// Replaces the password of the URL.
    pub(crate) password: Option<Password>,
    /// The setting `relay.handler`.
    pub(crate) relay_handler: String,
}

impl Shard {
    /// A database that no file names.
    pub(crate) fn unnamed(url: String, config: Config) -> Self {
        Self {
            name: None,
            url,
            config,
            warnings: Vec::new(),
            password: None,
            relay_handler: super::RELAY_HANDLER.to_owned(),
        }
    }

    /// The URL with the current password, for commands that open their own connections.
    pub(crate) async fn current_url(&self) -> Result<String, String> {
        match &self.password {
            Some(source) => Ok(password::into_url(&self.url, &source.read().await?)),
            None => Ok(self.url.clone()),
        }
    }

    /// A message, with the name of the shard if it has one.
    pub(crate) fn says(&self, message: impl std::fmt::Display) -> String {
        self.name.as_ref().map_or_else(|| message.to_string(), |name| format!("shard {name}: {message}"))
    }
}

impl Settings {
    /// The chosen databases in the order of their names; none if no URL was given.
    pub(crate) fn shards(&self, choice: &Choice) -> Result<Vec<Shard>, String> {
        if self.conflicts_with(choice) {
            return Err(
                "DATABASE_URL differs from the URL in the settings file, so nothing was done: unset \
                        DATABASE_URL, or choose one with --database-url"
                    .to_owned(),
            );
        }
        let single = choice.database_url.clone().or_else(|| self.database_url());
        let Some(listed) = self.relay.as_ref().and_then(|relay| relay.get("shards")) else {
            return match choice.shard {
                Some(_) => Err("--shard needs --config with a table [relay.shards]".to_owned()),
                None => single.iter().map(|url| self.shard(None, url)).collect(),
            };
        };
        // An inherited DATABASE_URL must not silently replace all shards.
        if single.is_some() {
            return Err(
                "relay.shards lists the databases: remove relay.database_url and --database-url, and \
                        unset DATABASE_URL"
                    .to_owned(),
            );
        }
        let mut urls = urls(listed)?;
        let names = Vec::from_iter(urls.keys().copied()).join(", ");
        urls.retain(|name, _| choice.shard.as_ref().is_none_or(|chosen| chosen == name));
        if let Some(chosen) = choice.shard.as_ref().filter(|_| urls.is_empty()) {
            return Err(format!("there is no shard {chosen:?}: choose one of {names}"));
        }
        let shard = |(name, url)| {
            self.shard(Some(name), url).map_err(|error| format!("relay.shards.{name}: {error}"))
        };
        urls.into_iter().map(shard).collect()
    }

    /// Whether `DATABASE_URL` and the file name different URLs. They are compared as text, because even a user or a
    /// parameter can select other tables.
    pub(crate) fn conflicts_with(&self, choice: &Choice) -> bool {
        choice.is_inherited && self.database_url().is_some_and(|own| choice.database_url != Some(own))
    }

    fn shard(&self, name: Option<&str>, url: &str) -> Result<Shard, String> {
        let (url, warnings) = check_url(url).map_err(|problem| FailoverError::Url(problem).to_string())?;
        let (name, mut config) = (name.map(str::to_owned), self.config.clone());
        config.monitoring.name = match (config.monitoring.name, name.clone()) {
            (Some(outbox), Some(shard)) => Some(format!("{outbox}.{shard}")),
            (outbox, shard) => outbox.or(shard),
        };
        let password = self.password()?.filter(|_| !url.starts_with("sqlite"));
        let password = password.map(|source| source.of_shard(name.as_deref().unwrap_or_default()));
        let relay_handler = self.relay.as_ref().and_then(|relay| relay.get("handler")?.as_str());
        let relay_handler = relay_handler.unwrap_or(super::RELAY_HANDLER).to_owned();
        Ok(Shard { name, url, config, warnings, password, relay_handler })
    }

    fn password(&self) -> Result<Option<Password>, String> {
        let keys = ["password_file", "password_command", "password_refresh"];
        let table =
            keys.into_iter().filter_map(|key| Some((key.to_owned(), self.relay.as_ref()?.get(key)?.clone())));
        let table: PasswordTable =
            self.secrets.deserialize("relay", table.collect()).map_err(|error| error.to_string())?;
        table.source("relay")
    }
}

fn urls(listed: &Value) -> Result<BTreeMap<&str, &str>, String> {
    let table =
        listed.as_table().ok_or("relay.shards must be a table: write [relay.shards], then name = \"URL\"")?;
    if !(1..=MAX_SHARDS).contains(&table.len()) {
        return Err(format!(
            "relay.shards has {} databases, but one relay serves 1 to {MAX_SHARDS}",
            table.len()
        ));
    }
    let mut urls = BTreeMap::new();
    for (name, url) in table {
        let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
        if !is_plain || !(1..=63).contains(&name.len()) {
            // Not quoted, because it may be a misplaced URL.
            return Err("each name in relay.shards must have 1 to 63 letters, digits, _ or -".to_owned());
        }
        let url = url.as_str().ok_or_else(|| format!("relay.shards.{name} must be a URL in quotes"))?;
        if let Some((twin, _)) = urls.iter().find(|(_, other)| **other == url) {
            return Err(format!(
                "the shards {twin} and {name} have the same URL: give each its own database"
            ));
        }
        urls.insert(name.as_str(), url);
    }
    Ok(urls)
}
