//! Reads a [`WebhookConfig`] from a configuration file.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Deserializer, de::Error};

use crate::{config::WebhookConfig, sign::Secret};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    source: Option<String>,
    unsigned: Option<bool>,
    #[serde(default, deserialize_with = "keylane_message::optional_duration")]
    timeout: Option<Duration>,
    #[serde(default, deserialize_with = "keylane_message::optional_duration")]
    connect_timeout: Option<Duration>,
    #[serde(default, deserialize_with = "keylane_message::optional_duration")]
    retry_after: Option<Duration>,
    #[serde(default, deserialize_with = "keylane_message::optional_duration")]
    max_retry_after: Option<Duration>,
    concurrency: Option<usize>,
    #[serde(default, deserialize_with = "secrets")]
    secrets: Vec<String>,
    #[serde(default, deserialize_with = "keylane_message::secret_table")]
    headers: BTreeMap<String, String>,
    #[serde(default)]
    allow_http: bool,
    #[serde(default)]
    allow_networks: Vec<String>,
    proxy: Option<String>,
    #[serde(default)]
    no_proxy: Vec<String>,
    #[serde(default)]
    proxy_resolves: bool,
}

/// One secret or a list. The error of an untagged enum does not quote the value.
fn secrets<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "secrets: each secret must be a text, alone or in a list")]
    enum Secrets {
        One(String),
        Many(Vec<String>),
    }
    Ok(match Secrets::deserialize(from)? {
        Secrets::One(secret) => vec![secret],
        Secrets::Many(secrets) => secrets,
    })
}

/// Keys are named after the setters, in the plural for those that can be repeated. Durations are text such as
/// `"2s"`. Unknown keys are rejected; ranges are checked when the configuration is used.
impl<'de> Deserialize<'de> for WebhookConfig {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let table = Table::deserialize(from)?;
        let mut config = Self::new();
        config.source = table.source.unwrap_or(config.source);
        config.unsigned = table.unsigned.unwrap_or(config.unsigned);
        config.timeout = table.timeout.unwrap_or(config.timeout);
        config.connect_timeout = table.connect_timeout.unwrap_or(config.connect_timeout);
        config.retry_after = table.retry_after.unwrap_or(config.retry_after);
        config.max_retry_after = table.max_retry_after.unwrap_or(config.max_retry_after);
        config.concurrency = table.concurrency.unwrap_or(config.concurrency);
        config.http = table.allow_http;
        config.proxy = table.proxy;
        config.no_proxy = table.no_proxy;
        config.proxy_resolves = table.proxy_resolves;
        config.headers.extend(table.headers);
        for secret in &table.secrets {
            let secret = Secret::parse(secret).map_err(|error| Error::custom(format!("secrets: {error}")))?;
            config = config.secret(secret);
        }
        for network in &table.allow_networks {
            let network =
                network.parse().map_err(|error| Error::custom(format!("allow_networks: {error}")))?;
            config = config.allow_network(network);
        }
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_gives_the_same_settings_as_the_setters() {
        let text = "timeout = '3s'\nallow_http = true\nallow_networks = ['127.0.0.1']\nheaders = { a = 'b' }";
        let read: WebhookConfig = toml::from_str(text).unwrap();
        let built = WebhookConfig::new()
            .timeout(Duration::from_secs(3))
            .allow_http()
            .allow_network("127.0.0.1".parse().unwrap())
            .header("a", "b");
        assert_eq!(format!("{read:?}"), format!("{built:?}"));
        let error = toml::from_str::<WebhookConfig>(&format!("{text}\nconcurency = 1")).unwrap_err();
        assert!(error.message().contains("unknown field `concurency`"), "{error}");
    }
}
