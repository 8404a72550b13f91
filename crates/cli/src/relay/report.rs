//! The lines of `keylane relay --check`, as text or with the JSON fields of `doctor`.

use serde_json::json;

use crate::{output::plain, settings::Secrets};

#[derive(Default)]
pub(super) struct Report {
    pub(super) json: bool,
    pub(super) bad: bool,
    /// The shard that the current lines are about.
    pub(super) shard: Option<String>,
    /// What no failure may show.
    pub(super) secrets: Secrets,
}

impl Report {
    fn line(&self, level: &str, check: &str, message: &str) {
        if self.json {
            let level = level.to_lowercase();
            return println!(
                "{}",
                json!({ "check": check, "level": level, "message": message, "shard": self.shard })
            );
        }
        let shard = self.shard.as_ref().map(|name| format!("shard {name}: ")).unwrap_or_default();
        println!("{level:<5} {check:<10} {shard}{}", plain(message));
    }

    pub(super) fn good(&self, check: &str, message: &str) {
        self.line("ok", check, message);
    }

    pub(super) fn warning(&self, check: &str, message: &str) {
        self.line("warn", check, message);
    }

    pub(super) fn bad(&mut self, check: &str, message: &str) {
        self.bad = true;
        self.line("BAD", check, message);
    }

    /// Like `bad`, for a text that may quote the settings.
    pub(super) fn bad_redacted(&mut self, check: &str, message: &str) {
        self.bad(check, &self.secrets.redact(message));
    }
}
