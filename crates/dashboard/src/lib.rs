//! A web dashboard for a Keylane outbox, as an axum router.
//!
//! ```
//! use keylane_dashboard::{Dashboard, Permissions};
//!
//! # fn app(admin: keylane::admin::Admin, password: &str) -> axum::Router {
//! let dashboard = Dashboard::new(admin)
//!     .basic_auth("ada", password, Permissions::default().actions(true))
//!     .allow_host("orders.example.com");
//! axum::Router::new().nest_service("/outbox", dashboard.router())
//! # }
//! ```
//!
//! By default the dashboard is read-only, hides payloads and serves loopback clients only.

mod access;
mod actions;
mod chart;
mod filters;
mod format;
mod monitor;
mod mount;
mod page;
mod pages;
mod payload;
mod problem;
mod routes;
mod selection;
mod submissions;
mod templates;
mod views;

use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc};

use axum::{Router, http::request::Parts};
use keylane::admin::Admin;
use tokio::net::TcpListener;

pub use crate::access::{Permissions, User};
use crate::{access::Access, monitor::Monitor, page::App, submissions::Submissions};

#[cfg(doctest)]
#[doc = include_str!("../../../docs/dashboard.md")]
struct Manual;

/// Configures a dashboard. Finish with [`router`](Self::router) or [`serve`](Self::serve).
#[must_use]
pub struct Dashboard {
    admin: Admin,
    shards: BTreeMap<String, Admin>,
    title: String,
    cli_options: String,
    base_path: String,
    access: Access,
}

impl std::fmt::Debug for Dashboard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dashboard").field("title", &self.title).finish_non_exhaustive()
    }
}

impl Dashboard {
    /// Creates a read-only dashboard for loopback clients. The outbox needs no handlers or running workers.
    pub fn new(admin: Admin) -> Self {
        let [title, cli_options, base_path] = Default::default();
        Self { admin, shards: BTreeMap::new(), title, cli_options, base_path, access: Access::default() }
    }

    /// Names the outbox in the header of every page, such as `orders, production`.
    pub fn title(mut self, title: impl Into<String>) -> Self {
        self.title = title.into();
        self
    }

    /// Adds a shard, whose name is shown on its pages. Shards take the place of the outbox given to [`new`](Self::new).
    /// If there are several, each is served under `shard-NAME/`, and the header links to the others.
    pub fn shard(mut self, name: impl Into<String>, admin: Admin) -> Self {
        self.shards.insert(name.into(), admin);
        self
    }

    /// Appends these options to the commands that pages suggest, such as `--config /etc/keylane/orders.toml`. Every
    /// user sees them. The dashboard adds the shard, and the fingerprint that makes a command fail on another outbox.
    pub fn cli_options(mut self, options: impl Into<String>) -> Self {
        self.cli_options = options.into();
        self
    }

    /// Makes [`serve`](Self::serve) answer under this path, for a proxy that forwards its prefix.
    pub fn base_path(mut self, path: impl Into<String>) -> Self {
        self.base_path = path.into();
        self
    }

    /// Sets the permissions of loopback clients. Has no effect once authentication is configured.
    pub fn local_permissions(mut self, permissions: Permissions) -> Self {
        self.access.local = permissions;
        self
    }

    /// Adds a user who signs in with HTTP Basic authentication. An empty password never matches.
    ///
    /// Browsers send the password with every request, so terminate TLS in front of the dashboard.
    pub fn basic_auth(mut self, name: &str, password: &str, permissions: Permissions) -> Self {
        self.access.add_account(name, password, permissions);
        self
    }

    /// Authenticates requests with `identify`, which typically reads an extension that the application's session
    /// middleware has inserted. `None` rejects the request, unless [`basic_auth`](Self::basic_auth) accepts it.
    pub fn authenticate(mut self, identify: impl Fn(&Parts) -> Option<User> + Send + Sync + 'static) -> Self {
        self.access.identify = Some(Box::new(identify));
        self
    }

    /// Accepts this host name, on any port, in the `Host` header. Takes effect only with authentication.
    /// `localhost` and IP addresses need no entry.
    pub fn allow_host(mut self, host: impl Into<String>) -> Self {
        self.access.hosts.push(host.into());
        self
    }

    /// Returns the router. Mount it under any prefix with [`Router::nest_service`].
    ///
    /// Without authentication it must see the client's address, or it rejects every request: serve the application
    /// with [`into_make_service_with_connect_info::<SocketAddr>`](Router::into_make_service_with_connect_info).
    pub fn router(self) -> Router {
        let Self { admin, shards, title, cli_options, access, .. } = self;
        let (access, names) = (Arc::new(access), Vec::from_iter(shards.keys().cloned()));
        let app = |shard, admin| App {
            admin,
            shard,
            shards: names.clone(),
            title: title.clone(),
            cli_options: cli_options.clone(),
            access: Arc::clone(&access),
            monitor: Monitor::default(),
            submissions: Submissions::default(),
            editing: tokio::sync::Mutex::default(),
        };
        let mut apps = Vec::from_iter(shards.into_iter().map(|(name, admin)| app(Some(name), admin)));
        match apps.len() {
            0 | 1 => routes::router(Arc::new(apps.pop().unwrap_or_else(|| app(None, admin)))),
            _ => mount::shards(apps, Arc::clone(&access)),
        }
    }

    /// Serves the dashboard until `shutdown` completes, then waits for the requests in flight.
    ///
    /// # Errors
    /// Fails if the listener is not bound to a loopback address and no authentication is configured.
    pub async fn serve(
        self,
        listener: TcpListener,
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<()> {
        let address = listener.local_addr()?;
        if !access::is_loopback(address.ip()) && !self.access.authenticates() {
            let message =
                format!("{address} is not a loopback address; configure authentication to serve on it");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let base_path = self.base_path.clone();
        let service =
            mount::under(&base_path, self.router()).into_make_service_with_connect_info::<SocketAddr>();
        axum::serve(listener, service).with_graceful_shutdown(shutdown).await
    }
}
