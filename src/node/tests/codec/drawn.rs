//! Strategies for random values of the node's types.

mod guests;
mod state;

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_node::access::{Caller, Person, PersonName, UserRole};
use blixard_node::command::{Action, Command, HostSpec, Placement, VmPlacement};
use blixard_node::config::Settings;
use blixard_node::error::RequestError;
use blixard_node::hypervisor::{Run, VmReport};
use blixard_node::ids::{
    ClientId, ClusterId, Epoch, Generation, Incarnation, NodeId, RequestId, Revision, VmId,
};
use blixard_node::key::Key;
use blixard_node::level::Level;
use blixard_node::member::Member;
use blixard_node::message::{Assignment, Body, Heartbeat, HeartbeatAck, Message, Nonce, SnapshotChunk};
use blixard_node::request::{
    ClusterView, Consistency, MemberView, PersonView, Read, Reply, Request, Response, Role, Transition,
    VmPage, VmView, VolumeUsage, VolumeView, Write,
};
use blixard_node::space::{KeptVolumes, VolumeList};
use blixard_node::spec::{
    FailoverPolicy, Isolation, Labels, Phase, Port, Protocol, Resources, RestartPolicy, Scheduling, VmName,
    VmSpec, Wanted,
};
use blixard_node::state::sessions::{Session, Sessions, StoredAnswer};
use blixard_node::state::{Author, Change, ChangeKind, Host, State, Vm};
use blixard_node::stored::{Membership, Snapshot};
use blixard_node::time::{Duration, Time, WallMs};
use proptest::collection::vec;
use proptest::option::of as option;
use proptest::prelude::*;
use proptest::sample::select;

use crate::drawn_secrets::{keyring, keyring_change, secrets};
use crate::raft_types;
pub(crate) use state::state;

/// A strategy for a struct or variant, made of a strategy for each field.
macro_rules! fields {
    ($($path:ident)::+ { $($field:ident: $strategy:expr),+ $(, ..$rest:expr)? $(,)? }) => {
        $crate::drawn::nested!($($strategy),+)
            .prop_map(|$crate::drawn::nested!($($field),+)| $($path)::+ { $($field),+ $(, ..$rest)? })
    };
}

/// Nested pairs, because proptest has strategies for short tuples only.
macro_rules! nested {
    ($last:tt) => { $last };
    ($first:tt, $($rest:tt),+) => { ($first, $crate::drawn::nested!($($rest),+)) };
}

pub(crate) use {fields, nested};

fn node() -> impl Strategy<Value = NodeId> {
    any::<u64>().prop_map(NodeId)
}

fn incarnation() -> impl Strategy<Value = Incarnation> {
    any::<u64>().prop_map(Incarnation)
}

fn vm_id() -> impl Strategy<Value = VmId> {
    any::<u64>().prop_map(VmId)
}

fn generation() -> impl Strategy<Value = Generation> {
    any::<u64>().prop_map(Generation)
}

fn revision() -> impl Strategy<Value = Revision> {
    any::<u64>().prop_map(Revision)
}

fn epoch() -> impl Strategy<Value = Epoch> {
    any::<u64>().prop_map(Epoch)
}

fn span() -> impl Strategy<Value = Duration> {
    any::<u64>().prop_map(Duration)
}

fn time() -> impl Strategy<Value = Time> {
    any::<u64>().prop_map(Time)
}

fn wall() -> impl Strategy<Value = WallMs> {
    any::<u64>().prop_map(WallMs)
}

fn name() -> impl Strategy<Value = VmName> {
    "[a-z0-9]([a-z0-9-]{0,8}[a-z0-9])?".prop_map(|text| VmName::new(text).expect("a name"))
}

fn text() -> impl Strategy<Value = String> {
    ".{0,12}"
}

fn labels() -> impl Strategy<Value = Labels> {
    prop::collection::btree_map(text(), text(), 0..3)
}

fn resources() -> impl Strategy<Value = Resources> {
    fields!(Resources { vcpus: any::<u32>(), memory_mib: any::<u64>() })
}

fn wanted() -> impl Strategy<Value = Wanted> {
    select(vec![Wanted::Running, Wanted::Stopped])
}

fn phase() -> impl Strategy<Value = Phase> {
    select(vec![
        Phase::Stopped,
        Phase::Pending,
        Phase::Preparing,
        Phase::Starting,
        Phase::Running,
        Phase::Stopping,
        Phase::Failed,
        Phase::Exited,
        Phase::Paused,
        Phase::Lost,
    ])
}

