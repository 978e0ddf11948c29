//! People who use the cluster with an own key, and admins who give and take away their roles.
//!
//! Keys are used after they were replaced or revoked, too. Some changes are sent again.

use std::collections::{BTreeMap, VecDeque};

use blixard_node::access::{Caller, PersonName, UserRole};
use blixard_node::ids::{ClientId, NodeId, RequestId, Revision, Ticket};
use blixard_node::key::Key;
use blixard_node::request::{Consistency, Read, Reply, Request, VmPage, Write};
use blixard_node::rng::Rng;
use blixard_node::spec::{Resources, VmName, VmSpec};
use blixard_node::time::Duration;

use super::{Cluster, ClusterEvent};
use crate::engine::{Event, Simulation};

/// The first ticket. The operator's tickets come after these, and the clients' before them.
const TICKETS: u64 = 1 << 61;
/// The longest time between two requests.
const PAUSE_MAX: Duration = Duration::from_millis(600);
/// The number of changes that people make at once.
const REQUESTS_AT_ONCE: usize = 4;
/// The number of requests whose answers are recognized.
const PENDING_MAX: usize = 1_024;
/// The number of changes that may be repeated.
const CHANGES_MAX: usize = 64;

/// A request without an answer.
#[derive(Clone, Debug)]
struct Pending {
    caller: Caller,
    request: Request,
    /// The oldest revision whose roles may decide the answer.
    since: Revision,
}

#[derive(Debug)]
pub(super) struct People {
    rng: Rng,
    count: u64,
    /// All keys that anybody has had, and one that nobody has.
    keys: Vec<Key>,
    pending: BTreeMap<Ticket, Pending>,
    /// The newest changes. A retry may get the answer of the first attempt, whatever the role is by then.
    changes: VecDeque<Pending>,
    next_ticket: u64,
    ended: bool,
}

impl People {
    pub(super) fn new(count: u64, mut rng: Rng) -> Self {
        let keys = vec![new_key(&mut rng)];
        let (pending, changes) = Default::default();
        Self { rng, count, keys, pending, changes, next_ticket: TICKETS, ended: false }
    }

    pub(super) fn owns(&self, ticket: Ticket) -> bool {
        (TICKETS..TICKETS << 1).contains(&ticket.0)
    }

    /// The caller of a request, if a person or an admin has sent it.
    pub(super) fn caller(&self, ticket: Ticket) -> Option<Caller> {
        self.pending.get(&ticket).map(|pending| pending.caller)
    }

    /// Ignores the answers to all requests so far.
    pub(super) fn forget_requests(&mut self) {
        self.pending.clear();
        self.changes.clear();
    }

    /// Sends nothing more.
    pub(super) fn end(&mut self) {
        self.ended = true;
    }

    fn is_active(&self) -> bool {
        self.count > 0 && !self.ended
    }

