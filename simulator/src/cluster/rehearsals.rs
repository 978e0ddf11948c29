//! The rehearsals of a seed, which follow its run.

use blixard_node::rng::Rng;

use crate::checkers::rehearsals::{Rehearsal, all, transcript};
use crate::engine::{panics, streams};
use crate::trace::violation::Finding;

/// Runs the rehearsals of a seed.
pub(super) fn run(seed: u64, count: u64) -> Result<(), Finding> {
    let rng = &mut Rng::new(seed, streams::REHEARSALS);
    all(count).try_for_each(|rehearse| rehearse(rng))
}

/// The transcript of the first rehearsal that fails, among `count` of a seed. Its last line is the violation.
#[must_use]
pub fn failed_rehearsal(seed: u64, count: u64) -> Option<String> {
    let rng = &mut Rng::new(seed, streams::REHEARSALS);
    all(count).find_map(|rehearse| transcript_of_failure(rehearse, rng))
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
        for rehearse in all(8) {
            assert_eq!(transcript_of_failure(rehearse, &mut plain), None);
            transcript::of(|| assert!(rehearse(&mut noted).is_ok()));
            assert_eq!(plain.u64(), noted.u64());
        }
    }
}
