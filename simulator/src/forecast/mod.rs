//! What-if: simulated runs that begin with the state of a real cluster.
//!
//! The runs have the production node and turn loop, and the faults of the engine. They have no checkers and no
//! clients, so a thousand hosts fit into them.
//!
//! | module | content |
//! |---|---|
//! | `model` | the real cluster, and the disks with which its simulated hosts begin |
//! | `world` | the cluster as a system of the engine: processes and their turns |
//! | `setup` | the beginning of a run |
//! | `orders`, `vms` | hypervisors that never fail, and note when each VM executes |
//! | `faults`, `drains` | what happens to the hosts |
//! | `outcome` | the result of a run for each VM |
//! | `prediction` | the results of many runs, and their text |

mod drains;
mod faults;
mod model;
mod orders;
mod outcome;
mod prediction;
mod setup;
mod vms;
mod world;

use std::collections::BTreeMap;

use blixard_node::Node;
use blixard_node::hypervisor::HypervisorRequest;
use blixard_node::ids::OpId;
use blixard_node::time::Time;

pub use faults::Question;
pub use model::Model;
pub use outcome::Outcome;
pub use prediction::{Prediction, VmPrediction};

use crate::scenario::Fault;

/// A node that a replay has left in the middle of its work.
#[derive(Debug)]
pub(crate) struct Live {
    pub(crate) node: Node,
    /// The time on its clock.
    pub(crate) local: Time,
    /// The orders that its hypervisor has not answered.
    pub(crate) orders: BTreeMap<OpId, HypervisorRequest>,
}

/// Predicts in one run how some nodes go on under these faults.
pub(crate) fn continued(nodes: Vec<Live>, faults: Vec<Fault>) -> Result<Prediction, String> {
    let newest = nodes.iter().map(|live| &live.node).max_by_key(|node| node.revision());
    let model = newest.and_then(Model::of_node).ok_or("no record has the state of the cluster")?;
    let mut question = Question { faults, ..Question::default() };
    question.faults.retain(|fault| model.check_fault(fault).is_ok());
    let mut prediction = Prediction::default();
    prediction.add(model.run_with(&question, 0, nodes)?);
    Ok(prediction)
}

#[cfg(test)]
mod tests;
