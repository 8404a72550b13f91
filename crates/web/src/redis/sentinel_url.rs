//! Parses the URL of Redis Sentinel. Errors quote no part of it: in a malformed URL, any part can be a password.

use percent_encoding::percent_decode_str;
use redis::{Client, IntoConnectionInfo, RedisConnectionInfo, RedisResult};

use super::node::Node;

const MAX_SENTINELS: usize = 16;
const DEFAULT_PORT: u16 = 26379;

pub(super) struct SentinelUrl {
    pub(super) sentinels: Vec<Node>,
    pub(super) service: String,
    is_encrypted: bool,
    /// The login and the database on the primary.
    settings: RedisConnectionInfo,
}

impl SentinelUrl {
    /// Takes the text after `://`.
    pub(super) fn parse(url: &str, is_encrypted: bool) -> Result<Self, &'static str> {
        let (location, query) = url.trim_end().split_once('?').unwrap_or((url.trim_end(), ""));
        let (credentials, location) = location.rsplit_once('@').unwrap_or(("", location));
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let (hosts, path) = location.trim_end_matches('/').split_once('/').ok_or("names no service")?;
        let (service, database) = path.split_once('/').unwrap_or((path, "0"));
        let database: u32 = database.parse().map_err(|_| "has a database that is not a number")?;

        let (mut sentinel_user, mut sentinel_password) = ("", "");
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            match pair.split_once('=') {
                Some(("sentinel_username", value)) => sentinel_user = value,
                Some(("sentinel_password", value)) => sentinel_password = value,
                _ => {
                    return Err(
                        "has an unknown parameter, or a password with ? or & that is not percent-encoded",
                    );
                }
            }
        }
        let mut sentinels = Vec::new();
        for host in hosts.split(',').map(str::trim) {
            let has_port = host.contains(':') && !host.ends_with(']');
            let address = if has_port { host.to_owned() } else { format!("{host}:{DEFAULT_PORT}") };
            let sentinel = node(&address, is_encrypted, login(sentinel_user, sentinel_password));
            sentinels.push(sentinel.map_err(|_| "has an invalid host or port")?);
        }
        if sentinels.len() > MAX_SENTINELS {
            return Err("has more than 16 hosts");
        }
        Ok(Self {
            sentinels,
            service: decode(service),
            is_encrypted,
            settings: login(user, password).set_db(database.into()),
        })
    }

    pub(super) fn primary_at(&self, host: &str, port: u16) -> RedisResult<Node> {
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        node(&address, self.is_encrypted, self.settings.clone())
    }
}

fn node(address: &str, is_encrypted: bool, settings: RedisConnectionInfo) -> RedisResult<Node> {
    let scheme = if is_encrypted { "rediss" } else { "redis" };
    let info = format!("{scheme}://{address}/").into_connection_info()?;
    Client::open(info.set_redis_settings(settings)).map(Node::new)
}

fn login(user: &str, password: &str) -> RedisConnectionInfo {
    let mut settings = RedisConnectionInfo::default();
    if !user.is_empty() {
        settings = settings.set_username(decode(user));
    }
    if !password.is_empty() {
        settings = settings.set_password(decode(password));
    }
    settings
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}
