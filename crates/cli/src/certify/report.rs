//! Verdicts, printed as they arrive.

use std::{
    error::Error,
    io::{Write, stdout},
    process::ExitCode,
    time::Duration,
};

use serde_json::json;
use tokio::time::timeout;

use crate::output::{Format, plain};

/// The time limit of one check.
pub(super) const LIMIT: Duration = Duration::from_secs(120);

pub(super) type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;
pub(super) type Checked = Outcome<Verdict>;

pub(super) enum Verdict {
    Holds(String),
    Broken(String),
    /// The check could not be completed, which is never a pass.
    Unknown(String),
    /// There is nothing to check.
    Skipped(String),
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Violation(String);

/// Ends a check as broken unless the condition holds. Any other error ends it as unknown.
pub(super) fn require(holds: bool, otherwise: impl Into<String>) -> Outcome {
    if holds { Ok(()) } else { Err(Violation(otherwise.into()).into()) }
}

pub(super) struct Report {
    format: Format,
    /// The addresses of the current checks, if there are several.
    pub(super) between: Option<[String; 2]>,
    is_certified: bool,
}

impl Report {
    pub(super) fn new(format: Format) -> Self {
        Self { format, between: None, is_certified: true }
    }

    pub(super) async fn check(&mut self, name: &str, work: impl Future<Output = Checked>) {
        let verdict = match timeout(LIMIT, work).await {
            Ok(Ok(verdict)) => verdict,
            Ok(Err(error)) if error.is::<Violation>() => Verdict::Broken(error.to_string()),
            Ok(Err(error)) => Verdict::Unknown(error.to_string()),
            Err(_) => Verdict::Unknown(format!("no result within {LIMIT:?}")),
        };
        self.print(name, verdict, self.between.clone());
    }

    pub(super) fn add(&mut self, name: &str, verdict: Verdict) {
        self.print(name, verdict, None);
    }

    fn print(&mut self, check: &str, verdict: Verdict, between: Option<[String; 2]>) {
        self.is_certified &= matches!(verdict, Verdict::Holds(_) | Verdict::Skipped(_));
        let (level, message) = match verdict {
            Verdict::Holds(message) => ("ok", message),
            Verdict::Broken(message) => ("BAD", message),
            Verdict::Unknown(message) => ("UNKNOWN", message),
            Verdict::Skipped(message) => ("skipped", message),
        };
        let line = if self.format.json {
            json!({ "check": check, "level": level.to_lowercase(), "message": message, "between": between })
                .to_string()
        } else {
            let between = between.map(|[one, other]| format!(" ({one} against {other})")).unwrap_or_default();
            plain(&format!("{level:<8} {check:<11} {message}{between}"))
        };
        // A closed pipe must not prevent the cleanup.
        self.is_certified &= writeln!(stdout(), "{line}").is_ok();
    }

    pub(super) fn finish(self) -> Outcome<ExitCode> {
        if !self.format.json {
            writeln!(stdout(), "\n{}", if self.is_certified { "Certified." } else { "Not certified." })?;
        }
        Ok(if self.is_certified { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}
