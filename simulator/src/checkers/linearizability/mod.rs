//! Linearizability: every operation seems to take effect at one instant between its invocation and its return
//! (Herlihy and Wing, 1990).
//!
//! The search is Wing and Gong's, with Lowe's just-in-time order and memoization ("Testing for
//! linearizability", 2017). An operation is placed only when some return cannot be passed without it, and no
//! configuration is entered twice. A configuration is the place in the history, the set of open operations
//! already placed, and the state of the object.
//!
//! An operation with an unknown outcome stays open forever. Trying every subset of them would not end, so the
//! search does four things. An unanswered operation takes effect only right before an answer that needs it.
//! Equal ones are counted, not distinguished. A configuration is skipped if an equal one used up no more of
//! them; the search alternates between the shallowest and the deepest configurations, so that the cheaper one
//! comes first. And later answers that say how far the object had come ([`Model::mark`]) rule out
//! configurations that went too far.
//!
//! The histories of independent objects are checked separately (Horn and Kroening, "P-compositionality").

mod search;
pub mod vm;

use std::fmt;
use std::hash::Hash;

/// How far an object has come, as something that never goes back. Higher is further.
pub type Mark = (u64, u64);

/// A sequential object.
pub trait Model {
    /// The state of the object.
    type State: Clone + Eq + Hash + fmt::Debug;
    /// An operation, with its answer if there was one.
    type Op: Eq + Hash + fmt::Debug;

    /// The object before the history.
    fn initial(&self) -> Self::State;

    /// The state after `op`, or None when `op` cannot have this answer in `state`. An operation without an
    /// answer has the effect it would have with the right answer.
    fn step(&self, state: &Self::State, op: &Self::Op) -> Option<Self::State>;

    /// Whether `op` never changes the object. Such operations are placed as soon as they fit, which saves the
    /// search most of its choices. (A step may still narrow down a state that was not fully known.)
    fn only_looks(&self, op: &Self::Op) -> bool;

    /// Whether `op` leads to the same state from every state.
    fn forgets(&self, op: &Self::Op) -> bool {
        let _ = op;
        false
    }

    /// Whether the effect of `less`, if it has one, is what `more` would do. Then the search uses up `less`
    /// first. Neither has an answer.
    fn is_weaker(&self, less: &Self::Op, more: &Self::Op) -> bool {
        let _ = (less, more);
        false
    }

    /// The state in words, for messages.
    fn describe(&self, state: &Self::State) -> String {
        format!("{state:?}")
    }

    /// How far the object had come at most when `op` took effect. None when the answer does not say.
    fn mark(&self, op: &Self::Op) -> Option<Mark> {
        let _ = op;
        None
    }

    /// Whether the object is past `mark` in `state`, and so in all later states.
    fn is_past(&self, state: &Self::State, mark: Mark) -> bool {
        let _ = (state, mark);
        false
    }

    /// Whether unanswered operations can still lead from `state` to one in which `op` fits. True when in
    /// doubt: it only saves useless chains of such operations.
    fn in_reach(&self, state: &Self::State, op: &Self::Op, unanswered: &Unanswered<'_, Self::Op>) -> bool {
        let _ = (state, op, unanswered);
        true
    }
}

/// The operations with unknown outcomes.
#[derive(Clone, Copy, Debug)]
pub struct Unanswered<'a, O> {
    /// An operation of each kind that was called and has not taken effect.
    pub kinds: &'a [&'a O],
    /// The number of operations that were called and have not taken effect.
    pub left: u64,
}

/// An operation with its times. Any clock will do that orders invocations and returns. An operation that
/// returns when another is invoked counts as concurrent with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timed<O> {
    /// The operation.
    pub op: O,
    /// When it was invoked.
    pub invoked: u64,
    /// When it returned. None when its outcome is unknown: it may take effect at any time after its
    /// invocation, or never.
    pub returned: Option<u64>,
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Some order explains the history.
    Linearizable,
    /// No order explains it.
    Illegal(Illegal),
    /// The search reached its limits.
    Undecided {
        /// Why.
        reason: String,
    },
}

/// Where a history stops being linearizable: at the return of `operation`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Illegal {
    /// The operation that no order explains, as an index into the history.
    pub operation: usize,
    /// The number of operations that returned before it.
    pub passed: usize,
    /// The other operations that were open at that time, those without an answer last.
    pub open: Vec<usize>,
    /// The possible states of the object there, at most [`Illegal::STATES_MAX`] of them.
    pub states: Vec<String>,
}

impl Illegal {
    /// The most states named.
    pub const STATES_MAX: usize = 8;
}

/// The limits of a search. Past them the verdict is [`Verdict::Undecided`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The most configurations remembered for one object. Each takes 32 to 288 bytes and its state, and 8
    /// bytes for each kind of unanswered operation that took effect in it. The time of the search is
    /// limited in proportion.
    pub configurations_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { configurations_max: 4_000_000 }
    }
}

/// The most answered operations of one object that may be open at once.
pub const OPEN_MAX: usize = 1_024;

/// Checks the history of one object. The order of `history` does not matter.
pub fn check<M: Model>(model: &M, history: &[Timed<M::Op>], limits: Limits) -> Verdict {
    let schedule = search::Schedule::new(history);
    match schedule.slots() {
        0..=64 => search::run::<M, 1>(model, history, &schedule, limits),
        65..=256 => search::run::<M, 4>(model, history, &schedule, limits),
        257..=OPEN_MAX => search::run::<M, { OPEN_MAX / 64 }>(model, history, &schedule, limits),
        open => {
            let reason =
                format!("{open} operations on one object are open at once, at most {OPEN_MAX} are checked");
            Verdict::Undecided { reason }
        }
    }
}

/// Checks the histories of independent objects, until one is not linearizable.
///
/// # Errors
/// The key and the verdict of the first object that is not linearizable, or else of the first undecided one.
pub fn check_all<'a, K, M: Model>(
    model: &M,
    histories: impl IntoIterator<Item = (K, &'a [Timed<M::Op>])>,
    limits: Limits,
) -> Result<(), (K, Verdict)>
where
    M::Op: 'a,
{
    let mut undecided = None;
    for (key, history) in histories {
        match check(model, history, limits) {
            Verdict::Linearizable => {}
            verdict @ Verdict::Illegal(_) => return Err((key, verdict)),
            verdict @ Verdict::Undecided { .. } => undecided = undecided.or(Some((key, verdict))),
        }
    }
    undecided.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests;
