//! Compatibility with the first version, which knows no feature levels.
//!
//! The `Old…` types are the protobuf messages of that version.

use std::collections::BTreeMap;

use blixard_node::access::Caller;
use blixard_node::codec::{
    decode_command, decode_message, decode_snapshot, decode_state, encode_command, encode_message,
    encode_snapshot, encode_state,
};
use blixard_node::command::{Action, Command, HostSpec, Placement};
use blixard_node::config::Settings;
use blixard_node::ids::{ClientId, ClusterId, Incarnation, NodeId, RequestId, Revision};
use blixard_node::level::Level;
use blixard_node::message::{Body, Heartbeat, HeartbeatAck, Message, Nonce};
use blixard_node::request::{Consistency, Read, Request, VmPage, Write};
use blixard_node::spec::{Resources, VmName};
use blixard_node::state::{Host, State};
use blixard_node::stored::{Membership, Snapshot};
use blixard_node::time::{Duration, Time, WallMs};
use prost::Message as _;

const NEW: Level = Level(2);

#[derive(Clone, PartialEq, prost::Message)]
struct OldHostSpec {
    #[prost(string, tag = "1")]
    address: String,
    #[prost(message, optional, tag = "2")]
    capacity: Option<OldResources>,
    #[prost(btree_map = "string, string", tag = "3")]
    labels: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OldResources {
    #[prost(uint32, tag = "1")]
    vcpus: u32,
    #[prost(uint64, tag = "2")]
    memory_mib: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OldHeartbeat {
    #[prost(message, optional, tag = "1")]
    nonce: Option<OldNonce>,
    #[prost(uint64, tag = "2")]
    sent: u64,
    #[prost(uint64, tag = "3")]
    assignments_revision: u64,
    #[prost(bool, tag = "5")]
    urgent: bool,
    #[prost(uint64, tag = "6")]
    acknowledged: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OldNonce {
    #[prost(uint64, tag = "1")]
    process: u64,
    #[prost(uint64, tag = "2")]
    sequence: u64,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum OldBody {
    #[prost(message, tag = "7")]
    Forward(OldForward),
    #[prost(message, tag = "9")]
    Heartbeat(OldHeartbeat),
    #[prost(message, tag = "13")]
    Join(OldHostSpec),
    #[prost(string, tag = "15")]
    Refused(String),
}

#[derive(Clone, PartialEq, prost::Message)]
struct OldMessage {
    #[prost(fixed64, tag = "1")]
    cluster: u64,
    #[prost(uint64, tag = "2")]
    from: u64,
    #[prost(fixed64, tag = "3")]
    incarnation: u64,
    #[prost(oneof = "OldBody", tags = "7, 9, 13, 15")]
    body: Option<OldBody>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OldHost {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(message, optional, tag = "2")]
    spec: Option<OldHostSpec>,
    #[prost(uint64, tag = "3")]
    incarnation: u64,
    #[prost(bool, tag = "4")]
    cordoned: bool,
}

/// A state without VMs and sessions.
#[derive(Clone, PartialEq, prost::Message)]
struct OldState {
    #[prost(fixed64, tag = "1")]
    cluster: u64,
    #[prost(message, optional, tag = "2")]
    settings: Option<OldSettings>,
    #[prost(uint64, tag = "3")]
    revision: u64,
    #[prost(message, repeated, tag = "4")]
    hosts: Vec<OldHost>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OldSettings {
    #[prost(uint64, tag = "1")]
    lease_ttl_ns: u64,
    #[prost(uint32, tag = "3")]
    clock_drift_ppm: u32,
    #[prost(uint64, tag = "4")]
    kill_grace_ns: u64,
    #[prost(uint64, tag = "6")]
    voters_max: u64,
    #[prost(uint64, tag = "7")]
    sessions_max: u64,
    #[prost(uint64, tag = "8")]
    answers_max: u64,
    #[prost(uint64, tag = "9")]
    vms_max: u64,
}

/// A command, of which the tests need only a cordon.
#[derive(Clone, PartialEq, prost::Message)]
struct OldCommand {
    #[prost(message, optional, tag = "2")]
    client: Option<OldClient>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OldClient {
    #[prost(message, optional, tag = "2")]
    write: Option<OldWrite>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OldWrite {
    #[prost(message, optional, tag = "5")]
    cordon: Option<OldCordon>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OldCordon {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(bool, tag = "2")]
    cordoned: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OldForward {
    #[prost(message, optional, tag = "2")]
    request: Option<OldRequest>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OldRequest {
    #[prost(message, optional, tag = "2")]
    read: Option<OldRead>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OldRead {
    #[prost(uint32, tag = "1")]
    consistency: u32,
    /// A message without fields.
    #[prost(message, optional, tag = "3")]
    list_vms: Option<()>,
}

fn old_spec() -> OldHostSpec {
    let capacity = Some(OldResources { vcpus: 4, memory_mib: 512 });
    OldHostSpec { address: "h:1".into(), capacity, labels: [("disk".into(), "fast".into())].into() }
}

fn spec() -> HostSpec {
    let capacity = Resources { vcpus: 4, memory_mib: 512 };
    HostSpec { address: "h:1".into(), capacity, labels: [("disk".into(), "fast".into())].into() }
}

fn old(body: OldBody) -> OldMessage {
    OldMessage { cluster: 7, from: 2, incarnation: 9, body: Some(body) }
}

fn new(body: Body) -> Message {
    Message { cluster: ClusterId(7), from: NodeId(2), incarnation: Incarnation(9), body }
}

fn heartbeat(level: Level) -> Heartbeat {
    Heartbeat {
        nonce: Nonce { process: 3, sequence: 4 },
        sent: Time(5),
        assignments_revision: Revision(6),
        acknowledged: 2,
        reports: Vec::new(),
        urgent: true,
        level,
        is_low_on_space: false,
        volumes: None,
        collected: (level > Level::FIRST).then(Vec::new),
    }
}

fn old_heartbeat() -> OldHeartbeat {
    let nonce = Some(OldNonce { process: 3, sequence: 4 });
    OldHeartbeat { nonce, sent: 5, assignments_revision: 6, urgent: true, acknowledged: 2 }
}

#[test]
fn messages_at_the_first_level_have_the_old_encoding() {
    for (old_body, body) in [
        (OldBody::Join(old_spec()), Body::Join(Box::new(spec()))),
        (OldBody::Heartbeat(old_heartbeat()), Body::Heartbeat(heartbeat(Level::FIRST))),
        (OldBody::Refused("no".into()), Body::Refused { reason: "no".into(), below: None }),
    ] {
        let (bytes, message) = (old(old_body).encode_to_vec(), new(body));
        assert_eq!(bytes, encode_message(&message), "{message:?}");
        assert_eq!(decode_message(&bytes), Ok(message));
    }
}

#[test]
fn old_version_ignores_new_fields() {
    let mut labelled = old_spec();
    labelled.labels.insert(Level::LABEL.into(), "2".into());
    for (body, old_body) in [
        (Body::Join(Box::new(spec().announcing(NEW))), OldBody::Join(labelled)),
        (Body::Heartbeat(heartbeat(NEW)), OldBody::Heartbeat(old_heartbeat())),
        (Body::Refused { reason: "no".into(), below: Some(NEW) }, OldBody::Refused("no".into())),
    ] {
        assert_eq!(OldMessage::decode(&encode_message(&new(body))[..]), Ok(old(old_body)));
    }
}

#[test]
fn acknowledgement_has_the_level_of_its_leader() {
    let ack = |level| HeartbeatAck {
        nonce: Nonce { process: 3, sequence: 4 },
        sent: Time(5),
        ttl: Duration::from_secs(8),
        revision: Revision(6),
        assignments: None,
        members: Vec::new(),
        level,
        kill_grace: Settings::KILL_GRACE,
        volumes: None,
        wake: None,
    };
    let bytes = |level| encode_message(&new(Body::HeartbeatAck(Box::new(ack(level)))));
    assert_eq!(bytes(Some(NEW)).len(), bytes(None).len() + 2, "the field takes two bytes");
    for level in [None, Some(Level::FIRST), Some(NEW)] {
        assert_eq!(decode_message(&bytes(level)), Ok(new(Body::HeartbeatAck(Box::new(ack(level))))));
    }
}

#[test]
fn state_at_the_first_level_has_the_old_encoding() {
    let settings = OldSettings {
        lease_ttl_ns: 8_000_000_000,
        clock_drift_ppm: 1_000,
        kill_grace_ns: 2_000_000_000,
        voters_max: 5,
        sessions_max: 4_096,
        answers_max: 16,
        vms_max: 100_000,
    };
    let host = OldHost { node: 1, spec: Some(old_spec()), incarnation: 9, cordoned: true };
    let old = OldState { cluster: 7, settings: Some(settings), revision: 12, hosts: vec![host] };
    let state = decode_state(&old.encode_to_vec()).unwrap();
    assert_eq!((state.level, state.hosts[&NodeId(1)].spec.level()), (Level::FIRST, Level::FIRST));
    assert_eq!(encode_state(&state), old.encode_to_vec());
}

#[test]
fn encoded_state_has_the_level_and_the_reason_of_a_cordon() {
    let mut state = State::new(ClusterId(7), Settings::default(), Revision(3));
    state.level = NEW;
    let mut host = Host::new(spec().announcing(NEW), Incarnation(9), Revision(1));
    (host.cordoned, host.cordon_reason) = (true, "new disks".into());
    let state = State::restore(state, [(NodeId(1), host)], [], []);
    let back = decode_state(&encode_state(&state)).unwrap();
    assert_eq!((back.level, back.hash()), (NEW, state.hash()));
    assert_eq!(back.hosts[&NodeId(1)].cordon_reason, "new disks");
}

/// The old version refuses a snapshot with a format version above 1.
#[test]
fn format_version_of_a_snapshot_on_disk_is_its_feature_level() {
    let snapshot = |level| {
        let mut state = State::new(ClusterId(7), Settings::default(), Revision(3));
        state.level = level;
        Snapshot { index: 3, term: 1, membership: Membership::default(), data: encode_state(&state) }
    };
    for (level, version) in [(Level::FIRST, 1), (NEW, 2), (Level(3), 3)] {
        let record = encode_snapshot(&snapshot(level));
        assert_eq!(record[4], version, "the byte after the checksum");
        assert_eq!(decode_snapshot(record), Ok(snapshot(level)));
    }
}

#[test]
fn old_version_does_not_apply_a_part_of_a_new_command() {
    let cordon = |reason: &str| Command {
        at: WallMs(1),
        by: Some(Caller::root(NodeId(3))),
        action: Action::Client {
            id: RequestId { client: ClientId(1), sequence: 1, born: Revision(0) },
            write: Write::CordonHost { node: NodeId(3), cordoned: true, reason: reason.into() },
            placement: Placement::Unneeded,
        },
    };
    let read = |command: &Command| {
        assert_eq!(decode_command(&encode_command(command)).as_ref(), Ok(command));
        OldCommand::decode(&encode_command(command)[..]).unwrap().client?.write?.cordon
    };
    let known = Some(OldCordon { node: 3, cordoned: true });
    assert_eq!(read(&cordon("")), known);
    assert_eq!(
        read(&cordon("new disks")),
        None,
        "an unknown write is an error, and not a cordon without a reason"
    );
    assert_eq!(read(&Command { at: WallMs(1), by: None, action: Action::RaiseLevel { to: NEW } }), None);
}

#[test]
fn old_version_answers_a_request_for_a_page_with_the_whole_list() {
    let whole = OldRead { consistency: 2, list_vms: Some(()) };
    let forward = OldForward { request: Some(OldRequest { read: Some(whole) }) };
    let page = VmPage { after: VmName::new("web").ok(), bytes_max: Some(1), without_payloads: true };
    for page in [VmPage::default(), page] {
        let read = Request::Read { read: Read::ListVms(page), consistency: Consistency::Stale };
        let body =
            Body::Forward { ticket: 0, caller: Some(Caller::root(NodeId(3))), request: Box::new(read) };
        let decoded = OldMessage::decode(&encode_message(&new(body))[..]).unwrap();
        assert_eq!(decoded.body, Some(OldBody::Forward(forward.clone())));
    }
}
