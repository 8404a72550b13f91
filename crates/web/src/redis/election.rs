//! Chooses the primary from the answers of the sentinels, any of which may be outdated or misconfigured.

/// The answer of one sentinel.
#[derive(Clone, Debug)]
pub(super) struct Vote<P> {
    pub(super) primary: P,
    /// Grows with each failover, and starts at 0 again if the sentinels are recreated.
    pub(super) epoch: u64,
    /// False if the sentinel reports that server as down, or as a replica.
    pub(super) is_sound: bool,
    /// The sentinel knows no other, although its quorum needs some. Sentinels meet through the server that they watch,
    /// so it probably watches the wrong one.
    pub(super) is_isolated: bool,
}

/// Whether most of the `listed` sentinels name this primary.
pub(super) fn has_majority<P: PartialEq>(primary: &P, votes: &[&Vote<P>], listed: usize) -> bool {
    count(primary, votes) > listed / 2
}

fn count<P: PartialEq>(primary: &P, votes: &[&Vote<P>]) -> usize {
    votes.iter().filter(|vote| vote.primary == *primary).count()
}

/// The vote with the highest epoch, and then with the most support. The URL's order breaks a tie.
fn best<'a, P: PartialEq>(votes: &[&'a Vote<P>]) -> Option<&'a Vote<P>> {
    votes
        .iter()
        .rev()
        .copied()
        .max_by_key(|vote| (vote.epoch, count(&vote.primary, votes), !vote.is_isolated, vote.is_sound))
}

/// The known primary is left only for sound votes: one with a higher epoch, or those of most of the `listed` sentinels.
///
/// Without a known primary, the best vote stands in for it, sound or not. Sentinels whose primary is down thus still
/// outvote a stray one.
pub(super) fn choose<'a, P: PartialEq>(
    known: Option<&'a Vote<P>>,
    votes: &[&'a Vote<P>],
    listed: usize,
) -> Option<&'a Vote<P>> {
    let known = known.or_else(|| best(votes))?;
    // An isolated sentinel counts only if it may be the only one, on which an operator has forced a failover.
    let counts = |vote: &Vote<P>| !vote.is_isolated || known.is_isolated && vote.epoch > known.epoch;
    let sound = Vec::from_iter(votes.iter().copied().filter(|vote| vote.is_sound && counts(vote)));
    let Some(newest) = best(&sound) else { return Some(known) };
    if newest.epoch > known.epoch {
        return Some(newest);
    }
    let majority = sound.iter().copied().filter(|vote| has_majority(&vote.primary, &sound, listed));
    let Some(majority) = majority.max_by_key(|vote| vote.epoch) else { return Some(known) };
    // The sentinel that leads a failover knows its result before the others do.
    let is_ahead = sound.iter().any(|vote| vote.primary == known.primary && vote.epoch > majority.epoch);
    Some(if is_ahead { known } else { majority })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter for the primary, in lower case if the vote is not sound, a digit for the epoch, and `?` if it is isolated.
    fn vote(text: &str) -> Vote<char> {
        let letter = text.chars().next().unwrap();
        Vote {
            primary: letter.to_ascii_uppercase(),
            epoch: text[1..2].parse().unwrap(),
            is_sound: letter.is_uppercase(),
            is_isolated: text.ends_with('?'),
        }
    }

    #[test]
    fn three_sentinels_choose_by_epoch_or_majority() {
        for (known, votes, chosen, case) in [
            ("", "A0 A0 B0", "A0", "a stray at the start"),
            ("", "B0 a0 a0", "A0", "a stray while the primary is down"),
            ("", "b0 A0", "A0", "a placeholder and one right sentinel"),
            ("", "A0 B0", "A0", "a tie"),
            ("", "a0", "A0", "a sentinel that cannot reach the primary"),
            ("", "A0 b1 b1", "B1", "a former primary while the new one is down"),
            ("", "a5 B0 B0", "B0", "a leftover of a former set"),
            ("A0", "B0", "A0", "a stray that answers alone"),
            ("A0", "a0 a0 B0", "A0", "a stray during an outage"),
            ("A0", "A0 b0 b0", "A0", "two placeholders"),
            ("A0", "A0 A0 b7", "A0", "a replica with a higher epoch"),
            ("A0", "A0 A0 B1", "B1", "a failover"),
            ("B1", "A0 A0 B1", "B1", "a failover that two have not heard of"),
            ("B1", "A0", "B1", "a sentinel that is cut off"),
            ("B0", "A0 A0 B0", "A0", "a wrong first choice"),
            ("A5", "B0 B0 a5", "B0", "a recreated set"),
            ("A5", "A0 A0", "A0", "a recreated set with the same primary"),
            ("", "B0? a0", "A0", "an isolated stray in a tie"),
            ("A0", "a0 a0 B7?", "A0", "an isolated stray with a higher epoch"),
            ("A0?", "B0? B0?", "A0", "isolated strays beside a set that has just started"),
            ("A0?", "B1?", "B1", "a forced failover of the only sentinel"),
        ] {
            let known = (!known.is_empty()).then(|| vote(known));
            let votes = Vec::from_iter(votes.split(' ').map(vote));
            let found = choose(known.as_ref(), &Vec::from_iter(&votes), 3).unwrap();
            assert_eq!(format!("{}{}", found.primary, found.epoch), chosen, "{case}");
        }
    }
}
