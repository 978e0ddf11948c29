//! Operators who change running VMs, as `blixard apply` does, and the daemons' health checks.
//!
//! No client uses these VMs. Nobody waits for the answers, but the checkers see them.

use std::sync::Arc;

use blixard_node::hypervisor::Guest;
use blixard_node::ids::{ClientId, RequestId};
use blixard_node::input::Input;
use blixard_node::request::{Consistency, Destination, Read, Request, Write};
use blixard_node::rng::Rng;
use blixard_node::secrets::Secrets;
use blixard_node::spec::{HealthCheck, VmName, VmSpec, Wanted};
use blixard_node::state::Vm;
use blixard_node::time::Duration;

use super::{Cluster, ClusterEvent};
use crate::engine::{Event, Simulation};
use crate::scenario::secrets::{TOKEN, secrets_of, token_of};
use crate::workload::draw;

const VMS: u64 = 4;
const CHECK_EVERY: Duration = Duration::from_millis(700);
/// Guests with this payload fail their health checks until the faults end.
const BROKEN: &str = "broken";
/// Other guests fail them now and then, for a multiple of this time.
const OUTAGE: Duration = Duration::from_secs(2);

impl Simulation<'_, Cluster> {
    /// Brings up the VMs, and gives all of them a new release or some of them another change.
    pub(super) fn deploy(&mut self, rng: &mut Rng) {
        let release = rng.ratio(1, 4).then(|| ["one", "two", "three", BROKEN][rng.below(4) as usize]);
        for number in 0..VMS {
            let name = VmName::new(format!("app-{number}")).expect("a name");
            let vm = self.system.checkers.state().and_then(|state| state.vms.get(&name)).cloned();
            let write = match (vm, release) {
                (None, _) => Write::CreateVm { spec: with_token(&name, self.new_app(&name, rng)), name },
                (Some(vm), Some(release)) => {
                    let spec = with_token(&name, VmSpec { payload: release.into(), ..as_file(&vm, rng) });
                    Write::ApplyVm { name, generation: None, spec }
                }
                // An operator who changes their mind in the middle of a roll-out does not undo that at once.
                (Some(vm), None) if vm.rollout.is_some() && vm.wanted == Wanted::Stopped => continue,
                (Some(vm), None) if vm.rollout.is_some() && rng.ratio(1, 12) => {
                    Write::StopVm { name, generation: None }
                }
                (Some(vm), None) if vm.wanted == Wanted::Stopped => Write::StartVm { name, generation: None },
                (Some(vm), None) if rng.ratio(1, 3) => self.change_app(&vm, rng),
                (Some(vm), None) => {
                    self.look_up(&vm, rng);
                    continue;
                }
            };
            let id = RequestId {
                client: ClientId(rng.u64()),
                sequence: 1,
                born: self.system.checkers.newest_revision(),
            };
            self.ask_anybody(Request::Write { id, write }, rng);
        }
    }

    fn new_app(&self, name: &VmName, rng: &mut Rng) -> VmSpec {
        let mut spec = Arc::unwrap_or_clone(draw::spec(&self.scenario.workload, name, rng));
        if rng.ratio(7, 8) {
            spec.scheduling.labels.insert("group".into(), (rng.below(6) / 5).to_string());
        }
        spec.health = rng.ratio(3, 4).then(|| HealthCheck {
            check: ["ssh", "agent", "tcp:80", "http://:8080/ready"][rng.below(4) as usize].into(),
            boot_timeout: Duration::from_secs(rng.between(3, 5)),
            unhealthy_after: Duration::from_secs(rng.between(1, 3)),
        });
        (spec.balloon_mib, spec.private_network) = (rng.ratio(1, 2).then_some(1), rng.ratio(1, 2));
        spec
    }

    fn change_app(&mut self, vm: &Vm, rng: &mut Rng) -> Write {
        let (name, generation) = (vm.name.clone(), rng.ratio(1, 4).then_some(vm.generation));
        let (mut spec, other) = (as_file(vm, rng), self.new_app(&name, rng));
        match rng.below(16) {
            0 => return Write::StopVm { name, generation },
            1 if rng.ratio(1, 3) => return Write::DeleteVm { name, generation, keep_volumes: false },
            1 | 2 => return Write::StartVm { name, generation },
            3 => return Write::MoveVm { name, generation, to: None, restart: false, live: rng.ratio(2, 3) },
            draw if draw < 6 || vm.paused && draw < 12 => {
                self.system.checkers.may_pause.insert(name.clone());
                return Write::PauseVm { name, generation, paused: !vm.paused };
            }
            6 | 7 => spec.scheduling = other.scheduling,
            8 => spec.restart = other.restart,
            9 | 10 => (spec.failover, spec.on_isolation) = (other.failover, other.on_isolation),
            11 => spec.ports = other.ports,
            12 => spec.balloon_mib = Some(rng.between(1, spec.resources.memory_mib)),
            13 => spec.health = other.health,
            14 => spec = other,
            _ => {}
        }
        Write::ApplyVm { spec: with_token(&name, spec), name, generation }
    }

    fn look_up(&mut self, vm: &Vm, rng: &mut Rng) {
        let name = vm.name.clone();
        let read = match (rng.below(4), vm.address) {
            (0, Some(address)) => Read::Route(Destination::Address(address)),
            (0 | 1, _) => Read::Route(Destination::Name(name)),
            (2, _) => {
                let mut secrets = secrets_of(&name);
                if let Secrets::Open(open) = &mut secrets {
                    open.extend([TOKEN, Secrets::IDENTITY].map(|kept| (kept.into(), Default::default())));
                }
                Read::ChangedSecrets { secrets, name }
            }
            _ => Read::GetVm { name },
        };
        self.ask_anybody(Request::Read { read, consistency: Consistency::Linearizable }, rng);
    }

    /// Lets all daemons check their guests.
    pub(super) fn check_health(&mut self) {
        self.push(CHECK_EVERY, Event::System(ClusterEvent::Health));
        for number in 0..self.hosts.len() {
            let host = &self.hosts[number];
            let guests =
                host.process.iter().filter(|_| host.can_run()).flat_map(|process| process.node().guests());
            let result = |guest: &Arc<Guest>| Input::HealthChecked {
                run: guest.run,
                result: if self.answers(number, guest) { Ok(()) } else { Err("no answer".into()) },
            };
            let inputs: Vec<Input> = guests.filter(|guest| guest.spec.health.is_some()).map(result).collect();
            for input in inputs {
                if let Some(process) = &mut self.hosts[number].process {
                    process.push(input);
                }
                self.wake(number);
            }
        }
    }

    fn answers(&self, host: usize, guest: &Guest) -> bool {
        let executes = self.hosts[host]
            .own
            .hypervisor
            .get()
            .guests()
            .any(|(vm, _, executes)| executes && vm == guest.run.vm);
        let is_down = Rng::new(self.seed ^ guest.run.vm.0, self.now.get() / OUTAGE.0).ratio(1, 8);
        executes && (self.is_healed() || !is_down && guest.spec.payload != BROKEN)
    }
}

/// The newest spec of a VM as a client sends it: with the values of its secrets, or with empty ones that keep them.
fn as_file(vm: &Vm, rng: &mut Rng) -> VmSpec {
    let mut spec = VmSpec::clone(vm.newest_spec());
    if !spec.secrets.is_empty() {
        let kept =
            Secrets::Open(spec.secrets.names().map(|name| (name.into(), Default::default())).collect());
        spec.secrets = if rng.ratio(1, 2) { kept } else { secrets_of(&vm.name) };
    }
    spec
}

/// Adds a secret that changes and an identity, if the VM has secrets. An update that keeps the password tries to change
/// the identity.
fn with_token(name: &VmName, mut spec: VmSpec) -> Arc<VmSpec> {
    let token = token_of(&spec);
    if let Secrets::Open(open) = &mut spec.secrets
        && let Some(password) = open.get("password")
    {
        let identity = if password.0.is_empty() { "other" } else { name.as_str() };
        open.extend([(TOKEN.into(), token), (Secrets::IDENTITY.into(), identity.as_bytes().to_vec().into())]);
    }
    spec.into()
}