fn spec() -> impl Strategy<Value = VmSpec> {
    let protocol = select(vec![Protocol::Tcp, Protocol::Udp]);
    let port = fields!(Port { host: any::<u16>(), guest: any::<u16>(), protocol: protocol });
    fields!(VmSpec {
        resources: resources(),
        requires: labels(),
        restart: select(vec![RestartPolicy::Always, RestartPolicy::OnFailure, RestartPolicy::Never]),
        failover: select(vec![FailoverPolicy::Move, FailoverPolicy::Wait]),
        local_volume: any::<bool>(),
        hypervisor: text(),
        payload: text(),
        ports: vec(port, 0..3),
        secrets: secrets(),
        on_isolation: option(select(vec![Isolation::Run, Isolation::Freeze, Isolation::Stop])),
        scheduling: scheduling(),
        health: option(guests::health_check()),
        balloon_mib: option(any::<u64>()),
        private_network: any::<bool>(),
    })
}

fn scheduling() -> impl Strategy<Value = Scheduling> {
    fields!(Scheduling { labels: labels(), priority: any::<i64>(), spread: text(), anti_affinity: text() })
}

fn shared_spec() -> impl Strategy<Value = Arc<VmSpec>> {
    spec().prop_map(Arc::new).boxed()
}

fn host() -> impl Strategy<Value = HostSpec> {
    fields!(HostSpec { address: text(), capacity: resources(), labels: labels() })
}

fn run() -> impl Strategy<Value = Run> {
    fields!(Run { vm: vm_id(), epoch: epoch() })
}

fn report() -> impl Strategy<Value = VmReport> {
    fields!(VmReport {
        health: option(guests::health()),
        run: run(),
        generation: generation(),
        phase: phase(),
        reason: text(),
        restarts: any::<u32>(),
        artifact: option(text()),
    })
}

fn level() -> impl Strategy<Value = Level> {
    (1..5u32).prop_map(Level)
}

fn members() -> impl Strategy<Value = Vec<Member>> {
    let incarnation = option((1..u64::MAX).prop_map(Incarnation));
    let key = option(any::<[u8; 32]>().prop_map(Key));
    vec(fields!(Member { node: node(), address: text(), incarnation: incarnation, key: key }), 0..4)
}

/// Hosts with the reason why each rejects a VM.
fn rejections() -> impl Strategy<Value = Vec<(NodeId, String)>> {
    vec((node(), text()), 0..4)
}

fn request_id() -> impl Strategy<Value = RequestId> {
    let client = any::<u64>().prop_map(ClientId);
    fields!(RequestId { client: client, sequence: any::<u64>(), born: revision() })
}

fn write() -> impl Strategy<Value = Write> {
    let expected = || option(generation());
    prop_oneof![
        fields!(Write::CreateVm { name: name(), spec: shared_spec() }),
        fields!(Write::StartVm { name: name(), generation: expected() }),
        fields!(Write::StopVm { name: name(), generation: expected() }),
        fields!(Write::DeleteVm { name: name(), generation: expected(), keep_volumes: any::<bool>() }),
        fields!(Write::CordonHost {
            node: node(),
            cordoned: any::<bool>(),
            reason: prop_oneof![Just(String::new()), text()],
        }),
        fields!(Write::RemoveHost { node: node() }),
        fields!(Write::MarkHostLost { node: node() }),
        fields!(Write::UpdateVm { name: name(), generation: expected(), spec: shared_spec() }),
        fields!(Write::Grant { name: person_name(), role: user_role(), login: option(key()) }),
        fields!(Write::ApplyVm { name: name(), generation: expected(), spec: shared_spec() }),
        fields!(Write::PauseVm { name: name(), generation: expected(), paused: any::<bool>() }),
        fields!(Write::Revoke { name: person_name() }),
        fields!(Write::LogIn { key: key() }),
        fields!(Write::SetRecoveryKey { key: key() }),
        fields!(Write::ChooseVolumes { name: name(), node: node(), generation: expected() }),
        fields!(Write::MoveVm {
            name: name(),
            generation: expected(),
            to: option(node()),
            restart: any::<bool>(),
            live: any::<bool>(),
        }),
    ]
}

