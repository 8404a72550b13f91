//! Failures grouped by handler and error.

use std::{cmp::Reverse, collections::BTreeMap};

use xxhash_rust::xxh3::xxh3_64;

use super::FailureSummary;
use crate::model::record::RecordId;

/// After these words a number is a code. A 503 and a 400 call for different repairs, so it is not masked.
const BEFORE_CODES: [&str; 6] = ["http", "status", "code", "error", "returned", "answered"];

/// Failures of one handler whose errors differ only in words that contain a digit, such as ids.
///
/// ```
#[doc = include_str!("../doc/failed.txt")]
/// use keylane::admin::{ErrorGroup, Failures};
///
/// let failures = admin.failures(Failures::Records, &Filter::all(), 0, 10_000).await?;
/// let largest = &ErrorGroup::of(&failures)[0];
/// assert_eq!(admin.retry_records(Failures::Records, &largest.records).await?, 1);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ErrorGroup {
    /// Selects exactly the failures that the label describes: see [`FailureSummary::is_in_group`]. It is a hash, which
    /// keeps error text out of URLs and shell histories.
    pub id: String,
    /// The error, with `*` for each word that differs between the members.
    pub label: String,
    /// The first member, which names the handler.
    pub first: FailureSummary,
    /// All members, in the given order.
    pub records: Vec<RecordId>,
}

impl ErrorGroup {
    /// Groups failures, the largest group first.
    pub fn of(failures: &[FailureSummary]) -> Vec<Self> {
        let mut members = BTreeMap::<u64, Vec<&FailureSummary>>::new();
        for failure in failures {
            members.entry(failure.hash(u64::MAX)).or_default().push(failure);
        }
        let group = |members: Vec<&FailureSummary>| {
            let first = *members.first()?;
            let (shown, mut varying) = (pieces(&first.error), 0);
            for member in &members {
                let pairs = shown.iter().zip(pieces(&member.error));
                varying |=
                    pairs.filter(|(shown, own)| shown.0 != own.0).fold(0, |bits, (shown, _)| bits | shown.1);
            }
            Some(Self {
                id: format!("{:016x}{varying:x}", first.hash(varying)),
                label: masked(&first.error, varying, "*"),
                first: first.clone(),
                records: members.iter().map(|member| member.id).collect(),
            })
        };
        let mut groups = Vec::from_iter(members.into_values().filter_map(group));
        groups.sort_by_key(|group| (Reverse(group.records.len()), group.first.id));
        groups
    }
}

impl FailureSummary {
    /// Whether it has the handler of the [`ErrorGroup`] with this id, and an error that fits its label.
    pub fn is_in_group(&self, id: &str) -> bool {
        let varying = id.get(16..).and_then(|bits| u64::from_str_radix(bits, 16).ok());
        varying.is_some_and(|varying| id.starts_with(&format!("{:016x}", self.hash(varying))))
    }

    fn hash(&self, varying: u64) -> u64 {
        xxh3_64(format!("{}\0{}", self.lane.handler, masked(&self.error, varying, "\0")).as_bytes())
    }
}

/// The error with `mask` in place of the words whose bits are set.
fn masked(error: &str, varying: u64, mask: &str) -> String {
    pieces(error).into_iter().map(|(piece, bit)| if bit & varying == 0 { piece } else { mask }).collect()
}

/// The length of the address or name at the start of this text, if it is that of a destination. `before` precedes it.
fn destination(before: &str, text: &str) -> usize {
    let name = text.split(|c: char| !is_in_word(c) && !"._:".contains(c)).next().unwrap_or_default();
    let has_port = name.split_once(':').is_some_and(|(host, port)| {
        (host.contains('.') || host == "localhost") && port.starts_with(|c: char| c.is_ascii_digit())
    });
    let label = before.trim_end_matches([' ', '"', '\'', '`']).rsplit(' ').next().unwrap_or_default();
    let is_labelled = ["host", "port", "queue", "topic", "exchange", "subject"].contains(&label);
    if has_port || is_labelled || before.trim_end_matches(['[', ':']).ends_with("://") {
        name.len()
    } else {
        0
    }
}

fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || character == '-'
}

/// The words of an error, and what stands between them. Each word that may vary has a bit of its own, except that the 64th
/// and later ones share the last. Other pieces have none.
fn pieces(mut error: &str) -> Vec<(&str, u64)> {
    let (mut pieces, mut previous, mut number) = (Vec::new(), "", 0);
    let (whole, mut fixed_to) = (error, 0);
    while !error.is_empty() {
        let at = whole.len() - error.len();
        fixed_to = fixed_to.max(at + destination(&whole[..at], error));
        let is_word = error.starts_with(is_in_word);
        let (piece, rest) = error.split_at(error.find(|c| is_in_word(c) != is_word).unwrap_or(error.len()));
        let follows_label = BEFORE_CODES.iter().any(|label| previous.eq_ignore_ascii_case(label));
        let has_digit = piece.contains(|c: char| c.is_ascii_digit());
        let may_vary = has_digit && !follows_label && at >= fixed_to;
        pieces.push((piece, u64::from(may_vary) << number.min(63)));
        number += u32::from(may_vary);
        // The version in `HTTP/1.1 503` stands between the label and the code.
        let is_version = follows_label && has_digit && piece.len() == 1;
        if is_word && !is_version {
            previous = piece;
        }
        error = rest;
    }
    pieces
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{model::record::Lane, partition::Partition};

    fn failures(errors: &[&str]) -> Vec<FailureSummary> {
        Vec::from_iter((1..).zip(errors).map(|(id, error)| FailureSummary {
            id,
            lane: Lane { partition: Partition::of("a"), key: "a".into(), handler: "mail".into() },
            record_type: "t".to_owned(),
            attempts: 1,
            error: (*error).to_owned(),
            age: Duration::ZERO,
            due_in: None,
        }))
    }

    fn labels(errors: &[&str]) -> Vec<String> {
        ErrorGroup::of(&failures(errors)).into_iter().map(|group| group.label).collect()
    }

    #[test]
    fn an_id_selects_only_what_its_label_describes() {
        let all = failures(&[
            "parcel 1 at depot 4",
            "parcel 2 at depot 4",
            "parcel 3 at depot 4",
            "parcel 3 at depot 5",
        ]);
        let id = &ErrorGroup::of(&all[..2])[0].id;
        assert_eq!(
            Vec::from_iter(all.iter().map(|failure| failure.is_in_group(id))),
            [true, true, true, false]
        );
        assert!(["", "ü", &id[..16]].iter().all(|id| !all[0].is_in_group(id)));
    }

    #[test]
    fn a_label_is_true_of_every_member() {
        let hosts =
            ["https://eu1.example.com:8443 returned 500", "https://us2.example.com:8443 returned 500"];
        assert_eq!(labels(&hosts), hosts);
        assert_eq!(labels(&["order a1 is unknown", "order b2 is unknown"]), ["order * is unknown"]);
        for distinct in
            [["HTTP/1.1 503", "HTTP/1.1 400"], ["status: 429", "status: 401"], ["a < 5", "a > 5"], ["", "ü1"]]
        {
            assert_eq!(labels(&distinct), distinct);
        }
    }
}
