//! The `keylane` command: creates the schema, repairs failed records, relays records, and measures the library.
//!
//! It is a library beside its binary, so that the fuzzer reads files of settings as the command does.

#[macro_use]
mod streams;

mod certify;
mod connections;
#[cfg(feature = "dashboard")]
mod dashboard;
mod database;
mod doctor;
mod handler_names;
#[cfg(any(feature = "relay", feature = "bench"))]
mod metrics;
mod migrate;
mod operate;
mod output;
mod primary;
#[cfg(feature = "relay")]
mod relay;
mod repair;
mod rights;
mod script;
mod settings;
mod signals;
mod suggestions;

use std::{
    error::Error,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand, parser::ValueSource};
use keylane::{Config, admin::Rights};

use crate::{
    database::Opened,
    settings::{Choice, Settings, Shard},
    suggestions::Origin,
};

/// Runs the command with the arguments of the process.
#[tokio::main]
pub async fn main() -> ExitCode {
    let is_closed = |error: &io::Error| error.kind() == ErrorKind::BrokenPipe;
    match (dispatch(Arguments::read()).await, streams::failure()) {
        (Ok(code), None) => return code,
        (Ok(_), Some(error)) => eprintln!("keylane: the output cannot be written: {error}"),
        // Only commands that would not end by themselves stop for this.
        (Err(error), _) if error.downcast_ref().is_some_and(is_closed) => {}
        (Err(error), _) => eprintln!("keylane: {}", output::chain(&*error)),
    }
    ExitCode::FAILURE
}

