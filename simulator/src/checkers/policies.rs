//! Policies: a host starts, continues and ends a VM only as its assignment and its spec say.
//!
//! A host learns of changes late. So the rules about restarts and kills apply only while no client has changed
//! the VM since it was assigned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use blixard_node::hypervisor::{Done, Exit, NO_DEADLINE, Run, VmEvent};
use blixard_node::ids::{NodeId, OpId, VmId};
use blixard_node::input::Input;
use blixard_node::level::Level;
use blixard_node::spec::{Isolation, RestartPolicy};
use blixard_node::state::{State, Vm};
use blixard_node::time::{Duration, Time};

use super::Finding;
use super::model::{host_of, is_pinned, should_run};
use crate::backends::hypervisor::{Fact, Order, Truth, build_hash};

/// The shortest pause before a restart: a second on the fastest clock.
const PAUSE_MIN: Duration = Duration::from_millis(600);
/// The shortest time in which an agent gives up on a start: a minute on the fastest clock.
const START_MAX: Duration = Duration::from_secs(40);
const AGAINST_POLICY: &str = "was started again, against its restart policy";

#[derive(Debug, Default)]
pub(super) struct Policies {
    assigned: BTreeMap<VmId, Assigned>,
    /// The starts without an answer.
    starts: BTreeMap<(NodeId, OpId), Run>,
    /// The VMs whose guests were ever reported to have powered off.
    powered_off: BTreeSet<VmId>,
}

#[derive(Debug)]
struct Assigned {
    vm: Arc<Vm>,
    /// The VM should have run there all the time, under one generation.
    is_unchanged: bool,
    /// No client has started the VM again, or changed its restart policy.
    has_same_policy: bool,
    /// The policy for isolation has changed, and the host may follow either one.
    has_new_isolation: bool,
    /// A health check has failed. The rule for health says whether that justifies a kill.
    has_failed_check: bool,
    was_always_pinned: bool,
    is_pinned: bool,
    /// The cluster records exits.
    can_end: bool,
    /// The run, as the hypervisor has reported it to the agent.
    life: Life,
    /// The agent was without a lease since the last start. It forgets its pauses then.
    lost_lease: bool,
    /// The current agent has seen its lease end while the VM ran.
    was_isolated: bool,
    /// The guest was asked to power off once. The agent remembers if its hypervisor cannot do that.
    was_asked: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Life {
    Unknown,
    Starting(Time),
    Running,
    Exited(Exit, Time),
}

impl Policies {
    pub(super) fn vm(&self, vm: VmId) -> Option<&Vm> {
        Some(&self.assigned.get(&vm)?.vm)
    }

    /// Whether no client has changed the VM since it was assigned.
    pub(super) fn is_unchanged(&self, vm: VmId) -> bool {
        self.assigned.get(&vm).is_some_and(|known| known.is_unchanged)
    }

    /// Forgets the VMs that an entry has removed.
    pub(super) fn removed(&mut self, vm: VmId) {
        self.assigned.remove(&vm);
    }

    /// Continues with `state`, because the entries before were not all seen.
    pub(super) fn resync(&mut self, state: &State) {
        let unknown = |vm: &Arc<Vm>| Assigned {
            is_unchanged: false,
            has_same_policy: false,
            has_new_isolation: vm.adjusted.is_some(),
            was_always_pinned: false,
            was_asked: true,
            ..Assigned::new(state, vm)
        };
        self.assigned = state.vms.values().map(|vm| (vm.id, unknown(vm))).collect();
    }

