//! Decides who a request is from and whether to accept it.

use std::net::{IpAddr, SocketAddr};

use axum::{
    extract::ConnectInfo,
    http::{StatusCode, request::Parts, uri::Authority},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::problem::Problem;

/// What a user may do besides viewing pages. The default permits nothing more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Permissions {
    pub(crate) payloads: bool,
    pub(crate) actions: bool,
}

impl Permissions {
    /// Permits reading payloads and headers.
    pub fn payloads(self, payloads: bool) -> Self {
        Self { payloads, ..self }
    }

    /// Permits retry, discard, pause, resume and drain. Replacing a payload needs both permissions.
    pub fn actions(self, actions: bool) -> Self {
        Self { actions, ..self }
    }
}

/// An authenticated user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub(crate) name: String,
    pub(crate) permissions: Permissions,
}

impl User {
    /// Creates a user. The name is logged with each of the user's actions.
    pub fn new(name: impl Into<String>, permissions: Permissions) -> Self {
        Self { name: name.into(), permissions }
    }
}

type Identify = Box<dyn Fn(&Parts) -> Option<User> + Send + Sync>;

struct Account {
    user: User,
    /// Hashed so that comparing reveals no length. `None` for an empty password.
    credentials: Option<[u8; 32]>,
}

#[derive(Default)]
pub(crate) struct Access {
    pub(crate) local: Permissions,
    pub(crate) hosts: Vec<String>,
    pub(crate) identify: Option<Identify>,
    accounts: Vec<Account>,
}

impl Access {
    pub(crate) fn add_account(&mut self, name: &str, password: &str, permissions: Permissions) {
        let credentials = (!password.is_empty()).then(|| Sha256::digest(format!("{name}:{password}")).into());
        self.accounts.push(Account { user: User::new(name, permissions), credentials });
    }

    pub(crate) fn authenticates(&self) -> bool {
        self.identify.is_some() || !self.accounts.is_empty()
    }

    pub(crate) fn check(&self, request: &Parts) -> Result<User, Problem> {
        let authority = request.uri.authority().map(Authority::as_str);
        let host = header(request, "host").or(authority).unwrap_or_default();
        if !self.accepts_host(host) {
            return Err(Problem::forbidden(format!(
                "The host {host:?} is not allowed. Use localhost, or configure authentication and add the name \
                 with --allow-host or Dashboard::allow_host."
            )));
        }
        if !request.method.is_safe() && !is_same_origin(request, host) {
            return Err(Problem::forbidden("Actions are accepted only from the dashboard's own pages."));
        }
        if self.authenticates() { self.authenticate(request) } else { self.local_user(request) }
    }

    /// Prevents DNS rebinding, which needs a name that the other site controls.
    fn accepts_host(&self, host: &str) -> bool {
        let Some(name) = host_name(host) else { return false };
        if let Ok(address) = name.trim_matches(['[', ']']).parse() {
            return is_loopback(address) || self.authenticates();
        }
        let listed = self.hosts.iter().any(|allowed| host_name(allowed).as_ref() == Some(&name));
        name == "localhost" || (listed && self.authenticates())
    }

    fn authenticate(&self, request: &Parts) -> Result<User, Problem> {
        let user = self.identify.as_ref().and_then(|identify| identify(request));
        let status = if self.accounts.is_empty() { StatusCode::FORBIDDEN } else { StatusCode::UNAUTHORIZED };
        user.or_else(|| self.basic_user(request))
            .ok_or_else(|| Problem::new(status, "Not signed in", "Sign in to use the dashboard."))
    }

    fn basic_user(&self, request: &Parts) -> Option<User> {
        let authorization = header(request, "authorization")?.split_once(' ');
        let (_, encoded) = authorization.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
        let given: [u8; 32] = Sha256::digest(BASE64_STANDARD.decode(encoded.trim()).ok()?).into();
        let matches =
            |account: &&Account| account.credentials.is_some_and(|known| known.ct_eq(&given).into());
        self.accounts.iter().find(matches).map(|account| account.user.clone())
    }

    fn local_user(&self, request: &Parts) -> Result<User, Problem> {
        let Some(ConnectInfo(peer)) = request.extensions.get::<ConnectInfo<SocketAddr>>() else {
            return Err(Problem::forbidden(
                "The client's address is unknown. Configure authentication, or serve the router with \
                 into_make_service_with_connect_info::<SocketAddr>().",
            ));
        };
        // A reverse proxy on this machine connects from loopback on behalf of anyone.
        let proxy_headers = ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-real-ip"];
        if !is_loopback(peer.ip()) || proxy_headers.iter().any(|name| request.headers.contains_key(*name)) {
            return Err(Problem::forbidden("Configure authentication to serve remote or proxied clients."));
        }
        Ok(User::new("local", self.local))
    }
}

pub(crate) fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

fn host_name(authority: &str) -> Option<String> {
    Some(authority.parse::<Authority>().ok()?.host().to_ascii_lowercase())
}

fn header<'a>(request: &'a Parts, name: &str) -> Option<&'a str> {
    request.headers.get(name)?.to_str().ok()
}

/// Prevents CSRF without tokens, so replicas share no secret. Pages cannot forge either header. Browsers send
/// `Sec-Fetch-Site` only to HTTPS and loopback origins, and `Origin` with every POST.
fn is_same_origin(request: &Parts, host: &str) -> bool {
    match header(request, "sec-fetch-site") {
        Some(site) => site == "same-origin",
        None => header(request, "origin")
            .and_then(|origin| origin.split_once("://"))
            .is_some_and(|(_, origin)| origin.eq_ignore_ascii_case(host)),
    }
}
