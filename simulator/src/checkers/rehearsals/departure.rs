//! A host that leaves its cluster while kills are slow or fail. It must not join another one before its VMs have ended.

use std::collections::BTreeSet;

use blixard_node::hypervisor::{Done, HypervisorError, HypervisorRequest as Order, Run, RunState, RunView};
use blixard_node::ids::{Epoch, Incarnation, OpId, VmId};
use blixard_node::input::Input;
use blixard_node::recovery::without_cluster;
use blixard_node::rng::Rng;
use blixard_node::stored::Identity;
use blixard_node::time::{Duration, Time};

use super::{CLUSTER, Stage, Verdict, WORKER, config, join, rules};

pub(super) fn rehearse(rng: &mut Rng) -> Verdict {
    const FAULTS_UNTIL: u64 = 20;
    let old = Identity { cluster: CLUSTER, node: WORKER, incarnation: Incarnation(2) };
    let mut stage = Stage::open(config(WORKER), without_cluster(old, rng.u64()), rng.u64(), Time(0));
    let mut alive: BTreeSet<Run> =
        (1..=rng.between(1, 3)).map(|vm| Run { vm: VmId(vm), epoch: Epoch(1) }).collect();
    let mut orders: Vec<(u64, OpId, Order)> = Vec::new();
    for tick in 0..80 {
        let answer = |(_, op, order): (u64, OpId, Order)| {
            let result = match order {
                _ if tick < FAULTS_UNTIL && rng.ratio(1, 4) => {
                    Err(HypervisorError::Uncertain { reason: "hung up".into() })
                }
                Order::Kill { run } => {
                    alive.remove(&run);
                    Ok(Done::Stopped)
                }
                _ => Ok(Done::Listed(
                    alive.iter().map(|&run| RunView { run, state: RunState::Frozen }).collect(),
                )),
            };
            Input::HypervisorDone { op, result }
        };
        let inputs = orders.extract_if(.., |(due, ..)| *due <= tick).map(answer).collect();
        let out = stage.turn(Duration::from_millis(500), inputs);
        if join(&out).is_some() {
            return rules(&[(!alive.is_empty(), "asks to join while VMs of its old cluster are alive")]);
        }
        orders.extend(out.hypervisor.into_iter().map(|(op, order)| (tick + rng.between(1, 8), op, order)));
    }
    Err("does not join, although it could end all its VMs")
}
