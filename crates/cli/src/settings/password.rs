//! Passwords and tokens that change, and are read from a file or from a command's output.

use std::{
    fs::File,
    io::{self, Read},
    process::Stdio,
    time::Duration,
};

use keylane::failover::UrlParts;
use serde::Deserialize;
use tokio::{io::AsyncReadExt, process::Command, task::spawn_blocking, time::timeout};

const LIMIT: Duration = Duration::from_secs(20);
const MAX_BYTES: u64 = 64 << 10;
const DEFAULT_REFRESH: Duration = Duration::from_secs(60);

/// The keys of a source, as written.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PasswordTable {
    password_file: Option<String>,
    password_command: Option<Vec<String>>,
    password_refresh: Option<String>,
}

/// An argument of a command can be a secret.
impl std::fmt::Debug for PasswordTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PasswordTable").finish_non_exhaustive()
    }
}

#[derive(Clone)]
pub(crate) struct Password {
    /// The path, or the program and its arguments.
    words: Vec<String>,
    is_command: bool,
    /// The setting, for errors.
    key: String,
    pub(crate) refresh: Duration,
}

impl PasswordTable {
    /// `within` is the name of the table.
    pub(super) fn source(&self, within: &str) -> Result<Option<Password>, String> {
        let refresh =
            self.password_refresh.as_deref().map_or(Ok(DEFAULT_REFRESH), humantime::parse_duration).ok();
        let refresh = refresh
            .filter(|refresh| (Duration::from_secs(1)..=Duration::from_secs(86_400)).contains(refresh));
        let refresh = refresh
            .ok_or_else(|| format!("{within}.password_refresh must be a duration from \"1s\" to \"24h\""))?;
        let (words, is_command, key) = match (&self.password_file, &self.password_command) {
            (None, None) if self.password_refresh.is_none() => return Ok(None),
            (Some(path), None) => (vec![path.clone()], false, "password_file"),
            (None, Some(words)) if !words.is_empty() => (words.clone(), true, "password_command"),
            _ => return Err(needs_one(within)),
        };
        Ok(Some(Password { words, is_command, key: format!("{within}.{key}"), refresh }))
    }

    #[cfg(feature = "relay")]
    pub(crate) fn required(&self, within: &str) -> Result<Password, String> {
        self.source(within)?.ok_or_else(|| needs_one(within))
    }
}

fn needs_one(within: &str) -> String {
    format!(
        "{within} needs exactly one of password_file and password_command, which is a program and its arguments"
    )
}

impl Password {
    /// Puts the name in place of `{shard}`.
    pub(super) fn of_shard(mut self, name: &str) -> Self {
        self.words.iter_mut().for_each(|word| *word = word.replace("{shard}", name));
        self
    }

    /// The current password, without a byte order mark or a line break at its end. The error has nothing of what was read.
    pub(crate) async fn read(&self) -> Result<String, String> {
        let read = async { if self.is_command { self.run().await } else { self.load().await } };
        let bytes =
            timeout(LIMIT, read).await.map_err(|_| format!("{} took longer than {LIMIT:?}", self.key))?;
        let bytes = bytes.map_err(|error| format!("{} has failed: {error}", self.key))?;
        let text = str::from_utf8(&bytes).map(|text| text.trim_end_matches(['\r', '\n'])).unwrap_or_default();
        let text = text.trim_start_matches('\u{feff}');
        if text.is_empty() || bytes.len() as u64 > MAX_BYTES {
            return Err(format!("{} must yield 1 to {MAX_BYTES} bytes of UTF-8", self.key));
        }
        Ok(text.to_owned())
    }

    async fn load(&self) -> io::Result<Vec<u8>> {
        let path = self.words.concat();
        let load = move || {
            let mut bytes = Vec::new();
            File::open(path)?.take(MAX_BYTES + 1).read_to_end(&mut bytes).map(|_| bytes)
        };
        spawn_blocking(load).await?
    }

    /// Its stderr is discarded, because it may show secrets.
    async fn run(&self) -> io::Result<Vec<u8>> {
        let (program, arguments) = self.words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let (mut child, mut bytes) = (command.kill_on_drop(true).spawn()?, Vec::new());
        let output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        if output.take(MAX_BYTES + 1).read_to_end(&mut bytes).await? as u64 > MAX_BYTES {
            return Ok(bytes);
        }
        let status = child.wait().await?;
        if status.success() {
            Ok(bytes)
        } else {
            Err(io::Error::other(format!("{status}; run it by hand to see why")))
        }
    }
}

/// The URL with this password in place of its own.
pub(super) fn into_url(url: &str, password: &str) -> String {
    let Some(UrlParts { scheme, credentials, hosts, tail, .. }) = UrlParts::split(url) else {
        return url.to_owned();
    };
    let login = credentials.strip_suffix('@').unwrap_or_default();
    let user = login.split(':').next().unwrap_or_default();
    let encoded = percent_encoding::utf8_percent_encode(password, percent_encoding::NON_ALPHANUMERIC);
    format!("{scheme}://{user}:{encoded}@{hosts}{tail}")
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(text: &str) -> Result<String, String> {
        toml::from_str::<PasswordTable>(text).unwrap().source("relay")?.unwrap().of_shard("eu").read().await
    }

    #[tokio::test]
    #[cfg(unix)]
    async fn a_source_yields_a_password_or_an_error_without_its_output() {
        assert_eq!(read("password_command = ['echo', ' a {shard}']").await.unwrap(), " a eu");
        assert_eq!(read("password_command = ['echo', '\u{feff}a']").await.unwrap(), "a");
        for (text, expected) in [
            ("password_command = ['sh', '-c', 'echo hunter2; exit 3']", "exit status: 3"),
            ("password_command = ['yes', 'hunter2']", "1 to 65536 bytes"),
            ("password_command = []", "exactly one of"),
            ("password_file = '/dev/null'", "1 to 65536 bytes"),
            ("password_file = '/missing'", "relay.password_file has failed"),
            ("password_file = 'a'\npassword_command = ['b']", "exactly one of"),
            ("password_file = 'a'\npassword_refresh = '5M'", "from \"1s\" to \"24h\""),
        ] {
            let error = read(text).await.unwrap_err();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{text}: {error}");
        }
    }

    #[test]
    fn a_password_stays_in_its_part_of_a_url() {
        assert_eq!(into_url("mysql://app:old@a,b/shop?x=@", "/@"), "mysql://app:%2F%40@a,b/shop?x=@");
    }
}
