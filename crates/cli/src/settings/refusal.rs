//! The sentence for an unknown key or an invalid value.

use serde_path_to_error::{Path, Segment};

/// A name is suggested if at most so many letters differ.
const NEAR: usize = 3;

/// The error of the parser as one sentence, which begins with the whole path of the key.
pub(super) fn refusal(within: &str, path: &Path, told: &str) -> String {
    let problem = told.lines().next().unwrap_or_default();
    let keys = path.iter().filter_map(|segment| match segment {
        Segment::Map { key } | Segment::Enum { variant: key } => Some(key.as_str()),
        Segment::Seq { .. } | Segment::Unknown => None,
    });
    let path: Vec<&str> = [within].into_iter().chain(keys).filter(|part| !part.is_empty()).collect();
    let path = path.join(".").replace(char::is_control, " ");
    let Some(rest) = problem.strip_prefix("unknown field `") else {
        return if path.is_empty() { problem.to_owned() } else { format!("{path}: {problem}") };
    };
    let mut names = rest.split('`');
    let unknown = names.next().unwrap_or_default();
    // Between two names stand a comma or an "or".
    let known: Vec<&str> = names.skip(1).step_by(2).collect();
    let nearest = known.iter().map(|name| (strsim::damerau_levenshtein(unknown, name), *name)).min();
    match nearest.filter(|(distance, _)| *distance <= NEAR) {
        Some((_, name)) => format!("the key {path} is unknown: did you mean {name}?"),
        None => format!("the key {path} is unknown: it can be {}", known.join(", ")),
    }
}