    /// Gives a request its ticket, and waits for the answer.
    fn expect(&mut self, pending: Pending) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.pending.insert(ticket, pending);
        if self.pending.len() > PENDING_MAX {
            self.pending.pop_first();
        }
        ticket
    }

    fn name(&mut self) -> PersonName {
        PersonName::new(format!("person-{}", self.rng.below(self.count))).expect("a name")
    }

    fn new_key(&mut self) -> Key {
        let key = new_key(&mut self.rng);
        self.keys.push(key);
        key
    }

    fn any_key(&mut self) -> Key {
        // Newer keys are more often valid.
        let newest = self.keys.len().saturating_sub(if self.rng.ratio(1, 4) { self.keys.len() } else { 4 });
        self.rng.pick(&self.keys[newest..]).copied().unwrap_or(Key([0; 32]))
    }

    /// Known keys may belong to another person.
    fn new_or_known_key(&mut self) -> Key {
        if self.rng.ratio(3, 4) { self.new_key() } else { self.any_key() }
    }

    /// A change of a VM by the owner of one of the newest keys.
    fn draw_vm_change(&mut self) -> (Caller, Request) {
        let newest = self.keys.len().saturating_sub(REQUESTS_AT_ONCE);
        let key = self.rng.pick(&self.keys[newest..]).copied().unwrap_or(self.keys[0]);
        let write = self.vm_change();
        (Caller::Key(key), self.write(write))
    }

    fn vm_change(&mut self) -> Write {
        let (name, generation) = (self.vm(), None);
        match self.rng.below(4) {
            0 => {
                let hypervisor = if self.rng.ratio(1, 2) { "sim" } else { "qemu" };
                let spec = VmSpec::new(hypervisor, Resources { vcpus: 1, memory_mib: 1 }).into();
                Write::CreateVm { name, spec }
            }
            1 => Write::StartVm { name, generation },
            2 => Write::StopVm { name, generation },
            _ => Write::DeleteVm { name, generation, keep_volumes: false },
        }
    }

    fn vm(&mut self) -> VmName {
        VmName::new(format!("of-people-{}", self.rng.below(2))).expect("a name")
    }

    /// A write in a session of its own. The caller sets the revision.
    fn write(&mut self, write: Write) -> Request {
        let id = RequestId { client: ClientId(self.rng.u64()), sequence: 1, born: Revision(0) };
        Request::Write { id, write }
    }

    fn draw(&mut self, node: NodeId) -> (Caller, Request) {
        let admin = if self.rng.ratio(1, 4) { Caller::Key(self.any_key()) } else { Caller::root(node) };
        let caller = Caller::Key(self.any_key());
        let role = *self.rng.pick(&UserRole::ALL).unwrap_or(&UserRole::Viewer);
        let (caller, write) = match self.rng.below(12) {
            0 | 1 => {
                let login = self.rng.ratio(2, 3).then(|| self.new_or_known_key());
                (admin, Write::Grant { name: self.name(), role, login })
            }
            2 => (admin, Write::Revoke { name: self.name() }),
            3..=5 => (caller, Write::LogIn { key: self.new_or_known_key() }),
            6..=9 => (caller, self.vm_change()),
            _ => {
                let reads =
                    [Read::ListVms(VmPage::default()), Read::People, Read::Changes { max: 9 }, Read::Caller];
                let read = self.rng.pick(&reads).cloned().unwrap_or(Read::Caller);
                return (caller, Request::Read { read, consistency: Consistency::Linearizable });
            }
        };
        (caller, self.write(write))
    }
}

fn new_key(rng: &mut Rng) -> Key {
    Key(std::array::from_fn(|_| rng.below(256) as u8))
}

