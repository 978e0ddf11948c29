//! After an order to start a run, its host reports it as running only if the hypervisor has said that it is ready.
//!
//! Unlike the rule for [lives](super::lives), this one also holds after errors and misleading events.

use std::collections::BTreeMap;

use blixard_node::config::NodeConfig;
use blixard_node::hypervisor::{Done, HypervisorRequest as Order, Run, RunState, VmReport};
use blixard_node::ids::OpId;
use blixard_node::input::Input;
use blixard_node::spec::Phase;
use blixard_node::time::Time;

use super::{Finding, Rule, Turn};

#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// The runs that may not be ready, with the newest order to start each.
    unready: BTreeMap<Run, OpId>,
}

impl Rule for Readiness {
    fn input(&mut self, _: Time, input: &Input) {
        match input {
            Input::HypervisorDone { op, result: Ok(Done::Started | Done::Received) } => {
                self.unready.retain(|_, start| start != op);
            }
            Input::HypervisorDone { op, result: Ok(Done::Listed(views)) } => {
                for view in views.iter().filter(|view| view.state != RunState::Starting) {
                    if self.unready.get(&view.run).is_some_and(|start| start < op) {
                        self.unready.remove(&view.run);
                    }
                }
            }
            _ => {}
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        let is_early = |report: &&VmReport| {
            matches!(report.phase, Phase::Running | Phase::Paused) && self.unready.contains_key(&report.run)
        };
        // A heartbeat may be older than an order of the same turn.
        if let Some(report) = turn.heartbeats().flat_map(|(_, heartbeat)| &heartbeat.reports).find(is_early) {
            return turn.wrong_vm("status", report.run.vm, "is reported as running, but may not be ready");
        }
        for (op, order) in turn.orders {
            if let Order::Start { run, .. } | Order::Receive { run, .. } = order {
                self.unready.insert(*run, *op);
            }
        }
        Ok(())
    }
}