pub(crate) fn request() -> impl Strategy<Value = Request> {
    let page = fields!(VmPage {
        after: option(name()),
        bytes_max: option(any::<u64>()),
        without_payloads: any::<bool>(),
    });
    let read = prop_oneof![
        fields!(Read::GetVm { name: name() }),
        fields!(Read::VmEvents { name: name() }),
        page.prop_map(Read::ListVms),
        Just(Read::ClusterStatus),
        Just(Read::People),
        fields!(Read::Changes { max: any::<u32>() }),
        Just(Read::Caller),
        guests::destination().prop_map(Read::Route),
        fields!(Read::ChangedSecrets { name: name(), secrets: secrets() }),
        fields!(Read::Volumes { vm: option(name()) }),
    ];
    let consistency = select(vec![Consistency::Linearizable, Consistency::Stale]);
    prop_oneof![
        4 => fields!(Request::Write { id: request_id(), write: write() }),
        2 => fields!(Request::Read { read: read, consistency: consistency }),
        1 => fields!(Request::TransferLeader { to: option(node()) }),
        1 => fields!(Request::Backup { from: revision() }),
    ]
}

pub(crate) fn action() -> impl Strategy<Value = Action> {
    let vm_placement = || fields!(VmPlacement { name: name(), vm: vm_id(), epoch: epoch(), to: node() });
    let placement = prop_oneof![
        Just(Placement::Unneeded),
        node().prop_map(Placement::On),
        rejections().prop_map(Placement::NoHost),
    ];
    prop_oneof![
        fields!(Action::Client { id: request_id(), write: write(), placement: placement }),
        fields!(Action::AddHost { node: node(), incarnation: incarnation(), host: host() }),
        fields!(Action::DropHost { node: node() }),
        fields!(Action::MarkHostLost { node: node() }),
        fields!(Action::MarkHostAvailable { node: node() }),
        fields!(Action::RaiseLevel { to: level() }),
        keyring_change().prop_map(Action::ChangeKeyring),
        fields!(Action::Assign { placements: vec(vm_placement(), 0..3) }),
        fields!(Action::MakeRoom { name: name(), vms: vec(vm_placement(), 0..3) }),
        fields!(Action::Report { node: node(), reports: vec(report(), 0..3) }),
        fields!(Action::SetLease { ttl: span(), kill_grace: span() }),
        Just(Action::EndEarlierLeases),
        fields!(Action::RecordVolumes { node: node(), volumes: volume_list() }),
    ]
}

pub(crate) fn command() -> impl Strategy<Value = Command> {
    fields!(Command { at: wall(), by: option(caller()), action: action() })
}

fn transition() -> impl Strategy<Value = Transition> {
    fields!(Transition {
        revision: revision(),
        at: wall(),
        phase: phase(),
        reason: text(),
        host: option(node()),
    })
}

fn vm_view() -> impl Strategy<Value = VmView> {
    fields!(VmView {
        id: vm_id(),
        name: name(),
        spec: shared_spec(),
        generation: generation(),
        wanted: wanted(),
        deleting: any::<bool>(),
        assigned: option((node(), epoch())),
        phase: phase(),
        reason: text(),
        since: wall(),
        restarts: any::<u32>(),
        observed_generation: generation(),
        artifact: option(text()),
        last_host: option(node()),
        volumes_on: option(node()),
        lacks: rejections(),
        health: option(guests::health()),
        address: option(guests::address()),
        rollout: option(guests::rollout()),
        paused: any::<bool>(),
    })
}

fn member_view() -> impl Strategy<Value = MemberView> {
    fields!(MemberView {
        node: node(),
        incarnation: incarnation(),
        address: text(),
        role: select(vec![Role::Leader, Role::Voter, Role::Learner, Role::Worker]),
        healthy: any::<bool>(),
        awaited: any::<bool>(),
        cordoned: any::<bool>(),
        leaving: any::<bool>(),
        capacity: resources(),
        used: resources(),
        labels: labels(),
        last_contact: option(span()),
        lost_in: option(span()),
        stranded: vec(name(), 0..3),
        lag: option(any::<u64>()),
        vms: any::<u64>(),
        cordon_reason: text(),
        level: level(),
    })
}

fn cluster_view() -> impl Strategy<Value = ClusterView> {
    fields!(ClusterView {
        cluster: any::<u64>().prop_map(ClusterId),
        answered_by: node(),
        leader: option(node()),
        term: any::<u64>(),
        revision: revision(),
        lost_after: option(span()),
        members: vec(member_view(), 0..3),
        level: level(),
        next_id: option(node()),
    })
}

fn volume_view() -> impl Strategy<Value = VolumeView> {
    use VolumeUsage::{Deleted, Old, Unclear, Used};
    fields!(VolumeView {
        vm: name(),
        node: node(),
        bytes: any::<u64>(),
        written: wall(),
        usage: select(vec![Used, Old, Unclear, Deleted]),
    })
}

