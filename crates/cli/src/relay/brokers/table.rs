//! The tables `[relay.nats]`, `[relay.rabbitmq]` and `[relay.rocketmq]`.

use std::{path::PathBuf, time::Duration};

use keylane_sink::{Broker, BrokerSink, ConfigError, SinkConfig, Tls};
use serde::Deserialize;

use super::AnySink;
use crate::relay::{
    config::Hidden,
    setting::{duration, with},
};

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BrokerTable {
    url: Hidden,
    user: Option<String>,
    password: Option<Hidden>,
    token: Option<Hidden>,
    credentials_file: Option<PathBuf>,
    tls: Option<TlsTable>,
    #[serde(default)]
    unordered: bool,
    source: Option<String>,
    #[serde(default, deserialize_with = "duration")]
    timeout: Option<Duration>,
    #[serde(default, deserialize_with = "duration")]
    retry_after: Option<Duration>,
    batch_size: Option<usize>,
    concurrency: Option<usize>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct TlsTable {
    ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
}

impl BrokerTable {
    /// The sink of the broker with this name, without routes.
    pub(in crate::relay) fn sink(&self, name: &str) -> Result<Box<dyn AnySink>, ConfigError> {
        self.check_keys(name)?;
        let tls = self.tls.as_ref().map(TlsTable::tls).transpose()?;
        let login = self.user.as_ref().zip(self.password.as_ref().map(|password| &password.0));
        match name {
            #[cfg(feature = "nats")]
            "nats" => {
                use keylane_nats::Nats;
                let broker = with(Nats::new(&self.url.0)?, tls, Nats::tls);
                let broker = with(broker, self.token.as_ref().map(|token| &token.0), Nats::token);
                let broker = with(broker, self.credentials_file.as_ref(), Nats::credentials_file);
                self.boxed(with(broker, login, |broker, (user, password)| broker.credentials(user, password)))
            }
            #[cfg(feature = "rabbitmq")]
            "rabbitmq" => {
                use keylane_rabbitmq::RabbitMq;
                let broker = with(RabbitMq::new(&self.url.0)?, tls, RabbitMq::tls);
                self.boxed(with(broker, login, |broker, (user, password)| broker.credentials(user, password)))
            }
            #[cfg(feature = "rocketmq")]
            "rocketmq" => {
                use keylane_rocketmq::RocketMq;
                let broker = with(RocketMq::new(&self.url.0)?, tls, RocketMq::tls);
                let broker = if self.unordered { broker.unordered() } else { broker };
                self.boxed(with(broker, login, |broker, (user, password)| broker.credentials(user, password)))
            }
            _ => Err(ConfigError::new(
                "url",
                format!("this binary lacks {name}: install it with --features {name}"),
            )),
        }
    }

    fn check_keys(&self, name: &str) -> Result<(), ConfigError> {
        let (user, token, file) =
            (self.user.is_some(), self.token.is_some(), self.credentials_file.is_some());
        let mistakes = [
            (user != self.password.is_some(), "user", "set both user and password"),
            (token && name != "nats", "token", "only NATS has this setting"),
            (file && name != "nats", "credentials_file", "only NATS has this setting"),
            (self.unordered && name != "rocketmq", "unordered", "only RocketMQ has this setting"),
            (token && (user || file), "token", "set only one of user, token and credentials_file"),
            (file && user, "credentials_file", "set only one of user, token and credentials_file"),
        ];
        let first = mistakes.into_iter().find(|(is_made, ..)| *is_made);
        first.map_or(Ok(()), |(_, key, problem)| Err(ConfigError::new(key, problem)))
    }

    fn boxed(&self, broker: impl Broker) -> Result<Box<dyn AnySink>, ConfigError> {
        let mut config = with(SinkConfig::default(), self.source.as_ref(), SinkConfig::source);
        config = with(config, self.timeout, SinkConfig::timeout);
        config = with(config, self.retry_after, SinkConfig::retry_after);
        config = with(config, self.batch_size, SinkConfig::batch_size);
        config = with(config, self.concurrency, SinkConfig::concurrency);
        Ok(Box::new(BrokerSink::new(broker, config)?))
    }
}

impl TlsTable {
    fn tls(&self) -> Result<Tls, ConfigError> {
        let tls = with(Tls::default(), self.ca_file.as_ref(), Tls::ca_file);
        match (&self.cert_file, &self.key_file) {
            (Some(cert_file), Some(key_file)) => Ok(tls.identity(cert_file, key_file)),
            (None, None) => Ok(tls),
            _ => Err(ConfigError::new("tls", "set both cert_file and key_file")),
        }
    }
}