    pub(super) fn changed(&mut self, state: &State, vm: &Arc<Vm>) -> Result<(), Finding> {
        let Some(known) = self.assigned.get_mut(&vm.id).filter(|known| known.vm.assigned == vm.assigned)
        else {
            let has_arrived = self.assigned.get(&vm.id).is_some_and(|known| known.vm.receiver.is_some());
            let mut new = Assigned::new(state, vm);
            // The receiver of a live move has run the VM under other assignments.
            (new.was_always_pinned, new.is_unchanged) =
                (new.is_pinned && !has_arrived, new.is_unchanged && !has_arrived);
            new.has_same_policy = new.is_unchanged;
            self.assigned.insert(vm.id, new);
            return Ok(());
        };
        let is_adjusted = vm.adjusted.is_some_and(|(_, last)| last == vm.generation);
        known.has_same_policy &= (is_adjusted || known.vm.generation == vm.generation)
            && known.vm.spec.restart == vm.spec.restart
            && vm.moves_to.is_none();
        known.has_new_isolation |= known.vm.spec.on_isolation != vm.spec.on_isolation;
        let ends = known.vm.ended != vm.ended
            && should_run(&known.vm)
            && vm.ended.is_some()
            && (known.has_same_policy || vm.adjusted.is_none());
        known.is_unchanged &= known.vm.generation == vm.generation && vm.moves_to.is_none();
        (known.vm, known.is_pinned) = (vm.clone(), is_pinned(state, vm));
        if ends && vm.spec.restart == RestartPolicy::OnFailure && !self.powered_off.contains(&vm.id) {
            let message =
                "stays exited, although it has only crashed and its restart policy is \"on-failure\"";
            return Err(Finding::new("policies", message.into()).nodes(host_of(vm)).vm(vm.id));
        }
        Ok(())
    }

    /// A new process on `host`. The hypervisor reports exits again, if it could record them.
    pub(super) fn opened(&mut self, host: NodeId) {
        self.lost_lease(host);
        self.on(host).for_each(|known| known.was_isolated = false);
        self.starts.retain(|(at, _), _| *at != host);
        for known in self.on(host).filter(|known| matches!(known.life, Life::Exited(..))) {
            known.life = Life::Unknown;
        }
    }

    pub(super) fn lost_lease(&mut self, host: NodeId) {
        for known in self.on(host) {
            (known.lost_lease, known.was_isolated) = (true, known.life == Life::Running);
        }
    }

    /// The hypervisor of `host` has told its agent something.
    pub(super) fn told(&mut self, at: Time, host: NodeId, input: &Input) {
        match input {
            Input::HypervisorDone { result: Ok(Done::Listed(views)), .. } => {
                let listed: BTreeSet<VmId> = views.iter().map(|view| view.run.vm).collect();
                let is_missing = |known: &&mut Assigned| {
                    !listed.contains(&known.vm.id) && !matches!(known.life, Life::Exited(..))
                };
                self.on(host).filter(is_missing).for_each(|known| known.life = Life::Unknown);
            }
            Input::HypervisorDone { op, result } => {
                let known = self.starts.remove(&(host, *op)).and_then(|run| self.of(host, run));
                if let Some(known) = known.filter(|known| matches!(known.life, Life::Starting(_))) {
                    known.life = if result.is_ok() { Life::Running } else { Life::Unknown };
                }
            }
            Input::HealthChecked { run, result: Err(_) } => {
                self.of(host, *run).into_iter().for_each(|known| known.has_failed_check = true);
            }
            Input::HypervisorEvent { run, event: VmEvent::Exited { exit, .. } } => {
                if *exit == Exit::PoweredOff {
                    self.powered_off.insert(run.vm);
                }
                let Some(known) = self.of(host, *run) else { return };
                known.life = match known.life {
                    Life::Running => Life::Exited(*exit, at),
                    Life::Starting(_) => Life::Unknown,
                    same => same,
                };
            }
            _ => {}
        }
    }

