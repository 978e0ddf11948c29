//! The replicated state without a node: tests apply commands to it one by one.

use std::ops::Deref;

use blixard_node::command::{Command, VmPlacement};
use blixard_node::state::Applied;

use crate::prelude::*;

/// A state whose invariants are checked after each command.
pub(crate) struct TestState {
    pub(crate) inner: State,
    sequence: u64,
}

impl Deref for TestState {
    type Target = State;

    fn deref(&self) -> &State {
        &self.inner
    }
}

/// A host with 4 vCPUs and 4096 MiB.
pub(crate) fn host() -> HostSpec {
    HostSpec {
        address: "host:7001".into(),
        capacity: Resources { vcpus: 4, memory_mib: 4096 },
        labels: [("hypervisor.simulated".to_owned(), "true".to_owned())].into(),
    }
}

impl TestState {
    /// A state with the hosts n1 to n`hosts`.
    pub(crate) fn new(hosts: u64) -> Self {
        Self::with_settings(hosts, Settings::default())
    }

    pub(crate) fn with_settings(hosts: u64, settings: Settings) -> Self {
        let mut state = Self { inner: State::new(ClusterId(7), settings, Revision(1)), sequence: 0 };
        (1..=hosts).for_each(|node| drop(state.add_host(node, host())));
        state
    }

    /// Adds the host n1 and raises the feature level.
    pub(crate) fn raise_level(&mut self) {
        self.add_host(1, host().announcing(Level::NEWEST));
        self.apply(Action::RaiseLevel { to: Level::NEWEST });
        assert_eq!(self.level, Level::NEWEST);
    }

    pub(crate) fn apply(&mut self, action: Action) -> Applied {
        self.apply_by(None, action)
    }

    /// Applies a command that `by` has asked for. Each one comes a second after the last.
    pub(crate) fn apply_by(&mut self, by: Option<Caller>, action: Action) -> Applied {
        let revision = Revision(self.revision.0 + 1);
        let applied = self.inner.apply(revision, &Command { at: WallMs(revision.0 * 1_000), by, action });
        self.check();
        applied
    }

    pub(crate) fn add_host(&mut self, node: u64, host: HostSpec) -> Applied {
        self.apply(Action::AddHost { node: NodeId(node), incarnation: Incarnation(node), host })
    }

    pub(crate) fn next_id(&mut self) -> RequestId {
        self.sequence += 1;
        RequestId { client: ClientId(1), sequence: self.sequence, born: Revision(0) }
    }

    pub(crate) fn write_with_placement(&mut self, write: Write, placement: Placement) -> Applied {
        let id = self.next_id();
        self.apply(Action::Client { id, write, placement })
    }

    /// The answer to a write that needs no host for a VM.
    pub(crate) fn write(&mut self, write: Write) -> Result<Generation, RequestError> {
        generation_of(self.write_with_placement(write, Placement::Unneeded))
    }

    pub(crate) fn create(&mut self, vm: &str, spec: VmSpec) {
        self.write(create(vm, spec)).unwrap();
    }

    pub(crate) fn start(&mut self, vm: &str, node: u64) -> Applied {
        self.write_with_placement(start(vm), Placement::On(NodeId(node)))
    }

    /// Creates a VM and starts it on `node`.
    pub(crate) fn run(&mut self, vm: &str, spec: VmSpec, node: u64) {
        self.create(vm, spec);
        generation_of(self.start(vm, node)).unwrap();
    }

    pub(crate) fn stop(&mut self, vm: &str) -> Generation {
        self.write(stop(vm)).unwrap()
    }

    /// Stops a VM and applies its host's report that it has stopped.
    pub(crate) fn stop_and_confirm(&mut self, vm: &str) {
        self.stop(vm);
        let (node, _) = self.vm(vm).assigned.unwrap();
        self.report_phase(node.0, vm, Phase::Stopped);
        assert_eq!(self.vm(vm).assigned, None);
    }

    pub(crate) fn delete(&mut self, vm: &str, keep_volumes: bool) -> Generation {
        self.write(delete(vm, keep_volumes)).unwrap()
    }

    pub(crate) fn assign(&mut self, placement: VmPlacement) -> Applied {
        self.apply(Action::Assign { placements: vec![placement] })
    }

    /// A placement of the VM as it is now.
    pub(crate) fn placement(&self, vm: &str, to: u64) -> VmPlacement {
        let vm = self.vm(vm);
        VmPlacement { name: vm.name.clone(), vm: vm.id, epoch: vm.epoch, to: NodeId(to) }
    }

    /// The report of an agent that has the VM's newest generation and epoch.
    pub(crate) fn report_of(&self, vm: &str, phase: Phase) -> VmReport {
        let vm = self.vm(vm);
        VmReport {
            run: Run { vm: vm.id, epoch: vm.assigned.map_or(vm.epoch, |(_, epoch)| epoch) },
            generation: vm.generation,
            phase,
            reason: String::new(),
            restarts: 0,
            artifact: None,
            health: None,
        }
    }

    pub(crate) fn report(&mut self, node: u64, report: VmReport) -> Applied {
        self.apply(Action::Report { node: NodeId(node), reports: vec![report] })
    }

    pub(crate) fn report_phase(&mut self, node: u64, vm: &str, phase: Phase) -> Applied {
        self.report(node, self.report_of(vm, phase))
    }

    pub(crate) fn mark_lost(&mut self, node: u64) -> Applied {
        self.apply(Action::MarkHostLost { node: NodeId(node) })
    }

    pub(crate) fn mark_available(&mut self, node: u64) -> Applied {
        self.apply(Action::MarkHostAvailable { node: NodeId(node) })
    }

    pub(crate) fn vm(&self, vm: &str) -> &Vm {
        &self.vms[&name(vm)]
    }

    pub(crate) fn contains(&self, vm: &str) -> bool {
        self.vms.contains_key(&name(vm))
    }

    /// The VM's phase and its reason.
    pub(crate) fn status(&self, vm: &str) -> (Phase, &str) {
        (self.vm(vm).phase, &self.vm(vm).reason)
    }
}

pub(crate) fn generation_of(applied: Applied) -> Result<Generation, RequestError> {
    applied.answer.expect("an answer").map(|(_, generation)| generation)
}
