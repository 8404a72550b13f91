//! Imports go downward: a folder imports only its own layer and those below.

use crate::{files, report, without_tests};

/// The entries of `src/`, from the lowest layer to the highest.
const LAYERS: &[&[&str]] = &[
    &["support"],
    &["model", "partition", "encoding"],
    &["rules", "telemetry"],
    &["store", "handler", "database"],
    &["store::sql", "store::memory", "state"],
    &["cluster", "delivery", "failover", "health", "memory"],
    &["config"],
    &["schedule", "admin"],
    &["runtime"],
    &["outbox"],
    &["sql", "testing", "inner", "pages", "lib"],
];

#[test]
fn imports_go_down_only() {
    let mut problems = Vec::new();
    for (file, text) in files("src", "rs") {
        let from = module_of(&file);
        for to in imports(without_tests(&text)) {
            let Some(problem) = edge_problem(&from, &to) else { continue };
            problems.push(format!("{file}: {from} imports {to}: {problem}"));
        }
    }
    problems.dedup();
    report(problems);
}

fn edge_problem(from: &str, to: &str) -> Option<&'static str> {
    let layer = |module| LAYERS.iter().position(|layer| layer.contains(&module));
    let (Some(above), Some(below)) = (layer(from), layer(to)) else {
        return Some("a module without a layer; add it to tests/tidy/layers.rs");
    };
    match (from, to) {
        ("cluster", "delivery") | ("delivery", "cluster") => Some("they may only meet in `state`"),
        _ => (above < below).then_some("upwards"),
    }
}

/// `src/store/sql/link.rs` is `store::sql`, `src/delivery/run.rs` is `delivery`.
fn module_of(file: &str) -> String {
    let path = file.trim_start_matches("src/").trim_end_matches(".rs");
    let parts: Vec<&str> = path.split('/').collect();
    match parts.as_slice() {
        ["store", inner @ ("sql" | "memory"), ..] => format!("store::{inner}"),
        [first, ..] => (*first).to_owned(),
        [] => String::new(),
    }
}

/// The modules that a text names after `crate::`.
fn imports(text: &str) -> Vec<String> {
    let code: String = text
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .flat_map(|line| [line, "\n"])
        .collect();
    let mut found = Vec::new();
    for (at, _) in code.match_indices("crate::") {
        // Macros of the crate reach it by `$crate`; `keylane_crate::` and the like are other words.
        if code[..at].ends_with(|c: char| c == '$' || c.is_alphanumeric() || c == '_') {
            continue;
        }
        let rest = &code[at + "crate::".len()..];
        match rest.strip_prefix('{') {
            Some(group) => found.extend(first_segments(group)),
            None => found.push(segment(rest)),
        }
    }
    let known = |name: &String| name.starts_with(|c: char| c.is_lowercase());
    found.into_iter().filter(known).collect()
}

/// `store::sql::x` is `store::sql`, `store::FenceRow` is `store`.
fn segment(path: &str) -> String {
    let word =
        |text: &str| text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or("").to_owned();
    let first = word(path);
    let second = path.strip_prefix(&format!("{first}::")).map(word).unwrap_or_default();
    match (first.as_str(), second.as_str()) {
        ("store", "sql" | "memory") => format!("store::{second}"),
        _ => first,
    }
}

/// The first segments of a `{…}` group, up to its closing brace.
fn first_segments(group: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut depth = 0;
    let mut start = 0;
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' | ',' if depth == 0 => {
                let item = group[start..at].trim();
                if !item.is_empty() {
                    found.push(segment(item));
                }
                start = at + 1;
                if c == '}' {
                    break;
                }
            }
            '}' => depth -= 1,
            _ => {}
        }
    }
    found
}

#[test]
fn the_scanner_sees_what_it_should() {
    let text = "use crate::{\n    clock::Clock,\n    store::{FenceRow, sql::X},\n};\nuse crate::store::sql::link;\n// crate::no\n";
    assert_eq!(imports(text), ["clock", "store", "store::sql"]);
    assert_eq!(edge_problem("rules", "delivery"), Some("upwards"));
    assert_eq!(edge_problem("cluster", "delivery"), Some("they may only meet in `state`"));
    assert_eq!(edge_problem("delivery", "store::sql"), None, "lower layers are open");
}

#[test]
fn the_wings_see_neither_backends_nor_the_front() {
    let mut problems = Vec::new();
    for wing in ["cluster", "delivery"] {
        // The fixtures of the unit tests are no part of a subsystem.
        let of_wing = files(&format!("src/{wing}"), "rs").into_iter();
        for (file, text) in of_wing.filter(|(file, _)| !file.ends_with("/fixtures.rs")) {
            let bad = ["store::sql", "store::memory", "memory"];
            for to in imports(without_tests(&text)).iter().filter(|to| bad.contains(&to.as_str())) {
                problems.push(format!("{file}: a wing imports {to}"));
            }
            if without_tests(&text).contains("sqlx") {
                problems.push(format!("{file}: a wing knows of sqlx"));
            }
        }
    }
    report(problems);
}
