//! Rules for the turns of a single process: given these inputs at this time, it must do this, and not that.
//!
//! The other checkers judge results, and a cluster hides many mistakes by trying again. These rules see a step that
//! is late, early or needless. They use the host's own clock, so they hold during every fault.

mod disk_space;
mod elections;
mod health;
mod leader;
mod orders;
mod persistence;
mod replies;
mod restarts;
mod shutdown;
mod status;
mod work;

use blixard_node::Node;
use blixard_node::config::NodeConfig;
use blixard_node::effects::Event;
use blixard_node::hypervisor::{HypervisorRequest, Run};
use blixard_node::ids::{OpId, Ticket, VmId};
use blixard_node::input::Input;
use blixard_node::request::Reply;
use blixard_node::state::Vm;
use blixard_node::stored::{Stored, WriteBatch};
use blixard_node::time::Time;
pub(crate) use persistence::Persistence;

use super::{Checkers, Finding, model};
use crate::backends::network::Sent;

/// A complete turn, with all its effects but early appends.
pub(crate) struct Turn<'a> {
    /// The time on the host's clock when the turn began.
    pub(crate) now: Time,
    pub(crate) node: &'a Node,
    pub(crate) written: Option<&'a WriteBatch>,
    pub(crate) events: &'a [Event],
    pub(crate) sent: &'a [Sent],
    pub(crate) replies: &'a [(Ticket, Reply)],
    pub(crate) orders: &'a [(OpId, HypervisorRequest)],
    /// The view of the whole cluster.
    pub(crate) cluster: &'a Checkers,
}

/// A rule, with its memory of earlier turns.
trait Rule: std::fmt::Debug {
    /// The next turn has this input.
    fn input(&mut self, _now: Time, _input: &Input) {}

    fn turn(&mut self, turn: &Turn<'_>, config: &NodeConfig) -> Result<(), Finding>;
}

/// All rules for one process.
#[derive(Debug)]
pub(crate) struct TurnRules {
    config: NodeConfig,
    rules: [Box<dyn Rule>; 10],
    /// The time on the host's clock when the newest turn began.
    pub(crate) began: Time,
}

impl TurnRules {
    /// The rules for a process that has found `stored` on its disk.
    pub(crate) fn new(config: NodeConfig, stored: &Stored) -> Self {
        let rules: [Box<dyn Rule>; _] = [
            Box::<disk_space::DiskSpace>::default(),
            Box::<health::Health>::default(),
            Box::<leader::Leader>::default(),
            Box::<elections::Elections>::default(),
            Box::<orders::Orders>::default(),
            Box::<replies::Replies>::default(),
            Box::<restarts::Restarts>::default(),
            Box::<shutdown::Shutdown>::default(),
            Box::<status::Status>::default(),
            Box::new(work::Work::new(stored)),
        ];
        Self { config, rules, began: Time(0) }
    }

    pub(crate) fn begin<'a>(&mut self, now: Time, inputs: impl Iterator<Item = &'a Input>) {
        self.began = now;
        inputs.for_each(|input| self.rules.iter_mut().for_each(|rule| rule.input(now, input)));
    }

    pub(crate) fn end(&mut self, turn: &Turn<'_>) -> Result<(), Finding> {
        self.rules.iter_mut().try_for_each(|rule| rule.turn(turn, &self.config))
    }
}

impl Turn<'_> {
    /// A violation. `what` continues a sentence that begins with the host.
    fn wrong(&self, property: &'static str, what: impl std::fmt::Display) -> Result<(), Finding> {
        let node = self.node.id();
        Err(Finding::new(property, format!("host {} {what}", node.0)).nodes([node]))
    }

    /// The same for a sentence that begins with a VM and its host.
    fn wrong_vm(
        &self,
        property: &'static str,
        vm: VmId,
        what: impl std::fmt::Display,
    ) -> Result<(), Finding> {
        let node = self.node.id();
        Err(Finding::new(property, format!("on host {} {what}", node.0)).nodes([node]).vm(vm))
    }

    /// A VM in the newest state of the cluster, if that is known.
    fn vm(&self, vm: VmId) -> Option<&Vm> {
        self.cluster.policies.vm(vm).filter(|_| self.cluster.replay.is_current() && !self.cluster.is_restored)
    }

    /// The VM of a run that should have run here since it was assigned. The agent can know nothing else about it.
    fn unchanged(&self, run: Run) -> Option<&Vm> {
        let is_here = |vm: &&Vm| vm.assigned == Some((self.node.id(), run.epoch)) && model::should_run(vm);
        self.vm(run.vm).filter(is_here).filter(|_| self.cluster.policies.is_unchanged(run.vm))
    }

    fn has_applied(&self) -> bool {
        self.events.iter().any(|event| matches!(event, Event::Applied { .. } | Event::Restored { .. }))
    }
}
