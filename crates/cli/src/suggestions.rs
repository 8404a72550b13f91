//! Makes suggested commands safe to paste: they select the outbox that was examined, and fail on any other.

use std::{
    borrow::Cow,
    path::{self, Path},
};

use keylane::{
    admin::{Admin, Stall},
    failover::UrlParts,
};

use crate::settings::{Choice, Shard};

/// How this command has selected its outbox.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    file: Option<String>,
    shard: Option<String>,
    /// Whether the URL came from the command line, so that the environment would supply another one or none.
    repeats_url: bool,
}

/// The options that are appended to suggested commands.
#[derive(Clone, Debug, Default)]
pub(crate) struct Suggestions {
    pub(crate) options: String,
    omits_secret: bool,
}

impl Origin {
    pub(crate) fn new(file: Option<&Path>, choice: &Choice) -> Self {
        let file = file.map(|file| path::absolute(file).unwrap_or_else(|_| file.to_owned()));
        // Beside a file that names another URL, the variable alone would be refused.
        let variable_suffices = choice.is_inherited
            || (file.is_none() && choice.database_url == std::env::var("DATABASE_URL").ok());
        Self {
            file: file.map(|file| file.to_string_lossy().into_owned()),
            shard: choice.shard.clone(),
            repeats_url: choice.database_url.is_some() && !variable_suffices,
        }
    }

    /// The options for the settings and the URL, which all shards have in common.
    pub(crate) fn shared(&self, shard: &Shard) -> Suggestions {
        let url = self.repeats_url.then(|| without_secrets(&shard.url));
        let omits_secret = url.as_ref().is_some_and(|url| *url != shard.url);
        Suggestions { options: String::new(), omits_secret }
            .with("config", &self.file)
            .with("database-url", &url)
    }

    pub(crate) fn options(&self, shard: &Shard) -> Suggestions {
        self.shared(shard).with("shard", &shard.name.clone().or_else(|| self.shard.clone()))
    }
}

impl Suggestions {
    /// Adds the fingerprint, because the shell that a command is pasted into may have other variables. Tables that cannot be
    /// read have none.
    pub(crate) async fn pinned(self, admin: &Admin) -> Self {
        self.with("expect-outbox", &admin.fingerprint().await.ok().flatten())
    }

    fn with(mut self, option: &str, value: &Option<String>) -> Self {
        self.options.extend(value.iter().map(|value| format!(" --{option} {}", quoted(value))));
        self
    }

    /// Completes a text that is a command, or has commands in backticks.
    pub(crate) fn apply(&self, text: &str) -> String {
        let complete = |part: &str| match part.starts_with("keylane ") {
            true => format!("{part}{}", self.options),
            false => part.to_owned(),
        };
        let completed = Vec::from_iter(text.split('`').map(complete)).join("`");
        if self.omits_secret && completed != text {
            static NOTE: std::sync::Once = std::sync::Once::new();
            NOTE.call_once(|| {
                eprintln!("keylane: note: suggested commands omit the password; add it to their URL")
            });
        }
        completed
    }
}

/// Describes a stall. With `suggestions`, it includes the completed remedy. The error is the user's text, so commands in it stay
/// as they are.
pub(crate) fn stall_message(stall: &Stall, suggestions: Option<&Suggestions>) -> String {
    let mut parts = vec![stall.problem()];
    parts.extend(suggestions.zip(stall.remedy()).map(|(suggestions, remedy)| suggestions.apply(&remedy)));
    parts.extend(stall.last_error.iter().map(|error| format!("last error: {error}")));
    parts.join("; ").replace(char::is_control, " ")
}

/// One word of a POSIX shell.
pub(crate) fn quoted(word: &str) -> Cow<'_, str> {
    // It fails only for a NUL, which no argument can contain.
    shlex::try_quote(word).unwrap_or_default()
}

/// The URL has passed the checks of the settings, so it has only known parameters. `options` can hold any text, so only
/// those that select the tables stay.
fn without_secrets(url: &str) -> String {
    let (base, query) = url.split_once('?').unwrap_or((url, ""));
    let server = UrlParts::split(base).filter(|parts| parts.scheme != "sqlite");
    let (scheme, location) = server.map(|parts| (parts.scheme, parts.location())).unwrap_or_default();
    // A password with an unencoded `@` and `/` extends into the path.
    let base = match location.rsplit_once('@') {
        Some((user, place)) => {
            format!("{scheme}://{}@{place}", user.split(':').next().unwrap_or_default())
        }
        None => base.to_owned(),
    };
    let is_secret = |pair: &&str| {
        let is_other_option =
            pair.starts_with("options") && !pair.contains("search_path") && !pair.contains("role");
        pair.starts_with("password") || pair.contains("BEGIN") || is_other_option
    };
    let kept = Vec::from_iter(query.split('&').filter(|pair| !pair.is_empty() && !is_secret(pair)));
    if kept.is_empty() { base } else { format!("{base}?{}", kept.join("&")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_loses_its_secrets_and_nothing_else() {
        for (url, shown) in [
            (
                "mysql://app:p@ss:w@a:1,b:2/shop?ssl-mode=REQUIRED",
                "mysql://app@a:1,b:2/shop?ssl-mode=REQUIRED",
            ),
            (
                "postgres://db/shop?password=x&options[search_path]=a",
                "postgres://db/shop?options[search_path]=a",
            ),
            ("postgres://db/shop?sslkey=-----BEGIN%20KEY&options[app.key]=x", "postgres://db/shop"),
            ("postgres://app:p@s/s@db/shop", "postgres://app@db/shop"),
            ("sqlite://a:b@c.db?mode=rwc", "sqlite://a:b@c.db?mode=rwc"),
        ] {
            assert_eq!(without_secrets(url), shown);
        }
        assert_eq!(quoted("it's $HOME"), r#""it's "'$HOME'"#);
    }
}
