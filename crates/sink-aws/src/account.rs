//! The region, the endpoint and the credentials.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use aws_config::{BehaviorVersion, Region, SdkConfig, identity::IdentityCache, retry::RetryConfig};
use aws_credential_types::provider::{error::CredentialsError, future};
use aws_sdk_sqs::config::{Credentials, ProvideCredentials, SharedCredentialsProvider};
use keylane_message::has_credentials;
use keylane_sink::{ConfigError, SendError};

use crate::{
    fault::chain,
    pool::{Pool, https},
};

/// How to reach AWS.
#[derive(Clone, Default)]
#[must_use]
pub struct Aws {
    given: Option<SdkConfig>,
    region: Option<Region>,
    endpoint: Option<String>,
    credentials: Option<SharedCredentialsProvider>,
    pub(crate) is_fair: bool,
}

impl fmt::Debug for Aws {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Aws")
            .field("region", &self.region)
            .field("endpoint", &self.endpoint)
            .field("fair", &self.is_fair)
            .finish_non_exhaustive()
    }
}

impl Aws {
    /// Uses the SDK's default chains for the region and the credentials: environment variables, profiles, web identity,
    /// and the container's or instance's role. Credentials without an expiry are read again twice a minute.
    pub fn from_env() -> Self {
        Self::default()
    }

    /// Uses a configuration that the application has loaded. Its retry settings and its cache of credentials are ignored,
    /// because the outbox retries.
    /// If it has an HTTP client, the sink uses that as it is, and does not renew its connections.
    pub fn from_config(config: SdkConfig) -> Self {
        Self { given: Some(config), ..Self::default() }
    }

    /// Sets the region, such as `eu-west-1`.
    pub fn region(self, region: impl Into<String>) -> Self {
        Self { region: Some(Region::new(region.into())), ..self }
    }

    /// Sends each record's tenant as its message group to standard queues and topics, so that SQS keeps one tenant's backlog
    /// from delaying the others. Tenants come from the outbox's `delivery.tenant_separator`. Default false, because AWS
    /// charges more for such requests.
    pub fn fair(self, is_fair: bool) -> Self {
        Self { is_fair, ..self }
    }

    /// Sends requests to this URL, such as that of a VPC endpoint or an emulator.
    ///
    /// # Errors
    /// It is not an HTTP or HTTPS URL, or contains credentials or parameters.
    pub fn endpoint(self, url: impl Into<String>) -> Result<Self, ConfigError> {
        let url = url.into();
        let host = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
        if host.is_none_or(|host| host.is_empty() || has_credentials(host) || host.contains(['?', ' '])) {
            return Err(ConfigError::new(
                "url",
                "expected http[s]://host[:port], without credentials or parameters",
            ));
        }
        Ok(Self { endpoint: Some(url), ..self })
    }

    /// Signs with this access key instead of the credential chain.
    pub fn credentials(self, access_key_id: impl Into<String>, secret_access_key: impl Into<String>) -> Self {
        let credentials = Credentials::new(access_key_id, secret_access_key, None, None, "keylane");
        Self { credentials: Some(SharedCredentialsProvider::new(credentials)), ..self }
    }

    pub(crate) async fn load(&self) -> Result<SdkConfig, SendError> {
        let base = match &self.given {
            Some(config) => config.clone(),
            None => self.load_chains().await,
        };
        let mut config = base.to_builder().retry_config(RetryConfig::disabled());
        // After a failed refresh, the default cache signs with expired credentials for another minute or more.
        config.set_identity_cache(Some(IdentityCache::lazy().build()));
        config.set_region(self.region.clone().or_else(|| base.region().cloned()));
        let chain = match self.given {
            Some(_) => base.credentials_provider(),
            None => Some(SharedCredentialsProvider::new(Reloaded(Self {
                region: base.region().cloned(),
                ..self.clone()
            }))),
        };
        config.set_credentials_provider(self.credentials.clone().or(chain));
        config.set_http_client(Some(base.http_client().unwrap_or_else(https)));
        // A client panics without one.
        config.set_behavior_version(Some(base.behavior_version().unwrap_or_else(BehaviorVersion::latest)));
        if let Some(url) = &self.endpoint {
            config.set_endpoint_url(Some(url.clone()));
        }
        let config = config.build();
        config
            .region()
            .ok_or_else(|| SendError::unavailable("no region is configured: set region or AWS_REGION"))?;
        Ok(config)
    }

    /// `None` if the application has given its own HTTP client.
    pub(crate) fn pool(&self) -> Option<Pool> {
        self.given.as_ref().and_then(SdkConfig::http_client).is_none().then(Pool::new)
    }

    /// A chain is left out if its result is given, because it can end at the instance metadata service.
    async fn load_chains(&self) -> SdkConfig {
        let mut loader = aws_config::defaults(BehaviorVersion::latest()).http_client(https());
        if let Some(region) = &self.region {
            loader = loader.region(region.clone());
        }
        if let Some(credentials) = &self.credentials {
            loader = loader.credentials_provider(credentials.clone());
        }
        if let Some(url) = &self.endpoint {
            loader = loader.endpoint_url(url);
        }
        loader.load().await
    }
}

/// The default chain reads its files only once, so it is built anew whenever the credentials have expired.
#[derive(Debug)]
struct Reloaded(Aws);

/// For credentials without an expiry. The SDK asks again up to ten seconds earlier.
const ASSUMED_LIFETIME: Duration = Duration::from_secs(30);

impl ProvideCredentials for Reloaded {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(async {
            let chain = self.0.load_chains().await.credentials_provider();
            let mut credentials =
                chain.ok_or_else(CredentialsError::not_loaded_no_source)?.provide_credentials().await?;
            credentials.expiry_mut().get_or_insert_with(|| SystemTime::now() + ASSUMED_LIFETIME);
            Ok(credentials)
        })
    }
}

/// Whether the chain yields credentials. Only a request shows whether they are valid.
pub(crate) async fn check_credentials(config: &SdkConfig) -> Result<(), SendError> {
    let provider = config
        .credentials_provider()
        .ok_or_else(|| SendError::unavailable("no credentials are configured"))?;
    provider.provide_credentials().await.map(drop).map_err(|error| SendError::Unavailable(chain(&error)))
}
