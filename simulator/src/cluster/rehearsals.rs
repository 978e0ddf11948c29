//! The rehearsals of a seed, which follow its run.

use std::iter::repeat_n;

use blixard_node::rng::Rng;

use crate::checkers::rehearsals::{self, Rehearsal, transcript};
use crate::engine::{panics, streams};
use crate::scenario::{RehearsalKind as Kind, Run};
use crate::trace::violation::Finding;

/// A mix has a rehearsal of a follower for so many others.
const PER_FOLLOWER: u64 = 8;

/// The rehearsals that a scenario asks for. A new kind comes last in a mix, so that seeds keep their steps.
fn all(run: &Run) -> impl Iterator<Item = Rehearsal> {
    let followers = if run.rehearsal_kind == Kind::Any { run.rehearsals / PER_FOLLOWER } else { 0 };
    let asked = repeat_n(of_kind(run.rehearsal_kind), run.rehearsals as usize);
    asked.chain(repeat_n(rehearsals::FOLLOWER, followers as usize))
}

fn of_kind(kind: Kind) -> Rehearsal {
    match kind {
        Kind::Any => rehearsals::ANY,
        Kind::Agent => rehearsals::AGENT,
        Kind::Member => rehearsals::MEMBER,
        Kind::Voters => rehearsals::VOTERS,
        Kind::Follower => rehearsals::FOLLOWER,
        Kind::Damage => rehearsals::DAMAGE,
        Kind::Store => rehearsals::STORE,
        Kind::State => rehearsals::STATE,
        Kind::Requests => rehearsals::REQUESTS,
        Kind::Keys => rehearsals::KEYS,
        Kind::Addresses => rehearsals::ADDRESSES,
    }
}

/// Runs the rehearsals of a seed.
pub(super) fn run(seed: u64, run: &Run) -> Result<(), Finding> {
    let rng = &mut Rng::new(seed, streams::REHEARSALS);
    all(run).try_for_each(|rehearse| rehearse(rng))
}

/// The transcript of the first rehearsal of a seed that fails. Its last line is the violation.
#[must_use]
pub fn failed_rehearsal(seed: u64, run: &Run) -> Option<String> {
    let rng = &mut Rng::new(seed, streams::REHEARSALS);
    all(run).find_map(|rehearse| transcript_of_failure(rehearse, rng))
}

fn transcript_of_failure(rehearse: Rehearsal, rng: &mut Rng) -> Option<String> {
    let mut again = rng.clone();
    let failure = match panics::caught(|| rehearse(rng)) {
        Ok(result) => result.err()?.message,
        Err(panic) => format!("a panic at {}: {}", panic.place, panic.message),
    };
    let text = transcript::of(|| drop(panics::caught(|| rehearse(&mut again))));
    Some(format!("{text}violation: {failure}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transcript_has_the_lines_before_a_panic() {
        let rehearse: Rehearsal = |_| {
            transcript::note(format_args!("a step"));
            panic!("the end")
        };
        let text = transcript_of_failure(rehearse, &mut Rng::new(1, 0)).expect("it fails");
        assert!(
            text.starts_with("a step\nviolation: a panic at ") && text.ends_with(": the end\n"),
            "{text}"
        );
    }

    #[test]
    fn transcript_does_not_change_a_rehearsal() {
        let (mut plain, mut noted) = (Rng::new(1, 0), Rng::new(1, 0));
        for rehearse in all(&Run { rehearsals: 8, ..Run::default() }) {
            assert_eq!(transcript_of_failure(rehearse, &mut plain), None);
            transcript::of(|| assert!(rehearse(&mut noted).is_ok()));
            assert_eq!(plain.u64(), noted.u64());
        }
    }

    #[test]
    fn scenario_chooses_the_kind_of_its_rehearsals() {
        let has_turns = |rehearsal_kind| {
            let settings = Run { rehearsals: 8, rehearsal_kind, ..Run::default() };
            transcript::of(|| assert!(run(1, &settings).is_ok())).contains("  gets ")
        };
        assert!(has_turns(Kind::Agent));
        assert!(!has_turns(Kind::Keys), "the keyring is rehearsed without a node");
    }
}