fn volume_list() -> impl Strategy<Value = VolumeList> {
    let volumes = prop::collection::btree_map(name(), (any::<u64>(), wall()), 0..3);
    volumes.prop_map(|volumes| {
        let kept = |(vm, (bytes, written))| KeptVolumes { vm, bytes, written };
        VolumeList::new(volumes.into_iter().map(kept).collect()).expect("it is ordered")
    })
}

fn snapshot() -> impl Strategy<Value = Snapshot> {
    let (membership, data) = (Just(Membership::default()), vec(any::<u8>(), 0..9).prop_map(Into::into));
    fields!(Snapshot { index: any::<u64>(), term: any::<u64>(), membership: membership, data: data })
}

pub(crate) fn response() -> impl Strategy<Value = Response> {
    prop_oneof![
        fields!(Response::Written { revision: revision(), generation: generation() }),
        fields!(Response::Vm { revision: revision(), vm: vm_view().prop_map(Box::new) }),
        fields!(Response::Vms { revision: revision(), vms: vec(vm_view(), 0..3), next: option(name()) }),
        cluster_view().prop_map(|view| Response::Cluster(Box::new(view))),
        fields!(Response::Transferring { to: node() }),
        snapshot().prop_map(|snapshot| Response::Backup(Box::new(snapshot))),
        fields!(Response::Events { revision: revision(), events: vec(transition(), 0..3) }),
        fields!(Response::People { revision: revision(), people: vec(person_view(), 0..3) }),
        fields!(Response::Changes { revision: revision(), changes: vec(state::change(), 0..3) }),
        fields!(Response::Route { revision: revision(), route: option(guests::route()) }),
        fields!(Response::ChangedSecrets { revision: revision(), names: vec(text(), 0..3) }),
        fields!(Response::Caller { name: text(), role: user_role() }),
        fields!(Response::Volumes { revision: revision(), volumes: vec(volume_view(), 0..3) }),
    ]
}

pub(crate) fn request_error() -> impl Strategy<Value = RequestError> {
    prop_oneof![
        fields!(RequestError::VmExists { name: name() }),
        fields!(RequestError::VmNotFound { name: name() }),
        fields!(RequestError::GenerationConflict {
            name: name(),
            expected: generation(),
            actual: generation(),
        }),
        fields!(RequestError::VmDeleting { name: name() }),
        fields!(RequestError::VmNotStopped { name: name() }),
        fields!(RequestError::NoHostFits { name: name(), hosts: rejections() }),
        fields!(RequestError::InvalidSpec { reason: text() }),
        fields!(RequestError::TooManyVms { max: any::<u64>() }),
        fields!(RequestError::HostNotFound { node: node() }),
        fields!(RequestError::HostBusy { node: node(), vms: any::<u64>() }),
        fields!(RequestError::LastHost { node: node() }),
        fields!(RequestError::IdTaken { node: node() }),
        fields!(RequestError::NotAVoter { node: node() }),
        fields!(RequestError::HostNotLost { node: node() }),
        fields!(RequestError::SessionExpired { floor: revision() }),
        fields!(RequestError::IdReused { sequence: any::<u64>() }),
        Just(RequestError::NoLeader),
        fields!(RequestError::CannotUpdate { name: name(), reason: text() }),
        fields!(RequestError::Unknown { reason: text() }),
        fields!(RequestError::Overloaded { what: text(), max: any::<u64>() }),
        fields!(RequestError::BelowLevel {
            what: text(),
            needs: level(),
            level: level(),
            held_back_by: vec(node(), 0..3),
        }),
        fields!(RequestError::StateFull { name: name(), max: any::<u64>() }),
        Just(RequestError::UnknownCaller),
        fields!(RequestError::RoleTooLow { name: text(), role: user_role(), needs: user_role() }),
        fields!(RequestError::PersonNotFound { name: person_name() }),
        fields!(RequestError::TooManyPeople { max: any::<u64>() }),
        Just(RequestError::LoginInvalid),
    ]
}

fn reply() -> impl Strategy<Value = Reply> {
    prop_oneof![response().prop_map(Ok), request_error().prop_map(Err)]
}

fn nonce() -> impl Strategy<Value = Nonce> {
    fields!(Nonce { process: any::<u64>(), sequence: any::<u64>() })
}

