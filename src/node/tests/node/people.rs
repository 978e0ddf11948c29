//! People, and what their roles permit.

use blixard_node::access::{Person, PersonName, UserRole};
use blixard_node::state::{Author, ChangeKind, People};

use crate::cluster::Cluster;
use crate::leader_fixture::{Setup, TestLeader, message_from};
use crate::prelude::*;
use crate::state_fixture::{TestState, generation_of, host};

const LOGIN: Key = Key([1; 32]);
const OWN: Key = Key([2; 32]);
const STRANGER: Key = Key([3; 32]);

fn person(name: &str) -> PersonName {
    PersonName::new(name).unwrap()
}

fn grant(name: &str, role: UserRole, login: impl Into<Option<Key>>) -> Write {
    Write::Grant { name: person(name), role, login: login.into() }
}

fn log_in(key: Key) -> Write {
    Write::LogIn { key }
}

fn create_with(hypervisor: &str) -> Write {
    create("vm", VmSpec::new(hypervisor, Resources { vcpus: 1, memory_mib: 1 }))
}

struct Access(TestState);

impl Access {
    fn new() -> Self {
        let mut state = TestState::new(2);
        state.add_host(2, host().announcing(Level::NEWEST));
        state.raise_level();
        Self(state)
    }

    /// With one person of this role, who has logged in.
    fn with(role: UserRole) -> Self {
        let mut access = Self::new();
        access.write(Caller::root(NodeId(1)), grant("alice", role, LOGIN)).unwrap();
        access.write(Caller::Key(LOGIN), log_in(OWN)).unwrap();
        access
    }

    fn write(&mut self, by: Caller, write: Write) -> Result<Generation, RequestError> {
        let id = self.0.next_id();
        generation_of(self.0.apply_by(Some(by), Action::Client { id, write, placement: Placement::Unneeded }))
    }
}

#[test]
fn login_is_exchanged_once_for_the_key_of_its_owner() {
    let mut access = Access::new();
    access.write(Caller::root(NodeId(1)), grant("alice", UserRole::Admin, LOGIN)).unwrap();
    let refused = Err(RequestError::UnknownCaller);
    assert_eq!(access.write(Caller::Key(LOGIN), create_with("qemu")), refused, "only good for logging in");
    for (by, key) in
        [(Caller::Key(STRANGER), OWN), (Caller::root(NodeId(1)), OWN), (Caller::Key(LOGIN), LOGIN)]
    {
        assert_eq!(access.write(by, log_in(key)), Err(RequestError::LoginInvalid), "{by:?} with {key}");
    }
    access.write(Caller::Key(LOGIN), log_in(OWN)).unwrap();
    assert_eq!(access.write(Caller::Key(LOGIN), log_in(STRANGER)), Err(RequestError::LoginInvalid), "again");
    access.write(Caller::Key(OWN), create_with("qemu")).unwrap();
}

#[test]
fn login_is_valid_for_an_hour() {
    let seconds = Person::LOGIN_MS / 1_000;
    for (waits, is_valid) in [(seconds - 2, true), (seconds - 1, false)] {
        let mut access = Access::new();
        access.write(Caller::root(NodeId(1)), grant("alice", UserRole::Viewer, LOGIN)).unwrap();
        (0..waits).for_each(|_| drop(access.0.apply(Action::MarkHostAvailable { node: NodeId(1) })));
        assert_eq!(access.write(Caller::Key(LOGIN), log_in(OWN)).is_ok(), is_valid, "after {waits} s");
    }
}

#[test]
fn role_permits_its_own_changes_and_those_of_lower_roles() {
    use UserRole::{Admin, Operator, Viewer};
    let cordon = Write::CordonHost { node: NodeId(1), cordoned: true, reason: String::new() };
    for (write, needs) in [
        (create_with("qemu"), Operator),
        (create_with("cloud-hypervisor"), Operator),
        (create_with("process"), Admin),
        (create_with("microvm-nix"), Admin),
        (create_with("another"), Admin),
        (update("old", VmSpec::new("process", Resources { vcpus: 1, memory_mib: 1 })), Admin),
        (stop("old"), Operator),
        (delete("old", false), Operator),
        (cordon, Admin),
        (Write::RemoveHost { node: NodeId(2) }, Admin),
        (grant("alice", Admin, None), Admin),
        (Write::Revoke { name: person("alice") }, Admin),
    ] {
        for role in [Viewer, Operator, Admin] {
            let user = Caller::User { node: NodeId(2), uid: 1_000, role };
            for (by, name) in [(Caller::Key(OWN), "alice"), (user, "user 1000 of node 2")] {
                let mut access = Access::with(role);
                access.write(Caller::root(NodeId(1)), create("old", spec())).unwrap();
                let refused = RequestError::RoleTooLow { name: name.into(), role, needs };
                let expected = if role < needs { Err(refused) } else { Ok(()) };
                assert_eq!(access.write(by, write.clone()).map(drop), expected, "{write:?}");
            }
        }
    }
}