/// Reads the text of a file of settings as every command does, and with a table `[relay]` as the relay does.
/// `variable` has the values of the environment.
///
/// # Errors
/// The sentence for the user.
pub fn check_settings(
    text: &str,
    file: &Path,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Config, String> {
    let settings = Settings::parse(text, file, variable).map_err(|error| error.to_string())?;
    let config = settings.config.clone();
    #[cfg(feature = "relay")]
    if settings.relay.is_some() {
        relay::check_settings(&settings, file)?;
    }
    Ok(config)
}

/// Migrates, inspects and repairs an outbox, and relays its records to brokers and webhooks.
#[derive(Debug, Parser)]
#[command(name = "keylane", version)]
struct Arguments {
    #[command(flatten)]
    choice: Choice,
    /// A TOML file with outbox and relay settings. Without it, the defaults apply.
    #[arg(long, global = true, help_heading = "Global options")]
    config: Option<PathBuf>,
    /// Does nothing unless the outbox has this fingerprint. Suggested commands carry it.
    #[arg(long, global = true, help_heading = "Global options", value_name = "FINGERPRINT")]
    expect_outbox: Option<String>,
    #[command(subcommand)]
    command: Command,
}

impl Arguments {
    fn read() -> Self {
        let matches = Self::command().get_matches();
        let mut arguments = Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        arguments.choice.is_inherited =
            matches.value_source("database_url") == Some(ValueSource::EnvVariable);
        arguments
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Creates the tables or upgrades them to the current schema version.
    Migrate(script::Options),
    /// Prints the statements that give a database user the privileges of a role, for a DBA to run, and does not connect.
    /// Without a URL, --database names the database.
    Grants {
        /// The role of the user.
        #[arg(value_parser = ["producer", "worker", "admin"])]
        role: String,
        /// The user, as written in a GRANT: app, or 'app'@'10.0.%'.
        #[arg(long)]
        to: String,
        /// postgres or mysql (MariaDB too).
        #[arg(long, value_parser = ["postgres", "mysql"])]
        database: Option<String>,
    },
    /// Shows alarms, backlog, handlers and instances.
    Status(operate::Status),
    #[command(flatten)]
    OnOutbox(OnOutbox),
    /// Checks the database and the cluster without changing anything, and prints remedies.
    Doctor(doctor::Command),
    /// Tests on scratch tables which guarantees hold on this server. Exits with 1 unless all do.
    Certify(output::Format),
    /// Serves the web dashboard, by default read-only and on loopback.
    #[cfg(feature = "dashboard")]
    Dashboard(dashboard::Command),
    /// Prints completions for a shell.
    Completions { shell: clap_complete::Shell },
    /// Joins the cluster and relays records to brokers and webhooks, using the routes in the settings file.
    #[cfg(feature = "relay")]
    Relay(relay::Command),
    /// Benchmarks the library on this database against hand-written baselines.
    #[cfg(feature = "bench")]
    Bench {
        /// Records metrics in this process, to measure their cost.
        #[arg(long)]
        metrics: bool,
        #[command(flatten)]
        bench: keylane_bench::Command,
    },
    /// Benchmarks the library on this database. Needs a build with `--features bench`.
    #[cfg(not(feature = "bench"))]
    #[command(disable_help_flag = true)]
    Bench {
        #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
        ignored: Vec<String>,
    },
}

/// The commands that inspect or change the records and workers of one outbox.
#[derive(Debug, Subcommand)]
enum OnOutbox {
    #[command(flatten)]
    Operate(operate::Command),
    /// Lists, retries, corrects and deletes permanently failed records.
    #[command(subcommand)]
    Failed(repair::Failed),
    /// Lists, corrects and deletes unroutable and undecodable records, and those waiting behind another record.
    #[command(subcommand)]
    Held(repair::Held),
    /// Lists, reschedules and deletes the dead letters in outbox_dead_letter.
    #[command(subcommand)]
    DeadLetters(repair::DeadLetters),
}

#[cfg(not(feature = "bench"))]
const NO_BENCHMARKS: &str = "this build has no benchmarks: install the command again with `--features bench`, as in \
                             `cargo install --locked --path crates/cli --features bench`";

/// The databases of a command: at least one.
fn shards(settings: &Settings, choice: &Choice) -> Result<Vec<Shard>, String> {
    let shards = settings.shards(choice)?;
    for shard in &shards {
        shard.warnings.iter().for_each(|warning| eprintln!("keylane: warning: {}", shard.says(warning)));
    }
    if shards.is_empty() { Err("give --database-url, or set DATABASE_URL".to_owned()) } else { Ok(shards) }
}

/// The database of a command that works on exactly one.
fn only(shards: Vec<Shard>) -> Result<Shard, String> {
    let names = Vec::from_iter(shards.iter().filter_map(|shard| shard.name.as_deref())).join(", ");
    let [shard] = shards
        .try_into()
        .map_err(|_| format!("this command works on one database: add --shard with one of {names}"))?;
    Ok(shard)
}

/// The database of a command that does not connect. It needs no address, but a pool has one, even if it is never used.
fn offline_shard(settings: Settings, choice: &Choice, database: Option<String>) -> Result<Shard, String> {
    match database {
        Some(database) => Ok(Shard::unnamed(format!("{database}://localhost/x"), settings.config)),
        // No database is reached, so the file's URL can win.
        None if settings.conflicts_with(choice) => {
            only(shards(&settings, &Choice { database_url: None, is_inherited: false, ..choice.clone() })?)
        }
        None => only(shards(&settings, choice)?),
    }
}

/// Fails unless the command has reached the outbox with this fingerprint.
async fn expect(fingerprint: &str, shard: &Shard) -> Result<(), Box<dyn Error + Send + Sync>> {
    match Opened::on_primary(shard).await?.outbox.admin().fingerprint().await? {
        Some(found) if found == fingerprint => Ok(()),
        found => Err(format!(
            "this command was suggested for another outbox ({}; this is {}), so nothing was done: use the \
             DATABASE_URL and settings of the command that suggested it",
            output::plain(fingerprint),
            found.as_deref().unwrap_or("a database without its tables")
        )
        .into()),
    }
}

/// Runs a command on the primary, and completes the commands that it suggests.
async fn on_outbox(
    command: OnOutbox,
    settings: &Settings,
    shard: &Shard,
    origin: &Origin,
) -> Result<ExitCode, Box<dyn Error + Send + Sync>> {
    let outbox = &*Opened::on_primary(shard).await?.outbox;
    let (admin, suggestions) = (&outbox.admin(), origin.options(shard));
    output::warn_of_location(admin, shard).await;
    let done = match command {
        OnOutbox::Operate(command) => command.run(outbox, settings, shard, &suggestions).await,
        OnOutbox::Failed(command) => repair::failed(admin, command).await.map(|()| ExitCode::SUCCESS),
        OnOutbox::Held(command) => repair::held(admin, command).await.map(|()| ExitCode::SUCCESS),
        OnOutbox::DeadLetters(command) => {
            repair::dead_letters(admin, command).await.map(|()| ExitCode::SUCCESS)
        }
    };
    done.map_err(|error| suggestions.apply(&output::chain(&*error)).into())
}

async fn dispatch(arguments: Arguments) -> Result<ExitCode, Box<dyn Error + Send + Sync>> {
    let Arguments { choice, config: file, expect_outbox, command } = arguments;
    let (settings, origin) = (|| Settings::read(file.as_deref()), Origin::new(file.as_deref(), &choice));
    let one = || Ok::<_, Box<dyn Error + Send + Sync>>(only(shards(&settings()?, &choice)?)?);
    if let Some(fingerprint) = expect_outbox {
        expect(&fingerprint, &one()?).await?;
    }
    let offline = async |database: Option<String>| {
        let shard = offline_shard(settings()?, &choice, database)?;
        Opened::new(&shard, Vec::new()).await
    };
    match command {
        #[cfg(feature = "relay")]
        Command::Relay(command) => {
            return relay::run(&command, &choice, file.as_deref()).await;
        }
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Arguments::command(), "keylane", &mut script);
            print!("{}", String::from_utf8_lossy(&script));
        }
        #[cfg(feature = "bench")]
        Command::Bench { metrics, bench } => {
            let shard = one()?;
            metrics.then(metrics::install).transpose()?;
            let url = database::primary_url(&shard.current_url().await?).await?;
            keylane_bench::run(&url, shard.config, bench).await?;
        }
        #[cfg(not(feature = "bench"))]
        Command::Bench { .. } => return Err(NO_BENCHMARKS.into()),
        Command::Grants { role, to, database } => {
            let rights = match role.as_str() {
                "producer" => Rights::Producer,
                "worker" => Rights::Worker,
                _ => Rights::Admin,
            };
            print!("{}", offline(database).await?.outbox.grant_script(rights, &to));
        }
        Command::Migrate(options) if options.print => {
            print!("{}", options.render(&*offline(options.database.clone()).await?.outbox)?);
        }
        Command::Migrate(_) => {
            let settings = settings()?;
            return Ok(migrate::run(&settings, &shards(&settings, &choice)?).await);
        }
        Command::Status(status) => {
            let mut shards = shards(&settings()?, &choice)?;
            // A chosen shard is shown like any single database.
            shards.iter_mut().filter(|_| choice.shard.is_some()).for_each(|shard| shard.name = None);
            return status.run(&shards, &origin).await;
        }
        Command::OnOutbox(command) => return on_outbox(command, &settings()?, &one()?, &origin).await,
        Command::Doctor(command) => {
            let shard = one()?;
            return Ok(command
                .run(&*Opened::new(&shard, Vec::new()).await?.outbox, origin.options(&shard))
                .await);
        }
        Command::Certify(format) => return certify::run(&one()?, format).await,
        #[cfg(feature = "dashboard")]
        Command::Dashboard(command) => {
            dashboard::run(&shards(&settings()?, &choice)?, &origin, command).await?
        }
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In one line, because clap may wrap it to the width of the terminal.
    fn message(line: &str) -> String {
        let text = Arguments::try_parse_from(line.split(' ')).unwrap_err().to_string();
        Vec::from_iter(text.split_whitespace()).join(" ")
    }

    #[test]
    fn global_options_have_their_own_heading() {
        let help = message("keylane failed discard --help");
        let (own, global) = help.split_once("Global options:").unwrap();
        for option in ["--database-url <", "--shard <", "--config <", "--expect-outbox <"] {
            assert!(global.contains(option) && !own.contains(option), "{help}");
        }
        assert!(!global.contains("--yes"), "{help}");
    }

    #[test]
    fn a_typo_gets_a_suggestion() {
        assert!(message("keylane migrat").contains("'migrate'"));
        assert!(message("keylane status --chek").contains("'--check'"));
    }

    #[test]
    fn help_says_what_a_command_can_change() {
        let help = message("keylane --help");
        let (summary, _) = help.split_once("Usage:").unwrap();
        assert!(summary.contains("repairs") && summary.contains("relays"), "{summary}");
        assert!(message("keylane failed discard --help").contains("healthy records"));
        if cfg!(feature = "dashboard") {
            assert!(message("keylane dashboard --help").contains("erasing keys"));
        }
    }
}