    pub(super) fn take(&mut self, Truth { at, host, fact }: &Truth) -> Result<(), Finding> {
        let (run, problem) = match *fact {
            Fact::Ordered { order, op, run: Some(run) } => {
                if order == Order::Start {
                    self.starts.retain(|_, other| *other != run);
                    self.starts.insert((*host, op), run);
                }
                (run, self.of(*host, run).and_then(|known| known.ordered(order, *at)))
            }
            Fact::RunStarted { run, deadline, .. } | Fact::RunThawed { run, deadline, .. } => {
                let problem = match self.of(*host, run) {
                    None => Some("executes under an epoch that is not its own"),
                    Some(known)
                        if known.was_isolated
                            && !known.has_new_isolation
                            && known.vm.spec.on_isolation == Some(Isolation::Stop) =>
                    {
                        Some("continued after the lease had ended, against its policy for isolation")
                    }
                    Some(known) => (deadline == NO_DEADLINE && !known.is_pinned)
                        .then_some("has no deadline, but is not pinned"),
                };
                (run, problem)
            }
            Fact::RunFrozen { run, local, deadline } | Fact::RunEnded { run, local, deadline } => {
                // If the run has outlived its exit, that was late news of an earlier start.
                let has_outlived =
                    |known: &&mut Assigned| matches!(known.life, Life::Exited(_, told) if told < *at);
                self.of(*host, run)
                    .filter(has_outlived)
                    .into_iter()
                    .for_each(|known| known.life = Life::Unknown);
                let is_wrong =
                    local >= deadline && self.of(*host, run).is_some_and(|known| known.was_always_pinned);
                (run, is_wrong.then_some("is pinned, but stopped executing when the lease ended"))
            }
            Fact::Boots { run, spec, is_built_from_spec } => {
                let is_right = self.of(*host, run).is_none_or(|known| build_hash(&known.vm.spec) == spec);
                (
                    run,
                    (!is_right || !is_built_from_spec)
                        .then_some("boots another spec than its own, or the build of one"),
                )
            }
            _ => return Ok(()),
        };
        let Some(problem) = problem else { return Ok(()) };
        let message = format!("on host {} (epoch {}) {problem}", host.0, run.epoch.0);
        Err(Finding::new("policies", message).nodes([*host]).vm(run.vm))
    }

    fn on(&mut self, host: NodeId) -> impl Iterator<Item = &mut Assigned> {
        self.assigned.values_mut().filter(move |known| host_of(&known.vm) == Some(host))
    }

    fn of(&mut self, host: NodeId, run: Run) -> Option<&mut Assigned> {
        self.assigned.get_mut(&run.vm).filter(|known| known.vm.assigned == Some((host, run.epoch)))
    }
}

impl Assigned {
    fn new(state: &State, vm: &Arc<Vm>) -> Self {
        let is_pinned = is_pinned(state, vm);
        Self {
            vm: vm.clone(),
            is_unchanged: vm.moves_to.is_none(),
            has_same_policy: true,
            has_new_isolation: false,
            has_failed_check: false,
            was_always_pinned: is_pinned,
            is_pinned,
            can_end: state.level >= Level::VM_ENDS,
            life: Life::Unknown,
            lost_lease: false,
            was_isolated: false,
            was_asked: false,
        }
    }

    /// The problem with an order of the agent.
    fn ordered(&mut self, order: Order, at: Time) -> Option<&'static str> {
        let may_restart = self.has_new_isolation || self.vm.spec.on_isolation == Some(Isolation::Stop);
        let must_stop = self.lost_lease && may_restart || self.has_failed_check;
        self.was_asked |= order == Order::Stop;
        if (order, self.life) == (Order::Kill, Life::Running) && !must_stop && !self.was_asked {
            self.life = Life::Unknown;
            return Some("was killed by its agent, which had not asked the guest to power off");
        }
        let problem = match (order, self.life) {
            (Order::Start, Life::Exited(exit, since)) => self.wrong_restart(exit, at.since(since)),
            (Order::Stop | Order::Kill, Life::Starting(since)) if at.since(since) >= START_MAX => None,
            (Order::Stop | Order::Kill, Life::Running | Life::Starting(_)) => (should_run(&self.vm)
                && !must_stop)
                .then_some("was ended by its agent, although it should run"),
            _ => None,
        };
        match (order, self.life) {
            (Order::Start, _) => {
                (self.life, self.lost_lease, self.was_isolated) = (Life::Starting(at), false, false);
            }
            (Order::Stop | Order::Kill, Life::Running | Life::Starting(_)) => self.life = Life::Unknown,
            _ => {}
        }
        problem.filter(|problem| self.is_unchanged || self.has_same_policy && *problem == AGAINST_POLICY)
    }

    fn wrong_restart(&self, exit: Exit, pause: Duration) -> Option<&'static str> {
        match (self.vm.spec.restart, exit) {
            (_, Exit::DeadlinePassed) => None,
            (RestartPolicy::Never, _) | (RestartPolicy::OnFailure, Exit::PoweredOff) if self.can_end => {
                Some(AGAINST_POLICY)
            }
            _ => (pause < PAUSE_MIN && !self.lost_lease).then_some("was started again without a pause"),
        }
    }
}
