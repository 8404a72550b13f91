//! `keylane dashboard`: serves the web dashboard.

use std::{env, error::Error, io, net::SocketAddr, time::Duration};

use keylane_dashboard::{Dashboard, Permissions};
use tokio::net::TcpListener;

use crate::{
    database::Opened, output::warn_of_location, settings::Shard, signals::Signals, suggestions::Origin,
};

/// Not a flag, because other users can read the arguments of a process.
const USERS: &str = "KEYLANE_DASHBOARD_USERS";
/// Sign-in attempts are not rate limited.
const MIN_PASSWORD_CHARS: usize = 12;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "To require sign-in, set KEYLANE_DASHBOARD_USERS to name:password pairs separated by spaces."
)]
pub(crate) struct Command {
    /// The address to listen on. Any address other than loopback requires sign-in.
    #[arg(long, default_value = "127.0.0.1:7256", value_name = "ADDRESS")]
    listen: SocketAddr,
    /// Permits retry, discard, pause, resume, drain and erasing keys.
    #[arg(long)]
    allow_actions: bool,
    /// Shows payloads and headers. With --allow-actions, permits replacing payloads.
    #[arg(long)]
    show_payloads: bool,
    /// A host name that users reach the dashboard by. Repeatable; requires sign-in.
    #[arg(long, value_name = "NAME")]
    allow_host: Vec<String>,
    /// A name for this outbox, shown on every page.
    #[arg(long)]
    title: Option<String>,
    /// Serves the pages under this path, for a proxy that forwards its prefix.
    #[arg(long, value_name = "PATH")]
    base_path: Option<String>,
}

/// A dashboard on all shards. One that has no primary now must not keep the others from being shown.
async fn open(
    shards: &[Shard],
    origin: &Origin,
) -> Result<(Dashboard, Vec<Opened>), Box<dyn Error + Send + Sync>> {
    let [first, others @ ..] = shards else { return Err("no database is selected".into()) };
    let mut databases = Vec::new();
    for shard in shards {
        let opened = Opened::new(shard, Vec::new()).await?;
        let outbox = opened.outbox.clone();
        if others.is_empty() {
            outbox.follow().await?;
            warn_of_location(&outbox.admin(), shard).await;
        } else {
            tokio::spawn(async move {
                while outbox.follow().await.is_err() {
                    tokio::time::sleep(Duration::from_secs(2)).await;
                }
            });
        }
        databases.push(opened);
    }
    let named = databases.iter().filter_map(|opened| Some((opened.shard.clone()?, opened.outbox.admin())));
    let dashboard =
        named.fold(Dashboard::new(databases[0].outbox.admin()), |all, (name, admin)| all.shard(name, admin));
    Ok((dashboard.cli_options(origin.shared(first).options), databases))
}

pub(crate) async fn run(
    shards: &[Shard],
    origin: &Origin,
    command: Command,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let users = env::var_os(USERS).map(|users| users.into_string()).transpose();
    let users = users.map_err(|_| format!("{USERS} is not valid UTF-8"))?;
    let permissions = Permissions::default().actions(command.allow_actions).payloads(command.show_payloads);
    // The pools follow their primaries until they are dropped.
    let (dashboard, _databases) = open(shards, origin).await?;
    let mut dashboard = dashboard.local_permissions(permissions);
    for (name, password) in command.accounts(users.as_deref())? {
        dashboard = dashboard.basic_auth(name, password, permissions);
    }
    let Command { listen, allow_host, title, base_path, .. } = command;
    let base_path = base_path.unwrap_or_default();
    let dashboard = allow_host
        .into_iter()
        .fold(dashboard, Dashboard::allow_host)
        .title(title.unwrap_or_default())
        .base_path(&base_path);

    // Ignores RUST_LOG, which must not turn the audit log off.
    tracing_subscriber::fmt()
        .with_env_filter("warn,keylane_dashboard=info")
        .with_writer(io::stderr)
        .with_ansi(false)
        .log_internal_errors(false)
        .init();
    let mut signals = Signals::listen()?;
    let listener = TcpListener::bind(listen).await.map_err(|error| {
        format!("cannot listen on {listen}: {error}; choose another address with --listen")
    })?;
    println!("dashboard listening on http://{}/{}", listener.local_addr()?, base_path.trim_matches('/'));
    // Includes SIGHUP: there is nothing to reload, and the dashboard must not outlive its terminal.
    let shutdown = async move {
        signals.next().await;
    };
    Ok(dashboard.serve(listener, shutdown).await?)
}

impl Command {
    fn accounts<'a>(&self, users: Option<&'a str>) -> Result<Vec<(&'a str, &'a str)>, String> {
        let remedy = format!("set {USERS} to name:password pairs separated by spaces");
        let account = |(index, entry): (usize, &'a str)| {
            let valid = |(name, password): &(&str, &str)| {
                !name.is_empty() && password.chars().count() >= MIN_PASSWORD_CHARS
            };
            entry.split_once(':').filter(valid).ok_or_else(|| {
                let number = index + 1;
                format!("user {number} needs a name and a password of {MIN_PASSWORD_CHARS} or more characters; {remedy}")
            })
        };
        match users.map(str::trim) {
            Some("") => Err(format!("the list of users is empty; {remedy}")),
            Some(users) => users.split_whitespace().enumerate().map(account).collect(),
            None if !self.listen.ip().to_canonical().is_loopback() => {
                Err(format!("{} is not a loopback address and requires sign-in; {remedy}", self.listen))
            }
            None if !self.allow_host.is_empty() => Err(format!("--allow-host requires sign-in; {remedy}")),
            None => Ok(Vec::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_is_served_without_users() {
        for (address, is_local) in
            [("127.0.0.1:1", true), ("[::1]:1", true), ("0.0.0.0:1", false), ("[::]:1", false)]
        {
            let listen = address.parse().unwrap();
            let command = Command {
                listen,
                allow_actions: false,
                show_payloads: false,
                allow_host: Vec::new(),
                title: None,
                base_path: None,
            };
            assert_eq!(command.accounts(None).is_ok(), is_local, "{address}");
            assert_eq!(command.accounts(Some("ada:correct:horse")), Ok(vec![("ada", "correct:horse")]));
            for invalid in [" ", "hunter2", "ada:hunter2", ":hunter2hunter2"] {
                assert!(!command.accounts(Some(invalid)).unwrap_err().contains("hunter2"));
            }
        }
    }
}
