//! Operators who move VMs with their volumes, as `blixard vm move` does. Several of them may
//! work on one VM at the same time, and others restart it meanwhile.

use std::collections::BTreeMap;

use blixard_node::error::RequestError;
use blixard_node::ids::{ClientId, Generation, NodeId, RequestId, Revision, Ticket, VmId};
use blixard_node::request::{Consistency, Read, Reply, Request, Response, VmView, Write};
use blixard_node::rng::Rng;
use blixard_node::spec::{Phase, Resources, VmName, VmSpec};
use blixard_node::time::{Duration, Time};

use super::host::Presence;
use super::{Cluster, ClusterEvent};
use crate::engine::{Event, Simulation};
use crate::trace::Kind;

/// The first ticket. The operator's tickets come before these.
const TICKETS: u64 = 1 << 63;
/// The time between two attempts at a request.
const RETRY_AFTER: Duration = Duration::from_millis(300);
/// The longest time before the next request.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The number of requests after which somebody gives up.
const TRIES_MAX: u32 = 60;
/// The VMs that are moved. No client uses them.
const VMS: u64 = 2;

#[derive(Debug, Default)]
pub(super) struct VolumeMoves {
    open: BTreeMap<u32, Move>,
    next: u32,
    next_ticket: u64,
    /// The highest revision seen in an answer.
    known: Revision,
    ended: bool,
}

/// Work on a VM, by one operator.
#[derive(Debug)]
struct Move {
    vm: VmName,
    /// Only stops and starts it.
    restarts: bool,
    copying_takes: Duration,
    step: Step,
    ticket: Ticket,
    id: RequestId,
    tries: u32,
    rng: Rng,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Look,
    Create,
    Stop,
    AwaitStop,
    /// The new host has locked its old volumes of the VM, and looks whether they are still old.
    Confirm(Copy),
    Copy(Copy),
    Check(Copy),
    Choose(Copy),
    Start,
}

/// Volumes on their way to another host.
#[derive(Clone, Copy, Debug)]
struct Copy {
    vm: VmId,
    from: usize,
    to: usize,
    /// The node ID of the new host when the copy began. With a new disk, it gets another one.
    node: NodeId,
    /// The generation of the stopped VM.
    generation: Generation,
    /// The time of the last write. Known from [`Step::Copy`] on.
    written: Time,
}

impl VolumeMoves {
    pub(super) fn owns(&self, ticket: Ticket) -> bool {
        ticket.0 >= TICKETS
    }
}

impl Move {
    fn new_id(&mut self, known: Revision) {
        self.id = RequestId { client: ClientId(self.rng.u64()), sequence: 1, born: known };
    }

    fn request(&self) -> Option<Request> {
        let (name, generation) = (self.vm.clone(), None);
        let write = match self.step {
            Step::Look | Step::AwaitStop | Step::Confirm(_) | Step::Check(_) => {
                let (read, consistency) = (Read::GetVm { name }, Consistency::Linearizable);
                return Some(Request::Read { read, consistency });
            }
            Step::Copy(_) => return None,
            Step::Create => {
                let spec = VmSpec::new("sim", Resources { vcpus: 1, memory_mib: 1 }).into();
                Write::CreateVm { name, spec }
            }
            Step::Stop => Write::StopVm { name, generation },
            Step::Choose(copy) => {
                Write::ChooseVolumes { name, node: copy.node, generation: Some(copy.generation) }
            }
            Step::Start => Write::StartVm { name, generation },
        };
        Some(Request::Write { id: self.id, write })
    }
}

