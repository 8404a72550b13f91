//! The settings that every Kafka client has: brokers, authentication and properties. The consumer shares them.

use std::{collections::BTreeMap, sync::Arc};

use keylane_message::has_credentials;
use rdkafka::{ClientConfig, error::KafkaError};

pub use crate::oauth::{TokenResult, Tokens};

/// The message for [`Mistake::Credentials`].
pub const CREDENTIALS: &str = "brokers contains credentials: list only host:port, and set the properties sasl.username and sasl.password";

/// The properties that have settings of their own.
const OWN: [&str; 3] = ["bootstrap.servers", "metadata.broker.list", "client.id"];
const PROTOCOL: &str = "security.protocol";
const PROTOCOLS: [&str; 4] = ["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"];

/// How a client reaches the brokers. It has no debug form, because the brokers and the properties can hold secrets.
#[derive(Clone)]
pub struct ClientSettings {
    brokers: String,
    /// The name in the broker's logs and quotas.
    pub client_id: String,
    /// The callback for OAUTHBEARER.
    pub tokens: Tokens,
    /// The user's properties of librdkafka.
    pub properties: BTreeMap<String, String>,
}

/// Why settings are refused. It contains no secrets.
#[derive(Debug, PartialEq, Eq)]
pub enum Mistake {
    /// `brokers` has a user, password or token.
    Credentials,
    /// This property is reserved.
    Reserved(String),
    /// A protocol in `brokers` cannot be used, for this reason.
    Protocol(String),
}

impl ClientSettings {
    /// Settings without properties.
    pub fn new(brokers: String) -> Self {
        Self {
            brokers,
            client_id: "keylane".to_owned(),
            tokens: Tokens::default(),
            properties: BTreeMap::new(),
        }
    }

    /// The brokers for messages and debug forms.
    pub fn shown_brokers(&self) -> &str {
        if has_credentials(&self.brokers) { "(hidden)" } else { &self.brokers }
    }

    /// Authenticates with SASL/OAUTHBEARER, by default over TLS.
    pub fn use_oauth(&mut self, callback: impl Fn() -> TokenResult + Send + Sync + 'static) {
        self.tokens = Tokens(Some(Arc::new(callback)));
        self.properties.entry(PROTOCOL.to_owned()).or_insert_with(|| "sasl_ssl".to_owned());
        self.properties.insert("sasl.mechanism".to_owned(), "OAUTHBEARER".to_owned());
    }

    /// # Errors
    /// The brokers cannot be given to a client.
    pub fn check_brokers(&self) -> Result<(), Mistake> {
        if has_credentials(&self.brokers) {
            return Err(Mistake::Credentials);
        }
        for (named, _) in self.entries().filter_map(|entry| entry.split_once("://")) {
            let Some(named) = PROTOCOLS.into_iter().find(|known| known.eq_ignore_ascii_case(named)) else {
                return Err(Mistake::Protocol(
                    "brokers has an unknown protocol: list only host:port".to_owned(),
                ));
            };
            if self.protocol().is_some_and(|used| !used.eq_ignore_ascii_case(named)) {
                return Err(Mistake::Protocol(format!(
                    "{named}:// in brokers contradicts {PROTOCOL} or another address: list only host:port, and set \
                     {PROTOCOL}"
                )));
            }
        }
        Ok(())
    }

    /// `reserved` are the properties on which the caller's guarantees depend.
    ///
    /// # Errors
    /// The first mistake.
    pub fn check(&self, reserved: &[&str]) -> Result<(), Mistake> {
        self.check_brokers()?;
        match self.properties.keys().find(|name| OWN.iter().chain(reserved).any(|own| own == name)) {
            Some(name) => Err(Mistake::Reserved(name.clone())),
            None => Ok(()),
        }
    }

    /// Adds the brokers, the client id, and those of the properties whose names `is_wanted` accepts.
    pub fn apply(&self, client: &mut ClientConfig, is_wanted: impl Fn(&str) -> bool) {
        // If librdkafka initializes OpenSSL, an exit frees its state under clients that are still closing, and they crash.
        #[cfg(feature = "ssl")]
        openssl_sys::init();
        client.set("reconnect.backoff.ms", "50");
        client.set("reconnect.backoff.max.ms", "1000");
        for (name, value) in self.properties.iter().filter(|(name, _)| is_wanted(name)) {
            client.set(name, value);
        }
        if let Some(protocol) = self.protocol() {
            client.set(PROTOCOL, protocol);
        }
        let addresses =
            self.entries().map(|entry| entry.split_once("://").map_or(entry, |(_, address)| address));
        let addresses = Vec::from_iter(addresses.map(|address| address.trim_end_matches('/')));
        client.set("bootstrap.servers", addresses.join(","));
        client.set("client.id", &self.client_id);
    }

    fn entries(&self) -> impl Iterator<Item = &str> {
        self.brokers.split(|c: char| c == ',' || c.is_whitespace()).filter(|entry| !entry.is_empty())
    }

    /// The property, or else the first protocol in `brokers`.
    fn protocol(&self) -> Option<&str> {
        let named = || self.entries().find_map(|entry| Some(entry.split_once("://")?.0));
        self.properties.get(PROTOCOL).map(String::as_str).or_else(named)
    }
}

/// Why the client could not be created. Its own text quotes the value of a property, which can be a secret.
pub fn refusal(error: &KafkaError) -> String {
    let KafkaError::ClientConfig(_, text, name, _) = error else { return error.to_string() };
    let lacks = |library: &str| text.contains(library) && text.ends_with("not available at build time");
    if lacks("OpenSSL") {
        format!(
            "{name} needs TLS, which this build lacks: enable the feature `ssl`, or `kafka-ssl` for the keylane command"
        )
    } else if lacks("libzstd") {
        format!("{name} needs zstd, which this build lacks: enable the feature `zstd`")
    } else {
        format!("{name} is unknown or has an invalid value")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_protocol_in_brokers_becomes_the_property() {
        for (brokers, servers, protocol) in [
            ("a:1, [::1]:2", "a:1,[::1]:2", None),
            ("PLAINTEXT://a:1", "a:1", Some("PLAINTEXT")),
            ("b:2,ssl://a:1/,SSL://c", "b:2,a:1,c", Some("ssl")),
        ] {
            let (settings, mut client) = (ClientSettings::new(brokers.to_owned()), ClientConfig::new());
            assert_eq!(settings.check(&[]), Ok(()));
            settings.apply(&mut client, |_| true);
            assert_eq!((client.get("bootstrap.servers"), client.get(PROTOCOL)), (Some(servers), protocol));
        }
        let mixed = ClientSettings::new("PLAINTEXT://a:1,SSL://b:2".to_owned()).check(&[]);
        assert!(matches!(mixed, Err(Mistake::Protocol(_))));
    }

    #[test]
    fn properties_with_a_setting_of_their_own_are_reserved() {
        for name in OWN {
            let mut settings = ClientSettings::new("a:1".to_owned());
            settings.properties.insert(name.to_owned(), "b".to_owned());
            assert_eq!(settings.check(&[]), Err(Mistake::Reserved(name.to_owned())));
        }
    }
}