pub(crate) fn assignment() -> impl Strategy<Value = Assignment> {
    let assignment = fields!(Assignment {
        run: run(),
        name: name(),
        generation: generation(),
        wanted: wanted(),
        spec: option(shared_spec()),
        artifact: option(text()),
        purge: any::<bool>(),
        ended: Just(false),
        has_left: any::<bool>(),
        pinned: any::<bool>(),
        has_volumes: any::<bool>(),
        sends_to: option((node(), epoch())),
        receives: any::<bool>(),
        paused: any::<bool>(),
        address: option(guests::address()),
        continues: option(generation()),
    });
    // Only a stopped VM can be purged, and only a wanted one can have ended.
    assignment.prop_map(|drawn| Assignment {
        purge: drawn.purge && drawn.wanted == Wanted::Stopped,
        ended: !drawn.purge && drawn.wanted == Wanted::Running,
        ..drawn
    })
}

fn heartbeat() -> impl Strategy<Value = Heartbeat> {
    fields!(Heartbeat {
        nonce: nonce(),
        sent: time(),
        assignments_revision: revision(),
        reports: vec(report(), 0..3),
        urgent: any::<bool>(),
        acknowledged: any::<u64>(),
        level: level(),
        is_low_on_space: any::<bool>(),
        volumes: option(volume_list()),
        collected: option(vec((run(), generation()), 0..3)),
    })
}

fn heartbeat_ack() -> impl Strategy<Value = HeartbeatAck> {
    fields!(HeartbeatAck {
        nonce: nonce(),
        sent: time(),
        ttl: span(),
        revision: revision(),
        assignments: option(vec(assignment(), 0..3)),
        members: members(),
        level: option(level()),
        kill_grace: (1..u64::MAX).prop_map(Duration::from_nanos),
        volumes: option(1..=u64::MAX),
        wake: option(node()),
    })
}

fn chunk() -> impl Strategy<Value = SnapshotChunk> {
    fields!(SnapshotChunk {
        message: raft_types::message().prop_map(Box::new),
        offset: any::<u64>(),
        len: any::<u64>(),
        crc: any::<u32>(),
        data: raft_types::small_bytes(),
    })
}

pub(crate) fn body() -> impl Strategy<Value = Body> {
    prop_oneof![
        4 => raft_types::message().prop_map(|message| Body::Raft(Box::new(message))),
        1 => chunk().prop_map(Body::SnapshotChunk),
        1 => fields!(Body::SnapshotAck { index: any::<u64>(), term: any::<u64>(), offset: any::<u64>() }),
        2 => fields!(Body::Forward {
            ticket: any::<u64>(),
            caller: option(caller()),
            request: request().prop_map(Box::new),
        }),
        2 => fields!(Body::Forwarded { ticket: any::<u64>(), reply: reply().prop_map(Box::new) }),
        1 => heartbeat().prop_map(Body::Heartbeat),
        1 => heartbeat_ack().prop_map(|ack| Body::HeartbeatAck(Box::new(ack))),
        1 => fields!(Body::NotLeader { leader: option(node()), members: members() }),
        1 => Just(Body::WakeUp),
        1 => host().prop_map(|host| Body::Join(Box::new(host))),
        1 => fields!(Body::Joined { members: members() }),
        1 => fields!(Body::Refused { reason: text(), below: option(level()) }),
    ]
}

pub(crate) fn message() -> impl Strategy<Value = Message> {
    (any::<[u64; 3]>(), body()).prop_map(|([cluster, from, incarnation], body)| Message {
        cluster: ClusterId(cluster),
        from: NodeId(from),
        incarnation: Incarnation(incarnation),
        body,
    })
}

fn key() -> impl Strategy<Value = Key> {
    any::<[u8; 32]>().prop_map(Key)
}

fn person_name() -> impl Strategy<Value = PersonName> {
    "[a-z0-9][a-z0-9.@_-]{0,9}".prop_map(|name| PersonName::new(name).expect("a name"))
}

fn user_role() -> impl Strategy<Value = UserRole> {
    select(UserRole::ALL.to_vec())
}

fn caller() -> impl Strategy<Value = Caller> {
    prop_oneof![
        fields!(Caller::User { node: node(), uid: any::<u32>(), role: user_role() }),
        key().prop_map(Caller::Key),
    ]
}

fn person() -> impl Strategy<Value = (PersonName, Person)> {
    (person_name(), fields!(Person { role: user_role(), key: key(), login_until: option(wall()) }))
}

fn person_view() -> impl Strategy<Value = PersonView> {
    fields!(PersonView { name: person_name(), role: user_role(), login_until: option(wall()) })
}
