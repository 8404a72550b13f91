//! Tunnels through an HTTP proxy. Plain HTTP is tunnelled too, or the proxy's 403 would pass for the endpoint's and fail
//! the record.

use std::{io, net::IpAddr, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use http::uri::Authority;
use percent_encoding::percent_decode_str;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
};

use crate::{
    address::Network,
    config::{ConfigError, WebhookConfig},
};

/// The most bytes of the status line and headers of a reply.
const REPLY_LIMIT: u64 = 16 * 1024;

pub(crate) struct Proxy {
    /// Host and port.
    pub(crate) address: String,
    pub(crate) resolves: bool,
    pub(crate) timeout: Duration,
    /// The header line with the credentials, or nothing.
    authorization: String,
    exemptions: Vec<Exemption>,
}

/// An entry of `no_proxy`.
enum Exemption {
    All,
    Network(Network),
    /// In lowercase, with a leading dot.
    Domain(String),
}

impl Exemption {
    fn parse(entry: &str) -> Result<Self, ConfigError> {
        if entry == "*" {
            return Ok(Self::All);
        }
        if let Ok(network) = entry.trim_matches(['[', ']']).parse() {
            return Ok(Self::Network(network));
        }
        let name = entry.trim_start_matches("*.").trim_matches('.');
        if !name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) {
            return Err(ConfigError::Range {
                name: "an entry of no_proxy",
                value: format!("{:?}", entry.rsplit('@').next().unwrap_or_default()),
                range: "a domain, an address or a range such as 10.0.0.0/8, without a scheme or port",
            });
        }
        Ok(Self::Domain(format!(".{}", name.to_ascii_lowercase())))
    }
}

impl Proxy {
    pub(crate) fn of(config: &WebhookConfig) -> Result<Option<Self>, ConfigError> {
        let Some(url) = &config.proxy else { return Ok(None) };
        // A variable that was left empty must not bypass the proxy.
        if url.trim().is_empty() {
            return Err(ConfigError::Range {
                name: "proxy",
                value: "empty".to_owned(),
                range: "http://[user:password@]host:port; to connect directly, remove the setting",
            });
        }
        let (scheme, rest) = url.trim().split_once("://").ok_or(ConfigError::Proxy)?;
        // The last `@` counts, because a password from the environment is seldom percent-encoded.
        let (login, address) = rest.rsplit_once('@').unwrap_or(("", rest));
        let address: Authority = address.trim_end_matches('/').parse().map_err(|_| ConfigError::Proxy)?;
        if !scheme.eq_ignore_ascii_case("http")
            || address.host().is_empty()
            || address.port_u16().unwrap_or(0) == 0
        {
            return Err(ConfigError::Proxy);
        }
        let mut authorization = String::new();
        if !login.is_empty() {
            let (user, password) = login.split_once(':').unwrap_or((login, ""));
            let login = Vec::from_iter(percent_decode_str(&format!("{user}:{password}")));
            authorization = format!("Proxy-Authorization: Basic {}\r\n", BASE64_STANDARD.encode(login));
        }
        let entries = config.no_proxy.iter().flat_map(|list| list.split(',')).map(str::trim);
        Ok(Some(Self {
            address: address.to_string(),
            resolves: config.proxy_resolves,
            // The timeout of the request must not come first, because it can count as an attempt.
            timeout: config.connect_timeout.min(config.timeout * 9 / 10),
            authorization,
            exemptions: entries
                .filter(|entry| !entry.is_empty())
                .map(Exemption::parse)
                .collect::<Result<_, _>>()?,
        }))
    }

    /// Whether requests to this host of a URL pass the proxy.
    pub(crate) fn applies_to(&self, host: &str) -> bool {
        let address = host.parse::<IpAddr>().ok();
        let name = format!(".{}", host.trim_end_matches('.').to_ascii_lowercase());
        !self.exemptions.iter().any(|exemption| match exemption {
            Exemption::All => true,
            Exemption::Network(network) => address.is_some_and(|address| network.contains(address)),
            Exemption::Domain(domain) => address.is_none() && name.ends_with(domain),
        })
    }

    /// Opens a tunnel to `host:port`. Errors quote nothing of the reply, which may repeat the credentials.
    pub(crate) async fn tunnel(&self, target: &str) -> io::Result<TcpStream> {
        let mut stream = TcpStream::connect(&self.address).await?;
        let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{}\r\n", self.authorization);
        stream.write_all(request.as_bytes()).await?;
        // The buffer can swallow nothing, because the client speaks first in HTTP and TLS.
        let (mut reply, mut line) = (BufReader::new((&mut stream).take(REPLY_LIMIT)), Vec::new());
        reply.read_until(b'\n', &mut line).await?;
        let status = status(&line).ok_or_else(|| io::Error::other("it sent no HTTP reply"))?;
        if !(200..300).contains(&status) {
            let remedy = self.remedy(target, status);
            return Err(io::Error::other(format!("CONNECT {target} returned {status}{remedy}")));
        }
        while line != b"\r\n" && line != b"\n" {
            line.clear();
            if reply.read_until(b'\n', &mut line).await? == 0 {
                return Err(io::Error::other(format!(
                    "its reply is incomplete, or exceeds {REPLY_LIMIT} bytes"
                )));
            }
        }
        Ok(stream)
    }

    fn remedy(&self, target: &str, status: u16) -> String {
        let port = target.rsplit(':').next().unwrap_or_default();
        match status {
            407 => "; check the user and password in `proxy`".to_owned(),
            // Proxies often allow only 443, and then `proxy_resolves` would weaken the guard for nothing.
            403 if port != "443" => {
                format!("; check that it allows tunnels to port {port}, and to this host")
            }
            403 if !self.resolves => "; if it allows hosts by name, set `proxy_resolves`".to_owned(),
            _ => String::new(),
        }
    }
}

fn status(line: &[u8]) -> Option<u16> {
    String::from_utf8_lossy(line).strip_prefix("HTTP/1.")?.split_ascii_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_matches_domains_and_literal_addresses() {
        let config = WebhookConfig::new()
            .proxy("http://proxy:3128/")
            .no_proxy("*.Corp.test, shop.test,")
            .no_proxy("fd00::/8");
        let proxy = Proxy::of(&config).unwrap().unwrap();
        for host in ["corp.test", "a.b.CORP.test.", "eu.shop.test", "fd00::1"] {
            assert!(!proxy.applies_to(host), "{host}");
        }
        for host in ["workshop.test", "shop.test.example", "fe00::1"] {
            assert!(proxy.applies_to(host), "{host}");
        }
        assert!(Proxy::of(&config.no_proxy("https://shop.test")).is_err());
    }
}