#[test]
fn revoked_person_and_replaced_key_have_no_access() {
    let root = Caller::root(NodeId(1));
    for write in [Write::Revoke { name: person("alice") }, grant("alice", UserRole::Admin, STRANGER)] {
        let mut access = Access::with(UserRole::Admin);
        access.write(root, write).unwrap();
        assert_eq!(access.write(Caller::Key(OWN), create_with("qemu")), Err(RequestError::UnknownCaller));
    }
    let mut access = Access::with(UserRole::Viewer);
    access.write(root, grant("alice", UserRole::Operator, None)).unwrap();
    access.write(Caller::Key(OWN), create_with("qemu")).unwrap();
    let unknown = Err(RequestError::PersonNotFound { name: person("bob") });
    assert_eq!(access.write(root, grant("bob", UserRole::Viewer, None)), unknown);
    assert_eq!(access.write(root, Write::Revoke { name: person("bob") }), unknown);
}

#[test]
fn login_with_the_key_of_another_person_is_refused() {
    let mut access = Access::with(UserRole::Viewer);
    let root = Caller::root(NodeId(1));
    let taken = access.write(root, grant("bob", UserRole::Admin, OWN));
    assert_eq!(taken, Err(RequestError::LoginInvalid));
    access.write(root, grant("bob", UserRole::Admin, LOGIN)).unwrap();
    access.write(root, grant("alice", UserRole::Viewer, OWN)).unwrap();
}

#[test]
fn number_of_people_is_limited() {
    let mut access = Access::new();
    let mut add = |number: usize| {
        let key = Key(std::array::from_fn(|at| (number >> (8 * (at % 8))) as u8));
        access.write(Caller::root(NodeId(1)), grant(&format!("p{number}"), UserRole::Viewer, key))
    };
    for number in 0..People::MAX {
        add(number).unwrap();
    }
    assert_eq!(add(People::MAX), Err(RequestError::TooManyPeople { max: People::MAX as u64 }));
    add(0).unwrap();
}

#[test]
fn newest_changes_are_recorded_with_their_authors() {
    let mut access = Access::with(UserRole::Operator);
    access.write(Caller::Key(OWN), create_with("qemu")).unwrap();
    access.write(Caller::Key(OWN), create_with("qemu")).unwrap_err();
    let all = |access: &Access| -> Vec<_> {
        let changes = access.0.changes.iter();
        changes.map(|change| (change.by.clone(), change.kind, change.target.clone())).collect()
    };
    let (root, alice) = (Author::User { node: NodeId(1), uid: 0 }, Author::Person(person("alice")));
    let expected = vec![
        (root, ChangeKind::RoleGranted, "alice operator".to_owned()),
        (alice.clone(), ChangeKind::LoggedIn, String::new()),
        (alice, ChangeKind::VmCreated, "vm".to_owned()),
    ];
    assert_eq!(all(&access), expected);
    access.0.inner.settings.changes_max = 4;
    access.0.add_host(3, host().announcing(Level::NEWEST));
    access.0.add_host(4, host().announcing(Level::NEWEST));
    let newest =
        [(Author::Unknown, ChangeKind::HostJoined, "3"), (Author::Unknown, ChangeKind::HostJoined, "4")];
    let newest = newest.map(|(by, kind, target)| (by, kind, target.to_owned()));
    assert_eq!(all(&access), [&expected[1..], &newest].concat());
}

/// Sends a request as `caller`, and runs the cluster until it is answered.
fn ask(cluster: &mut Cluster, to: u64, caller: Caller, request: Request) -> Reply {
    let ticket = cluster.request_by(to, caller, request);
    cluster.run(secs(1));
    cluster.replies.remove(&ticket).expect("an answer")
}

fn read(read: Read) -> Request {
    Request::Read { read, consistency: Consistency::Linearizable }
}