impl Simulation<'_, Cluster> {
    /// Somebody begins to move or to restart a VM.
    pub(super) fn begin_volume_move(&mut self, copying_takes: Duration, rng: &mut Rng) -> bool {
        let moves = &mut self.system.volume_moves;
        if moves.ended {
            return false;
        }
        let vm = VmName::new(format!("of-operators-{}", rng.below(VMS))).expect("a name");
        let mut rng = Rng::new(rng.u64(), 0);
        let restarts = rng.ratio(1, 3);
        let id = RequestId { client: ClientId(rng.u64()), sequence: 1, born: moves.known };
        let (step, ticket, tries) = (Step::Look, Ticket(0), 0);
        moves.open.insert(moves.next, Move { vm, restarts, copying_takes, step, ticket, id, tries, rng });
        moves.next += 1;
        let number = moves.next - 1;
        self.on_volume_move(number, 0);
        true
    }

    /// Everybody gives up. If that is `for_good`, nobody begins anew.
    pub(super) fn end_volume_moves(&mut self, for_good: bool) {
        self.system.volume_moves.ended |= for_good;
        let open: Vec<u32> = self.system.volume_moves.open.keys().copied().collect();
        open.into_iter().for_each(|number| self.end_volume_move(number));
    }

    /// The next attempt is due, unless there was an answer meanwhile.
    pub(super) fn on_volume_move(&mut self, number: u32, after_tries: u32) {
        let moves = &mut self.system.volume_moves;
        let Some(open) = moves.open.get_mut(&number).filter(|open| open.tries == after_tries) else { return };
        if let Step::Copy(copy) = open.step {
            // From here on, the volumes are not locked.
            open.step = Step::Start;
            let vm = open.vm.clone();
            if self.finish_copy(&vm, copy)
                && let Some(open) = self.system.volume_moves.open.get_mut(&number)
            {
                open.step = Step::Check(copy);
            }
        }
        self.next_volume_request(number);
    }

    fn next_volume_request(&mut self, number: u32) {
        let moves = &mut self.system.volume_moves;
        let Some(open) = moves.open.get_mut(&number) else { return };
        open.tries += 1;
        if open.tries > TRIES_MAX {
            return self.end_volume_move(number);
        }
        open.ticket = Ticket(TICKETS + moves.next_ticket);
        moves.next_ticket += 1;
        let (ticket, tries) = (open.ticket, open.tries);
        let request = open.request();
        let to = open.rng.pick(&self.system.askable).copied();
        self.push(RETRY_AFTER, Event::System(ClusterEvent::VolumeMove { number, tries }));
        if let (Some(request), Some(to)) = (request, to) {
            self.ask(to, ticket, 0, request);
        }
    }

    pub(super) fn on_volume_reply(&mut self, ticket: Ticket, reply: Option<Reply>) {
        let moves = &mut self.system.volume_moves;
        let mut all = moves.open.iter_mut();
        let Some((number, open)) = all.find(|(_, open)| open.ticket == ticket) else { return };
        let number = *number;
        let next = match reply {
            None => return,
            Some(Err(error)) if error.is_transient() => return,
            Some(Err(RequestError::SessionExpired { floor })) => {
                moves.known = moves.known.max(floor);
                Some(open.step)
            }
            Some(Err(RequestError::VmNotFound { .. })) if matches!(open.step, Step::Look) => {
                Some(Step::Create)
            }
            Some(Err(_)) => None,
            Some(Ok(Response::Vm { vm, .. })) => self.after_look(number, &vm),
            Some(Ok(Response::Written { revision, .. })) => {
                moves.known = moves.known.max(revision);
                match open.step {
                    Step::Stop => Some(Step::AwaitStop),
                    Step::Create | Step::Choose(_) => Some(Step::Start),
                    _ => None,
                }
            }
            Some(Ok(_)) => None,
        };
        let moves = &mut self.system.volume_moves;
        let known = moves.known;
        let Some(next) = next else { return self.end_volume_move(number) };
        let Some(open) = moves.open.get_mut(&number) else { return };
        open.step = next;
        open.new_id(known);
        // The event of the last attempt is void.
        open.tries += 1;
        let (tries, pause) = (open.tries, Duration(open.rng.below(PAUSE_MAX.0)));
        let wait = if matches!(next, Step::Copy(_)) { open.copying_takes } else { pause };
        self.push(wait, Event::System(ClusterEvent::VolumeMove { number, tries }));
    }

    /// The next step after the VM was looked at.
    fn after_look(&mut self, number: u32, vm: &VmView) -> Option<Step> {
        let home = vm.volumes_on;
        let from = home.and_then(|home| self.home_of(home));
        let open = self.system.volume_moves.open.get_mut(&number)?;
        match open.step {
            Step::Look => Some(Step::Stop),
            Step::AwaitStop if vm.phase != Phase::Stopped => Some(Step::AwaitStop),
            Step::AwaitStop if vm.observed_generation < vm.generation && vm.assigned.is_some() => {
                Some(Step::AwaitStop)
            }
            Step::AwaitStop if open.restarts => Some(Step::Start),
            Step::AwaitStop => {
                let is_other = |host: &usize| {
                    let host = &self.hosts[*host];
                    host.own.presence == Presence::Member && Some(host.node) != home
                };
                let others: Vec<usize> = (0..self.hosts.len()).filter(is_other).collect();
                let to = open.rng.pick(&others).copied();
                Some(self.begin_copy(vm, from, to).map_or(Step::Start, Step::Confirm))
            }
            Step::Confirm(copy) if from == Some(copy.from) => {
                let source = self.hosts[copy.from].own.hypervisor.get().volumes_of_stopped(vm.id);
                source.map(|written| Step::Copy(Copy { written, ..copy }))
            }
            // If somebody has started it meanwhile, the old volumes are newer than the copy.
            Step::Check(copy) if vm.generation == copy.generation => Some(Step::Choose(copy)),
            _ => None,
        }
    }

    fn begin_copy(&self, vm: &VmView, from: Option<usize>, to: Option<usize>) -> Option<Copy> {
        let (from, to) = (from?, to?);
        let node = self.hosts[to].node;
        let copy = Copy { vm: vm.id, from, to, node, generation: vm.generation, written: Time(0) };
        self.hosts[to].own.hypervisor.get().lock_volumes(vm.id).then_some(copy)
    }

    fn end_volume_move(&mut self, number: u32) {
        let Some(open) = self.system.volume_moves.open.remove(&number) else { return };
        if let Step::Confirm(copy) | Step::Copy(copy) = open.step {
            self.hosts[copy.to].own.hypervisor.get().unlock_volumes(copy.vm, &open.vm, None);
        }
    }

    /// Whether the new host has all volumes.
    fn finish_copy(&mut self, vm: &VmName, copy: Copy) -> bool {
        let is_up = |host: usize| self.hosts[host].is_up() && !self.hosts[host].own.suspended;
        let arrives = is_up(copy.from) && is_up(copy.to) && self.system.greedy_guests.has_space(copy.to);
        let new = arrives.then_some(copy.written);
        let copied = self.hosts[copy.to].own.hypervisor.get().unlock_volumes(copy.vm, vm, new);
        let node = self.hosts[copy.to].node.0;
        self.log(Kind::Operator, None, [if copied { 7 } else { 8 }, node, 0]);
        copied
    }
}
