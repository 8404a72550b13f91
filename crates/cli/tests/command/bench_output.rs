//! Runs `keylane bench`, and reads what it prints.

use std::process::{Command, Output};

use serde_json::Value;

/// Runs `keylane bench` with these words.
pub(crate) fn bench(url: &str, words: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_keylane"));
    command.args(["--database-url", url, "bench"]).args(words).output().unwrap()
}

/// The lines of JSON of a run that went well.
pub(crate) fn lines(url: &str, words: &[&str]) -> Vec<Value> {
    let output = bench(url, words);
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{out}\n{err}");
    assert_eq!(err, "", "no progress bar without a terminal");
    out.lines()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{line}: {error}")))
        .collect()
}

/// The figures of a measurement that is run once.
pub(crate) fn figures(url: &str, words: &[&str]) -> Vec<Value> {
    lines(url, &[words, &["--runs", "1", "--format", "json"]].concat())
}

/// One of the figures.
pub(crate) fn figure(lines: &[Value], subject: &str, name: &str) -> f64 {
    let is_it = |line: &&Value| line["subject"] == *subject && line["name"] == *name;
    let line = lines.iter().find(is_it).unwrap_or_else(|| panic!("no {name} of {subject} in {lines:#?}"));
    let [value, min, max] = ["value", "min", "max"].map(|name| line[name].as_f64().unwrap());
    assert!(line["runs"] == 1 && min == value && max == value, "{line}");
    value
}