#[test]
fn every_member_gives_a_person_what_the_role_permits() {
    let (mut cluster, leader, [follower, _]) = Cluster::three();
    (4..=7).for_each(|id| cluster.add(id));
    cluster.run(secs(10));
    let worker = (4..=7).find(|id| cluster.node(*id).state().is_none()).expect("a worker");
    let spec = VmSpec { payload: "password".into(), ..spec() };
    cluster.write(create("web", spec)).unwrap();
    cluster.write(grant("alice", UserRole::Viewer, LOGIN)).unwrap();
    for to in [leader, follower, worker] {
        let get = || read(Read::GetVm { name: VmName::new("web").unwrap() });
        assert_eq!(ask(&mut cluster, to, Caller::Key(STRANGER), get()), Err(RequestError::UnknownCaller));
        let id = cluster.next_id();
        let (login, own) = (Key([to as u8; 32]), Key([100 + to as u8; 32]));
        cluster.write(grant("alice", UserRole::Viewer, login)).unwrap();
        let write = Request::Write { id, write: log_in(own) };
        for _ in 0..2 {
            assert!(
                ask(&mut cluster, to, Caller::Key(login), write.clone()).is_ok(),
                "a retry gets the same answer"
            );
        }
        let alice = Caller::Key(own);
        let Ok(Response::Vm { vm, .. }) = ask(&mut cluster, to, alice, get()) else { panic!("no VM") };
        assert_eq!(vm.spec.payload, "", "a viewer sees no payload");
        let Ok(Response::Vms { vms, .. }) =
            ask(&mut cluster, to, alice, read(Read::ListVms(VmPage::default())))
        else {
            panic!("no list")
        };
        assert_eq!(vms[0].spec.payload, "");
        let who = ask(&mut cluster, to, alice, read(Read::Caller));
        assert_eq!(who, Ok(Response::Caller { name: "alice".into(), role: UserRole::Viewer }));
        let transfer = ask(&mut cluster, to, alice, Request::TransferLeader { to: None });
        assert!(matches!(transfer, Err(RequestError::RoleTooLow { .. })), "{transfer:?}");
    }
}

/// The worker has no replica. It stands for any member that has missed the removal.
#[test]
fn removed_host_is_no_admin_through_any_member() {
    let (mut cluster, leader, [follower, _]) = Cluster::three();
    (4..=7).for_each(|id| cluster.add(id));
    cluster.run(secs(10));
    let workers: Vec<_> = (4..=7).filter(|id| cluster.node(*id).state().is_none()).collect();
    let (worker, removed) = (workers[0], Caller::root(NodeId(workers[1])));
    assert!(ask(&mut cluster, worker, removed, read(Read::People)).is_ok());
    cluster.write(remove_host(workers[1])).unwrap();
    cluster.run(secs(10));
    for to in [leader, follower, worker] {
        let write = Request::Write { id: cluster.next_id(), write: grant("mallory", UserRole::Admin, LOGIN) };
        let stale = Request::Read { read: Read::People, consistency: Consistency::Stale };
        for request in [write, stale, read(Read::People)] {
            assert_eq!(ask(&mut cluster, to, removed, request), Err(RequestError::UnknownCaller), "at {to}");
        }
    }
    let backup = Request::Backup { from: Revision(0) };
    assert_eq!(ask(&mut cluster, follower, removed, backup), Err(RequestError::UnknownCaller));
}

/// The earlier leader has removed host 3. The new one has that entry, but does not know that it is committed.
#[test]
fn removed_host_is_no_admin_at_a_new_leader() {
    for is_forwarded in [true, false] {
        let removed = NodeId(3);
        let log = vec![Action::DropHost { node: removed }];
        let mut setup = Setup { ack_max: 0, log, ..Setup::new(&[1, 2], 3) };
        setup.host(3).leaving = true;
        let mut leader = setup.elect();
        let id = RequestId { client: ClientId(1), sequence: 1, born: Revision(0) };
        let request = Box::new(Request::Write { id, write: grant("mallory", UserRole::Admin, LOGIN) });
        leader.turn(match is_forwarded {
            // The host can name any caller.
            true => {
                message_from(3, Body::Forward { ticket: 1, caller: Some(Caller::root(NodeId(1))), request })
            }
            false => Input::Request { ticket: Ticket(1), caller: Caller::root(removed), request },
        });
        leader.resume_commits();
        assert!(leader.state().removed.contains(&removed));
        assert_eq!(leader.state().people.with_key(LOGIN), None, "forwarded: {is_forwarded}");
    }
}

#[test]
fn request_of_a_stranger_is_not_logged() {
    let (mut cluster, leader, _) = Cluster::three();
    cluster.run(secs(5));
    let before = cluster.node(leader).consensus().last_index;
    for (write, error) in
        [(create_with("qemu"), RequestError::UnknownCaller), (log_in(STRANGER), RequestError::LoginInvalid)]
    {
        let request = Request::Write { id: cluster.next_id(), write };
        assert_eq!(ask(&mut cluster, leader, Caller::Key(STRANGER), request), Err(error));
    }
    assert_eq!(cluster.node(leader).consensus().last_index, before);
}

