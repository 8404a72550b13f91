//! The delivery subsystem is stages, and a dispatcher for each mode that knows those of the mode: the essay in
//! `src/delivery/mod.rs` says so, and this proves it.

use crate::{files, report, without_tests};

const STAGES: &[&str] = &["fetch", "lanes", "execute", "settle", "claims"];
/// The dispatcher of each mode, with the stages that it knows.
const DISPATCHERS: &[(&str, &[&str])] =
    &[("dispatcher", &["fetch", "lanes", "execute", "settle"]), ("claimer", &["claims", "execute"])];

/// The files of the subsystem without their tests, and the stage of each.
fn subsystem() -> Vec<(String, Option<&'static str>, String)> {
    let stage = |file: &str| {
        let folder = file.trim_start_matches("src/delivery/").split(['/', '.']).next().unwrap_or_default();
        STAGES.iter().find(|stage| **stage == folder).copied()
    };
    let product = files("src/delivery", "rs").into_iter();
    let product = product
        .filter(|(file, _)| !["/tests/", "/tests.rs", "/fixtures.rs"].iter().any(|of| file.contains(of)));
    product.map(|(file, text)| (file.clone(), stage(&file), without_tests(&text).to_owned())).collect()
}

/// The code of a text without its comments.
fn code(text: &str) -> String {
    text.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

fn names_stage(text: &str, stage: &str) -> bool {
    let code = code(text);
    code.match_indices(&format!("{stage}::")).any(|(at, _)| {
        let before = &code[..at];
        // A path of the subsystem: not a part of another word, nor of another module of that name.
        !before.ends_with(|c: char| c.is_alphanumeric() || c == '_')
            && (!before.ends_with("::") || before.ends_with("delivery::") || before.ends_with("super::"))
    })
}

#[test]
fn the_dispatchers_alone_know_the_stages() {
    let mut problems = Vec::new();
    let known = |file: &str| {
        let module = file.trim_start_matches("src/delivery/").split(['/', '.']).next();
        DISPATCHERS.iter().find(|(dispatcher, _)| Some(*dispatcher) == module).map(|(_, known)| *known)
    };
    for (file, own, text) in subsystem() {
        for stage in STAGES.iter().filter(|stage| Some(**stage) != own) {
            match (known(&file).is_some_and(|known| known.contains(stage)), names_stage(&text, stage)) {
                (false, true) => problems.push(format!("{file} names the stage {stage}")),
                (true, false) if file.matches('/').count() == 2 => {
                    problems.push(format!("{file} does not name {stage}: does this test still see it?"));
                }
                _ => {}
            }
        }
    }
    report(problems);
}

/// The fields in a text: the struct and the field.
fn fields(text: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut within: Option<String> = None;
    for line in text.lines() {
        let trimmed = line.trim();
        if let Some((_, rest)) = line.split_once("struct ").filter(|(before, _)| !before.contains("//")) {
            let name: String = rest.chars().take_while(|c| c.is_alphanumeric()).collect();
            within = line.ends_with('{').then_some(name);
        } else if line == "}" {
            within = None;
        } else if let Some(name) = &within {
            let is_field = line.starts_with("    ") && !line.starts_with("     ") && trimmed.contains(": ");
            if is_field && !trimmed.starts_with("//") {
                found.push((name.clone(), trimmed.to_owned()));
            }
        }
    }
    found
}

#[test]
fn the_state_of_a_stage_is_its_own() {
    let mut problems = Vec::new();
    for (file, stage, text) in subsystem() {
        for (name, field) in fields(&text) {
            let is_state =
                ["Planner", "Lanes", "Executor", "SettleQueue", "Settler", "Claims"].contains(&&*name);
            if stage.is_some() && is_state && field.starts_with("pub") {
                problems.push(format!("{file}: {name} shows its field {field:?}"));
            }
        }
    }
    report(problems);
}

#[test]
fn the_users_code_is_called_in_one_place() {
    let callers = subsystem().into_iter().filter(|(.., text)| code(text).contains("guarded("));
    let callers: Vec<String> = callers.map(|(file, ..)| file).collect();
    assert_eq!(callers, ["src/delivery/execute/call.rs"]);
}

#[test]
fn the_stages_have_neither_async_nor_clock_but_at_their_edges() {
    // The executor, the settler and the writer are tasks, and the query, its read of due records and the renewal call the store.
    let edges = [
        "execute/",
        "settle/settler.rs",
        "claims/writer.rs",
        "claims/renewal.rs",
        "fetch/query.rs",
        "fetch/due.rs",
    ];
    let mut problems = Vec::new();
    for (file, _, text) in subsystem().into_iter().filter(|(_, stage, _)| stage.is_some()) {
        if edges.iter().any(|edge| file.trim_start_matches("src/delivery/").starts_with(edge)) {
            continue;
        }
        for word in ["async ", ".await", "Instant::now", "tokio::spawn", "dyn Store"] {
            if code(&text).contains(word) {
                problems.push(format!("{file}: {word:?}"));
            }
        }
    }
    report(problems);
}
