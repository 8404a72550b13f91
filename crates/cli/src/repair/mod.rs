//! `keylane failed`, `keylane held` and `keylane dead-letters`: list such records, deliver them
//! again, correct and delete them.

mod copies;
mod filters;
mod groups;
mod listed;
mod page;
mod replace;
mod selection;
mod target;

use std::error::Error;

use clap::Subcommand;
use keylane::admin::Admin;

use self::{groups::Groups, page::Page, replace::Replace, selection::Selection, target::Target};

type Answer = Result<(), Box<dyn Error + Send + Sync>>;

/// The subcommands for failed records.
#[derive(Debug, Subcommand)]
pub(crate) enum Failed {
    /// Lists failed records, or whatever `discard` would select with the same options.
    List(Page),
    /// Groups failed records by handler and error, the largest group first.
    Groups(Groups),
    /// Delivers failed records again, from attempt 1. A lane that such a record blocks resumes after it. Records in
    /// slow retries become due now, and so do other waiting and delayed ones that are given by id or with --state.
    Retry(Selection),
    /// Gives one failed record another payload and delivers it again. If its event has other undelivered copies,
    /// choose --all-copies or --only-this.
    Replace(Replace),
    /// Deletes failed records. A lane that such a record blocks resumes without it. Ids and --state also reach
    /// healthy records that wait for a retry or their due time.
    Discard {
        #[command(flatten)]
        selection: Selection,
        /// Deletes the records that a filter or --all selects. Without --yes these records are only counted.
        #[arg(long)]
        yes: bool,
    },
}

/// The subcommands for held records.
#[derive(Debug, Subcommand)]
pub(crate) enum Held {
    /// Lists held records by their ids.
    List(Page),
    /// Gives one held record another payload. It keeps its place in its lane.
    Replace(Replace),
    /// Deletes held records. A lane that such a record has stopped continues without it.
    Discard {
        #[command(flatten)]
        selection: Selection,
        /// Deletes the records that a filter or --all selects. Without --yes these records are only counted.
        #[arg(long)]
        yes: bool,
    },
}

/// The subcommands for dead letters.
#[derive(Debug, Subcommand)]
pub(crate) enum DeadLetters {
    /// Lists dead letters by the ids of their records.
    List(Page),
    /// Groups dead letters by handler and error, the largest group first.
    Groups(Groups),
    /// Schedules dead letters again: as new records of the same events, behind the pending records of their keys.
    Retry(Selection),
    /// Deletes dead letters.
    Discard {
        #[command(flatten)]
        selection: Selection,
        /// Deletes the dead letters that a filter or --all selects. Without --yes they are only counted.
        #[arg(long)]
        yes: bool,
    },
}

/// Does it.
///
/// # Errors
/// An error of the database, or the ids that do not exist.
pub(crate) async fn failed(admin: &Admin, command: Failed) -> Answer {
    let target = Target::Failed;
    match command {
        Failed::List(page) => page.print(admin, target).await,
        Failed::Groups(groups) => groups.print(admin, target).await,
        Failed::Retry(selection) => selection.retry(admin, target).await,
        Failed::Discard { selection, yes } => selection.discard(admin, target, yes).await,
        Failed::Replace(replace) => replace.run(admin, target).await,
    }
}

/// Does it.
///
/// # Errors
/// An error of the database, or the ids that do not exist.
pub(crate) async fn dead_letters(admin: &Admin, command: DeadLetters) -> Answer {
    let target = Target::DeadLetters;
    match command {
        DeadLetters::List(page) => page.print(admin, target).await,
        DeadLetters::Groups(groups) => groups.print(admin, target).await,
        DeadLetters::Retry(selection) => selection.retry(admin, target).await,
        DeadLetters::Discard { selection, yes } => selection.discard(admin, target, yes).await,
    }
}

/// Runs a subcommand for held records.
///
/// # Errors
/// An error of the database, or the ids that do not exist.
pub(crate) async fn held(admin: &Admin, command: Held) -> Answer {
    let target = Target::Held;
    match command {
        Held::List(page) => page.print(admin, target).await,
        Held::Discard { selection, yes } => selection.discard(admin, target, yes).await,
        Held::Replace(replace) => replace.run(admin, target).await,
    }
}
