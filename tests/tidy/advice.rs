//! No diagnosis prints a command that deletes records or retires anything. Only a count or a preview names such a command.

use crate::{files, report, without_tests};

/// The files whose messages follow a count or a preview.
const PREVIEWS: [&str; 4] = [
    "crates/cli/src/operate/discard.rs",
    "crates/cli/src/operate/erase.rs",
    "crates/cli/src/operate/retire/preview.rs",
    "crates/cli/src/repair/selection.rs",
];

/// The sources of everything that Keylane prints.
fn sources() -> Vec<(String, String)> {
    let mut sources = files("src", "rs");
    sources.extend(files("crates", "rs").into_iter().filter(|(file, _)| file.contains("/src/")));
    sources.extend(files("crates/dashboard/templates", "html"));
    sources.extend(files("deploy", "yml"));
    sources.extend(files("deploy", "json"));
    sources
}

/// The lines of a source without its comments and tests. A string that continues over several lines becomes one.
fn messages(source: &str) -> Vec<String> {
    let lines = without_tests(source).lines().map(str::trim_start).filter(|line| !line.starts_with("//"));
    Vec::from_iter(lines).join("\n").replace("\\\n", "").lines().map(str::to_owned).collect()
}

/// The arguments of each use of a command in a message.
fn arguments<'a>(message: &'a str, command: &'a str) -> impl Iterator<Item = &'a str> {
    message.split(command).skip(1).filter_map(|rest| rest.split(['`', '"', ';', '<']).next())
}

/// Why following a message could do harm.
fn harm(message: &str) -> Option<&'static str> {
    if message.contains("--yes") {
        return Some("--yes skips the count");
    }
    if arguments(message, "handlers retire").any(|words| !words.contains("--dry-run")) {
        return Some("a retirement needs --dry-run");
    }
    if message.contains("Admin::retire_") || message.contains("Admin::discard") {
        return Some("these methods have no preview");
    }
    for command in ["failed discard ", "held discard ", "dead-letters discard "] {
        if arguments(message, command).any(|words| !words.starts_with("--")) {
            return Some("a discard by id deletes at once");
        }
    }
    None
}

#[test]
fn no_diagnosis_prints_a_command_that_deletes_or_retires() {
    let mut problems = Vec::new();
    for (file, source) in sources().iter().filter(|(file, _)| !PREVIEWS.contains(&file.as_str())) {
        for message in messages(source) {
            if let Some(harm) = harm(&message) {
                problems.push(format!("{file}: {harm}: {message}"));
            }
        }
    }
    report(problems);
}

#[test]
fn the_scanner_tells_harmful_advice_from_previews() {
    for (source, is_harmful) in [
        ("\"run `keylane handlers retire {id} --discard`\"", true),
        ("\"run `keylane handlers \\\n    retire {id}`, or `keylane replay --dry-run`\"", true),
        ("\"keylane failed discard --type {name} --yes\"", true),
        ("format!(\"held discard {id}\")", true),
        ("\"call Admin::retire_handler\"", true),
        ("\"run `keylane handlers retire {id} \\\n    --discard --dry-run`\"", false),
        ("\"keylane failed discard --type {name}\"", false),
        ("/// Without --yes they are only counted.", false),
    ] {
        assert_eq!(messages(source).iter().any(|message| harm(message).is_some()), is_harmful, "{source}");
    }
}
