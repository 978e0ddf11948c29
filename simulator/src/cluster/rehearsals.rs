//! The rehearsals of a seed, which follow its run.

use blixard_node::rng::Rng;

use crate::checkers::rehearsals::{all, rehearse, transcript};
use crate::engine::{panics, streams};
use crate::scenario::Run;
use crate::trace::violation::Finding;

/// Runs the rehearsals of a seed.
pub(super) fn run(seed: u64, run: &Run) -> Result<(), Finding> {
    let rng = &mut Rng::new(seed, streams::REHEARSALS);
    all(run.rehearsals, run.rehearsal_kind).try_for_each(|kind| rehearse(kind, rng))
}

/// The transcript of the first rehearsal of a seed that fails. Its last line is the violation.
#[must_use]
pub fn failed_rehearsal(seed: u64, run: &Run) -> Option<String> {
    let rng = &mut Rng::new(seed, streams::REHEARSALS);
    all(run.rehearsals, run.rehearsal_kind)
        .find_map(|kind| transcript_of_failure(|rng| rehearse(kind, rng), rng))
}

fn transcript_of_failure(
    rehearse: impl Fn(&mut Rng) -> Result<(), Finding>,
    rng: &mut Rng,
) -> Option<String> {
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
    use crate::scenario::RehearsalKind;

    #[test]
    fn transcript_has_the_lines_before_a_panic() {
        let rehearse = |_: &mut Rng| {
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
        for kind in all(8, RehearsalKind::Any) {
            assert_eq!(transcript_of_failure(|rng| rehearse(kind, rng), &mut plain), None);
            transcript::of(|| assert!(rehearse(kind, &mut noted).is_ok()));
            assert_eq!(plain.u64(), noted.u64());
        }
    }

    #[test]
    fn scenario_chooses_the_kind_of_its_rehearsals() {
        let has_turns = |rehearsal_kind| {
            let settings = Run { rehearsals: 8, rehearsal_kind, ..Run::default() };
            transcript::of(|| assert!(run(1, &settings).is_ok())).contains("  gets ")
        };
        assert!(has_turns(RehearsalKind::Agent));
        assert!(!has_turns(RehearsalKind::Keys), "the keyring is rehearsed without a node");
    }
}
