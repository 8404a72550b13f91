//! TLS settings for rustls.

use std::{
    fmt::Display,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};

use crate::error::ConfigError;

/// The certificates of a TLS connection. By default the server is verified against the system's roots. Files are read
/// for each new connection, so they can be rotated without a restart.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Tls {
    ca_file: Option<PathBuf>,
    identity: Option<(PathBuf, PathBuf)>,
}

impl Tls {
    /// Trusts the certificates in this PEM file instead of the system's.
    pub fn ca_file(self, path: impl Into<PathBuf>) -> Self {
        Self { ca_file: Some(path.into()), ..self }
    }

    /// Presents a client certificate from these PEM files.
    pub fn identity(self, cert_file: impl Into<PathBuf>, key_file: impl Into<PathBuf>) -> Self {
        Self { identity: Some((cert_file.into(), key_file.into())), ..self }
    }

    /// Reads the files.
    ///
    /// # Errors
    /// A file cannot be read or has no usable content.
    pub fn client_config(&self) -> Result<ClientConfig, ConfigError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match &self.ca_file {
            Some(path) => certificates(path)?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        if roots.is_empty() {
            return Err(ConfigError::new("tls", "no root certificate was found: set ca_file to a PEM file"));
        }
        #[allow(deprecated, reason = "rustls prefers aws-lc, which needs more build tools than ring")]
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| ConfigError::new("tls", error))?
            .with_root_certificates(roots);
        let Some((cert_file, key_file)) = &self.identity else { return Ok(builder.with_no_client_auth()) };
        // A parse error can quote a line of the key.
        let key = PrivateKeyDer::from_pem_file(key_file)
            .map_err(|_| invalid(key_file, "not a readable PEM private key"))?;
        builder
            .with_client_auth_cert(certificates(cert_file)?, key)
            .map_err(|error| invalid(cert_file, error))
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    CertificateDer::pem_file_iter(path).and_then(Iterator::collect).map_err(|error| invalid(path, error))
}

fn invalid(path: &Path, problem: impl Display) -> ConfigError {
    ConfigError::new("tls", format!("{}: {problem}", path.display()))
}