impl Simulation<'_, Cluster> {
    /// Begins or goes on after a pause.
    pub(super) fn plan_people(&mut self) {
        let people = &mut self.system.people;
        if people.is_active() {
            let at = self.now.get() + people.rng.between(1, PAUSE_MAX.0);
            self.queue.push(at, Event::System(ClusterEvent::People));
        }
    }

    /// Sends a few changes to a new leader, before it has applied everything.
    pub(super) fn ask_new_leader(&mut self, leader: NodeId) {
        if self.system.askable.contains(&leader) && self.system.people.is_active() {
            self.change_vms(leader);
        }
    }

    /// Lets a stale read arrive before the first turn of a process, which has only read its disk so far.
    pub(super) fn ask_new_process(&mut self, number: usize) {
        let to = self.hosts[number].node;
        let is_asked = self.is_followed(number) && self.system.askable.contains(&to);
        let people = &mut self.system.people;
        if is_asked && people.is_active() && self.scenario.workload.people_read_stale.draw(&mut people.rng) {
            let request = Request::Read { read: Read::Caller, consistency: Consistency::Stale };
            let (caller, since) = (Caller::Key(people.any_key()), self.system.checkers.applied_by(to));
            let ticket = people.expect(Pending { caller, request: request.clone(), since });
            self.trace_request(to, ticket, 0, &request);
            let event = Event::Request { host: number as u16, to, ticket, request: Box::new(request) };
            self.queue.push(self.now.get(), event);
        }
    }

    fn change_vms(&mut self, to: NodeId) {
        for _ in 0..REQUESTS_AT_ONCE {
            let change = self.system.people.draw_vm_change();
            self.ask_as_person(to, change);
        }
    }

    pub(super) fn on_people(&mut self) {
        let people = &mut self.system.people;
        if people.ended {
            return;
        }
        if let Some(to) = people.rng.pick(&self.system.askable).copied() {
            let (caller, request) = people.draw(to);
            let is_about_roles =
                matches!(request, Request::Write { write: Write::Grant { .. } | Write::Revoke { .. }, .. });
            self.ask_as_person(to, (caller, request));
            if is_about_roles {
                // The role ends while their requests are on the way.
                self.change_vms(to);
            } else {
                self.ask_anything(to);
            }
            self.maybe_retry(to);
        }
        self.plan_people();
    }

    fn maybe_retry(&mut self, to: NodeId) {
        let people = &mut self.system.people;
        if self.scenario.workload.people_retry.draw(&mut people.rng) {
            // Half of the retries meet their first attempt while it may still be open.
            let ages = if people.rng.ratio(1, 2) { REQUESTS_AT_ONCE } else { CHANGES_MAX };
            if let Some(change) = people.changes.get(people.rng.below(ages as u64) as usize).cloned() {
                self.send_as_person(to, change);
            }
        }
    }

    /// Lets somebody try any request, whatever their role.
    fn ask_anything(&mut self, to: NodeId) {
        let mut rng = Rng::new(self.system.people.rng.u64(), 0);
        let people = self.system.checkers.state().into_iter().flat_map(|state| state.people.iter());
        let keys: Vec<Key> = people.map(|(_, person)| person.key).collect();
        let Some(key) = rng.pick(&keys).copied() else { return };
        let id = RequestId {
            client: ClientId(rng.u64()),
            sequence: 1,
            born: self.system.checkers.newest_revision(),
        };
        let request = match self.odd_request(id, &mut rng) {
            Request::Read { read, .. } => Request::Read { read, consistency: Consistency::Linearizable },
            Request::Backup { .. } => Request::Backup { from: id.born },
            request => request,
        };
        self.ask_as_person(to, (Caller::Key(key), request));
    }

    fn ask_as_person(&mut self, to: NodeId, (caller, mut request): (Caller, Request)) {
        let mut since = self.system.checkers.newest_revision();
        let (people, stale) = (&mut self.system.people, self.scenario.workload.people_read_stale);
        match &mut request {
            Request::Write { id, .. } => {
                id.born = since;
                people.changes.truncate(CHANGES_MAX - 1);
                people.changes.push_front(Pending { caller, request: request.clone(), since });
            }
            Request::Read { consistency, .. } if stale.draw(&mut people.rng) => {
                // A replica that is behind may not know yet that a role has ended.
                (*consistency, since) = (Consistency::Stale, self.system.checkers.applied_by(to));
            }
            _ => {}
        }
        self.send_as_person(to, Pending { caller, request, since });
    }

    fn send_as_person(&mut self, to: NodeId, pending: Pending) {
        let request = pending.request.clone();
        let ticket = self.system.people.expect(pending);
        self.ask(to, ticket, 0, request);
    }

    pub(super) fn on_reply_to_person(&mut self, ticket: Ticket, reply: Option<Reply>) {
        let Some(Pending { caller, request, since }) = self.system.people.pending.remove(&ticket) else {
            return;
        };
        if let (Caller::Key(key), Some(reply)) = (caller, reply) {
            let now = self.true_time();
            self.system.checkers.on_answer(now, key, &request, &reply, since);
        }
    }
}
