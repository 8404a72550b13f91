//! Who has sent a request.

use std::net::IpAddr;

use http::{HeaderName, header, request::Parts, uri::Authority};
use sha2::{Digest, Sha256};

use crate::error::SettingError;

type SubjectOf = Box<dyn Fn(&Parts) -> Option<String> + Send + Sync>;

/// How a layer tells its callers apart.
pub(super) enum Callers {
    Undeclared,
    Subjects(SubjectOf),
    /// The names are in lower case, sorted and distinct.
    Headers(Vec<String>),
    Single,
}

/// The caller of one request.
pub(super) enum Caller {
    /// It has keys of its own.
    Subject(String),
    /// It shares the keys of the scope, and is recognized by the values of these headers.
    Headers(Vec<String>),
}

impl Callers {
    pub(super) fn check(&self) -> Result<(), SettingError> {
        match self {
            Self::Undeclared => Err(SettingError::NoCaller),
            Self::Headers(names) if names.is_empty() => Err(SettingError::NoCaller),
            Self::Headers(names) => match names.iter().find(|name| HeaderName::try_from(*name).is_err()) {
                Some(name) => Err(SettingError::Header { name: name.clone() }),
                None => Ok(()),
            },
            Self::Subjects(_) | Self::Single => Ok(()),
        }
    }

    /// `None` if the request names no caller.
    pub(super) fn of(&self, parts: &Parts) -> Option<Caller> {
        let is_sent = |name: &String| parts.headers.get_all(name).iter().any(|value| !value.is_empty());
        match self {
            Self::Undeclared => None,
            Self::Subjects(subject_of) => subject_of(parts).map(Caller::Subject),
            Self::Headers(names) => names.iter().any(is_sent).then(|| Caller::Headers(names.clone())),
            Self::Single => Some(Caller::Headers(Vec::new())),
        }
    }
}

/// A digest of the host names and of the headers with these names, salted with the key.
pub(super) fn digest(key: &str, parts: &Parts, names: &[String]) -> String {
    let mut digest = Sha256::new().chain_update(key);
    // None of the parts can contain a line feed.
    let mut add = |name: &str, value: &[u8]| {
        for part in [b"\n", name.as_bytes(), b":", value] {
            digest.update(part);
        }
    };
    // HTTP/2 has the host in the URI.
    let authority = parts.uri.authority().map(|authority| authority.as_str().as_bytes());
    let host = parts.headers.get(header::HOST).map(|host| host.as_bytes()).or(authority);
    let forwarded = parts.headers.get_all("x-forwarded-host").iter().map(|host| host.as_bytes());
    for name in host.into_iter().chain(forwarded).filter_map(host_name) {
        add("host", &name);
    }
    for name in names {
        for value in parts.headers.get_all(name) {
            add(name, value.as_bytes());
        }
    }
    hex::encode(digest.finalize())
}

/// The host without its port. `None` for an IP address, because a retry may go to another replica.
fn host_name(host: &[u8]) -> Option<Vec<u8>> {
    let Ok(authority) = Authority::try_from(host) else { return Some(host.to_vec()) };
    let name = authority.host();
    if name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
        return None;
    }
    Some(name.to_ascii_lowercase().into_bytes())
}
