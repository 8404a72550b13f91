//! The log of failed TLS handshakes.

use std::{
    io::ErrorKind,
    sync::{Mutex, PoisonError},
};

use crate::store::SchemaError;

/// Logs each cause once, until a connection succeeds. The log of an outage samples one error a minute, and may miss it.
#[derive(Default)]
pub(super) struct HandshakeLog(Mutex<String>);

impl HandshakeLog {
    pub(super) fn record<T>(&self, opened: &Result<T, sqlx::Error>) {
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match opened {
            Ok(_) => logged.clear(),
            Err(error) if is_about_tls(error) && *logged != error.to_string() => {
                *logged = error.to_string();
                tracing::warn!(target: "keylane", error = *logged, "the TLS handshake with the database failed");
            }
            Err(_) => {}
        }
    }
}

fn is_about_tls(error: &sqlx::Error) -> bool {
    match error {
        sqlx::Error::Tls(_) => true,
        // One side rejects the other's certificate.
        sqlx::Error::Io(cause) => cause.kind() == ErrorKind::InvalidData,
        // A file is missing, or holds no key.
        sqlx::Error::Configuration(cause) => !cause.is::<SchemaError>(),
        _ => false,
    }
}