/// An earlier leader may have given the caller a role in an entry that this one has not applied yet.
#[test]
fn new_leader_refuses_nobody_before_it_has_applied_all_entries() {
    let mut leader = Setup { ack_max: 0, ..Setup::new(&[1, 2], 2) }.elect();
    let create = |ticket, leader: &mut TestLeader| {
        let id = RequestId { client: ClientId(1), sequence: ticket, born: Revision(0) };
        let request = Box::new(Request::Write { id, write: create_with("qemu") });
        leader.turn(Input::Request { ticket: Ticket(ticket), caller: Caller::Key(STRANGER), request });
        leader.reply(ticket)
    };
    assert_eq!(create(90, &mut leader), Some(Err(RequestError::NoLeader)));
    leader.resume_commits();
    assert_eq!(create(91, &mut leader), Some(Err(RequestError::UnknownCaller)));
}

#[test]
fn leader_that_is_cut_off_refuses_nobody() {
    let (mut cluster, leader, _) = Cluster::three();
    cluster.isolate(leader);
    let write = Request::Write { id: cluster.next_id(), write: create_with("qemu") };
    let ticket = cluster.request_by(leader, Caller::Key(STRANGER), write);
    cluster.run(secs(5));
    assert_eq!(cluster.replies[&ticket], Err(RequestError::NoLeader));
}

/// A cluster in which the owner of [`OWN`] is an admin.
fn cluster_with_admin() -> (Cluster, u64, [u64; 2]) {
    let (mut cluster, leader, followers) = Cluster::three();
    cluster.run(secs(5));
    cluster.write(grant("alice", UserRole::Admin, LOGIN)).unwrap();
    let write = Request::Write { id: cluster.next_id(), write: log_in(OWN) };
    ask(&mut cluster, leader, Caller::Key(LOGIN), write).unwrap();
    (cluster, leader, followers)
}

#[test]
fn admin_transfers_leadership_through_any_member() {
    for is_direct in [true, false] {
        let (mut cluster, leader, [follower, next]) = cluster_with_admin();
        let (at, to) = (if is_direct { leader } else { follower }, NodeId(next));
        let reply = ask(&mut cluster, at, Caller::Key(OWN), Request::TransferLeader { to: Some(to) });
        assert_eq!((reply, cluster.leader()), (Ok(Response::Transferring { to }), Some(next)));
    }
}

/// Its successor may have revoked the access.
#[test]
fn leader_that_is_cut_off_transfers_leadership_for_no_person() {
    let (mut cluster, leader, _) = cluster_with_admin();
    cluster.isolate(leader);
    let ticket = cluster.request_by(leader, Caller::Key(OWN), Request::TransferLeader { to: None });
    cluster.run(secs(5));
    assert_eq!(cluster.replies[&ticket], Err(RequestError::NoLeader));
    assert!(!cluster.has(leader, Probe::LeadershipTransferred));
}

#[test]
fn transfer_waits_for_a_revocation_that_is_not_applied_yet() {
    let mut leader = Setup { level: Level::NEWEST, ..Setup::new(&[1, 2, 3], 3) }.lead();
    leader.write(grant("alice", UserRole::Admin, LOGIN)).unwrap().unwrap();
    let id = RequestId { client: ClientId(2), sequence: 1, born: Revision(0) };
    let request = |ticket, key, request| Input::Request {
        ticket: Ticket(ticket),
        caller: Caller::Key(key),
        request: Box::new(request),
    };
    leader.turn(request(90, LOGIN, Request::Write { id, write: log_in(OWN) }));
    leader.reply(90).unwrap().unwrap();
    let (_, revocation) = leader.write_input(Write::Revoke { name: person("alice") });
    leader.turn_of(vec![revocation, request(91, OWN, Request::TransferLeader { to: None })]);
    assert_eq!(leader.reply(91), Some(Err(RequestError::UnknownCaller)));
    assert_eq!(leader.transfer_targets, []);
}

#[test]
fn restarted_voter_remembers_a_revocation_without_a_leader() {
    let (mut cluster, leader, [follower, _]) = cluster_with_admin();
    // An election writes the commit index, so a restart cannot forget the login.
    cluster.request(leader, Request::TransferLeader { to: Some(NodeId(follower)) });
    cluster.run(secs(5));
    cluster.write(Write::Revoke { name: person("alice") }).unwrap();
    cluster.run(secs(1));
    cluster.isolate(leader);
    cluster.crash(leader);
    cluster.open(leader);
    // The first request arrives before the log is applied.
    for error in [RequestError::NoLeader, RequestError::UnknownCaller] {
        let stale = Request::Read { read: Read::People, consistency: Consistency::Stale };
        assert_eq!(ask(&mut cluster, leader, Caller::Key(OWN), stale), Err(error));
    }
}
