//! Passes what the turn loop has recorded on to the flight recorder.

use blixard_node::ids::Revision;
use blixard_node::notes::{Note, Noted};
use blixard_runtime::{Clock, Disk, Hypervisor, Network, Runtime};

use crate::recorder::Recorder;

/// The largest buffer for frames that is kept for the next turn, in bytes.
const TAPE_KEPT_MAX: usize = 1 << 20;

/// The recorder of a turn loop, if it has one.
pub(super) struct Recording(pub(super) Option<Recorder>);

impl Recording {
    /// Begins a new segment if that is due. The runtime must be between two turns.
    pub(super) fn checkpoint<C: Clock, N: Network, D: Disk, H: Hypervisor>(
        &mut self,
        runtime: &mut Runtime<C, N, D, H>,
    ) {
        let Some(recorder) = self.0.as_ref().filter(|recorder| recorder.wants_checkpoint()) else { return };
        match runtime.checkpoint(runtime.clock().now()) {
            Ok(checkpoint) => checkpoint.into_iter().for_each(|checkpoint| recorder.checkpoint(checkpoint)),
            Err(error) => {
                tracing::error!(%error, "stopped the flight recorder: the node cannot read its own checkpoint");
                (self.0, *runtime.tape()) = (None, None);
            }
        }
    }

    /// Passes on the frames of the newest turn.
    pub(super) fn turns(&self, tape: &mut Option<Vec<u8>>) {
        if let Some((recorder, tape)) = self.0.as_ref().zip(tape.as_mut().filter(|tape| !tape.is_empty())) {
            recorder.turns(tape);
            tape.clear();
            tape.shrink_to(TAPE_KEPT_MAX);
        }
    }

    pub(super) fn notes(&self, notes: &[Noted]) {
        if let Some(recorder) = self.0.as_ref().filter(|_| !notes.is_empty()) {
            recorder.notes(notes);
        }
    }

    /// Adds a note of the daemon itself.
    pub(super) fn note<C: Clock, N: Network, D: Disk, H: Hypervisor>(
        &self,
        runtime: &Runtime<C, N, D, H>,
        note: Note,
    ) {
        self.notes(&[Noted {
            at: runtime.clock().now().wall,
            by: runtime.node().id(),
            revision: Revision(0),
            note,
        }]);
    }
}
