//! Names and left-overs.

use crate::{files, report, without_tests};

fn all_rust() -> Vec<(String, String)> {
    ["src", "crates", "testing", "examples", "tests", "benches"]
        .iter()
        .flat_map(|folder| files(folder, "rs"))
        .collect()
}

#[test]
fn names_say_something() {
    let nothing = ["util", "utils", "helper", "helpers", "common", "manager", "misc"];
    let bad = all_rust().into_iter().filter_map(|(file, _)| {
        let parts = file.trim_end_matches(".rs").split('/');
        parts
            .into_iter()
            .any(|part| nothing.contains(&part))
            .then(|| format!("{file}: a name that says nothing"))
    });
    report(bad.collect());
}

#[test]
fn every_module_says_what_it_is() {
    let bad =
        all_rust().into_iter().filter(|(file, _)| !file.contains("/refused/")).filter_map(|(file, text)| {
            (!text.starts_with("//!")).then(|| format!("{file} does not open with a //! comment"))
        });
    report(bad.collect());
}

#[test]
fn nothing_is_left_over() {
    let words = ["todo!", "unimplemented!", "dbg!(", "FIXME", "XXX", "#[ignore"];
    let mut problems = Vec::new();
    for (file, text) in all_rust().into_iter().filter(|(file, _)| !file.starts_with("tests/tidy")) {
        let text = text.replace(r#"#[ignore = "needs a cluster: dev/full.d/engines"]"#, "");
        for word in words.iter().filter(|word| text.contains(*word)) {
            problems.push(format!("{file}: {word}"));
        }
    }
    report(problems);
}

#[test]
fn features_gate_modules_only() {
    let mut problems = Vec::new();
    for (file, text) in files("src", "rs") {
        let lines: Vec<&str> = text.lines().map(str::trim_start).collect();
        for (at, _) in lines
            .iter()
            .enumerate()
            .filter(|(_, line)| line.starts_with("#[cfg(") && line.contains("feature"))
        {
            let next = lines[at + 1..].iter().find(|line| !line.starts_with("#[")).copied().unwrap_or("");
            let allowed = ["mod ", "pub mod ", "pub(crate) mod ", "pub use ", "use ", "pub(crate) use "];
            // A function that only some databases call may be gated with these databases.
            let function = next.contains("fn ") && file.starts_with("src/store/sql/");
            if !allowed.iter().any(|start| next.starts_with(start)) && !function {
                problems.push(format!("{file}:{}: a feature gates {next:?}", at + 1));
            }
        }
    }
    report(problems);
}

#[test]
fn rules_are_pure() {
    let impure = [
        "async ", ".await;", ".await?", "::now()", "rand", "tokio", "tracing", "std::fs", "std::env",
        "std::net",
    ];
    let mut problems = Vec::new();
    for (file, text) in files("src/rules", "rs") {
        let code = without_tests(&text).lines().filter(|line| !line.trim_start().starts_with("//"));
        for line in code {
            for word in impure.iter().filter(|word| line.contains(*word)) {
                problems.push(format!("{file}: {word:?} in {line:?}"));
            }
        }
    }
    report(problems);
}
