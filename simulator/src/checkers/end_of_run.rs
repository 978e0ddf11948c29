//! The checks after the faults have ended. They read all VMs and all histories, so they do not run after each event.

use std::collections::BTreeMap;

use blixard_node::ids::NodeId;
use blixard_node::time::Time;

use super::history::History;
use super::linearizability::vm::VmModel;
use super::linearizability::{self, Limits, Verdict};
use super::{Checkers, Finding, Missing, NodeView, Up, convergence};

/// The most configurations that the search for one VM name remembers.
const CONFIGURATIONS_MAX: usize = 1_000_000;

impl Checkers {
    /// The steps until the healed cluster has converged: it has a leader, one state, the feature level that all
    /// hosts support, and every VM runs where it should.
    pub(crate) fn missing<N: NodeView>(&self, core: &[&N], up: &BTreeMap<NodeId, Up>) -> Vec<Missing> {
        let mut missing = convergence::missing(core, up, &self.single_run, &self.replay);
        let Some((leader, state)) =
            convergence::leader_of(core).and_then(|leader| Some((leader, leader.state()?)))
        else {
            return missing;
        };
        let members = up.keys().filter(|node| state.hosts.contains_key(node));
        missing.extend(members.flat_map(|node| self.requests.unanswered(*node)));
        let levels = up.iter().map(|(node, up)| (*node, up.level)).collect();
        let level = self.feature_level.settled(leader, &levels).err();
        missing.extend(level.map(|problem| Missing::new(problem, leader.id(), "update the feature levels")));
        // A restored cluster leaves the volumes of VMs that were being deleted.
        if missing.is_empty() && !self.replay.has_gaps() && !self.is_restored {
            let left = self.volumes.removed(state, &self.replay).err();
            missing.extend(left.map(|problem| Missing::new(problem, None, "remove that data")));
        }
        missing
    }

    /// The end of the run: the cluster has converged, and the histories of all clients are complete.
    ///
    /// # Errors
    /// The search could not decide within its limits whether the histories are linearizable.
    pub fn finish<N: NodeView>(&mut self, at: Time, core: &[&N]) -> Result<(), String> {
        let leader = convergence::leader_of(core);
        for node in core.iter().filter(|node| leader.is_some_and(|leader| leader.replicates_to(node.id()))) {
            let result = self.durability.holds_at(*node, &self.applied);
            self.note(at, result);
        }
        self.finish_histories(at)
    }

    /// The end of a run whose cluster did not converge. Checks the histories of the clients.
    ///
    /// # Errors
    /// As [`Self::finish`].
    pub fn finish_histories(&mut self, at: Time) -> Result<(), String> {
        let limits = Limits { configurations_max: CONFIGURATIONS_MAX };
        let histories = self.histories.iter().map(|(name, history)| (name, history.ops.as_slice()));
        match linearizability::check_all(&VmModel, histories, limits) {
            Ok(()) | Err((_, Verdict::Linearizable)) => Ok(()),
            Err((name, Verdict::Undecided { reason })) => {
                Err(format!("cannot check the answers about VM {name}: {reason}"))
            }
            Err((name, Verdict::Illegal(illegal))) => {
                let history = &self.histories[name];
                let open = illegal.open.iter().copied().take(History::OPEN_SHOWN);
                let finding =
                    Finding::new("linearizability", history.explain(&illegal)).named(name).operations(
                        [illegal.operation].into_iter().chain(open).map(|number| history.ops[number].invoked),
                    );
                self.note(at, Err(finding));
                Ok(())
            }
        }
    }
}
