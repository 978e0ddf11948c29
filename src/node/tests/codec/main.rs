//! Encoded values decode to the same values, and invalid bytes to an error.

mod drawn;
mod drawn_secrets;
mod levels;
mod raft_types;
mod samples;

use std::collections::BTreeSet;
use std::fmt::Debug;

use blixard_node::codec::{
    CONF_CHANGE_LEN_MAX, CodecError, MESSAGE_LEN_MAX, decode_command, decode_conf_change, decode_message,
    decode_state, encode_command, encode_conf_change, encode_message, encode_state,
};
use blixard_node::command::Action;
use blixard_node::config::Settings;
use blixard_node::error::RequestError;
use blixard_node::ids::{ClusterId, Incarnation, NodeId, Revision};
use blixard_node::message::{Assignment, Body, HeartbeatAck, Message, Nonce};
use blixard_node::request::{Read, Request, Response, Write};
use blixard_node::spec::Wanted;
use blixard_node::time::{Duration, Time};
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use raft::eraftpb;

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, ..ProptestConfig::default() })]

    #[test]
    fn command_survives_its_encoding(command in drawn::command()) {
        prop_assert_eq!(decode_command(&encode_command(&command)), Ok(command));
    }

    #[test]
    fn message_survives_its_encoding(message in drawn::message()) {
        prop_assert_eq!(decode_message(&encode_message(&message)), Ok(message));
    }

    #[test]
    fn state_survives_its_encoding(state in drawn::state()) {
        let back = decode_state(&encode_state(&state)).expect("a state");
        prop_assert_eq!(format!("{back:?}"), format!("{state:?}"));
    }

    #[test]
    fn membership_change_survives_its_encoding(change in raft_types::conf_change()) {
        prop_assert_eq!(decode_conf_change(&encode_conf_change(&change)), Ok(change));
    }

    #[test]
    fn random_bytes_cause_no_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = decode_message(&bytes);
        let _ = decode_command(&bytes);
        let _ = decode_conf_change(&bytes);
    }

    #[test]
    fn damaged_message_causes_no_panic(
        message in drawn::message(),
        at in any::<prop::sample::Index>(),
        bit in 0..8,
        end in any::<prop::sample::Index>(),
    ) {
        let mut bytes = encode_message(&message);
        let at = at.index(bytes.len());
        bytes[at] ^= 1_u8 << bit;
        let _ = decode_message(&bytes);
        bytes.truncate(end.index(bytes.len() + 1));
        let _ = decode_message(&bytes);
    }
}

fn draws<T: Debug>(strategy: impl Strategy<Value = T>, count: usize) -> Vec<T> {
    let mut runner = TestRunner::deterministic();
    (0..count).map(|_| strategy.new_tree(&mut runner).expect("a value").current()).collect()
}

/// Checks that a strategy draws all variants of an enum.
///
/// The list must be complete, because the macro makes an exhaustive `match` of it.
macro_rules! assert_draws_all {
    ($strategy:expr, $($variant:pat),+ $(,)?) => {{
        let mut missing: BTreeSet<&str> = [$(stringify!($variant)),+].into();
        for value in draws($strategy, 400) {
            missing.remove(match value { $($variant => stringify!($variant)),+ });
        }
        assert!(missing.is_empty(), "never drawn: {missing:?}");
    }};
}

#[test]
fn strategies_draw_all_variants() {
    assert_draws_all!(
        drawn::body(),
        Body::Raft(_),
        Body::SnapshotChunk(_),
        Body::SnapshotAck { .. },
        Body::Forward { .. },
        Body::Forwarded { .. },
        Body::Heartbeat(_),
        Body::HeartbeatAck(_),
        Body::NotLeader { .. },
        Body::WakeUp,
        Body::Join(_),
        Body::Joined { .. },
        Body::Refused { .. },
    );
    assert_draws_all!(
        drawn::action(),
        Action::Client { .. },
        Action::AddHost { .. },
        Action::MarkHostLost { .. },
        Action::MarkHostAvailable { .. },
        Action::Assign { .. },
        Action::Report { .. },
        Action::DropHost { .. },
        Action::RaiseLevel { .. },
        Action::ChangeKeyring { .. },
        Action::SetLease { .. },
        Action::MakeRoom { .. },
        Action::EndEarlierLeases,
        Action::RecordVolumes { .. },
    );
    assert_draws_all!(
        drawn::request(),
        Request::Write { write: Write::CreateVm { .. }, .. },
        Request::Write { write: Write::StartVm { .. }, .. },
        Request::Write { write: Write::StopVm { .. }, .. },
        Request::Write { write: Write::DeleteVm { .. }, .. },
        Request::Write { write: Write::CordonHost { .. }, .. },
        Request::Write { write: Write::RemoveHost { .. }, .. },
        Request::Write { write: Write::MarkHostLost { .. }, .. },
        Request::Write { write: Write::UpdateVm { .. }, .. },
        Request::Write { write: Write::Grant { .. }, .. },
        Request::Write { write: Write::Revoke { .. }, .. },
        Request::Write { write: Write::LogIn { .. }, .. },
        Request::Write { write: Write::SetRecoveryKey { .. }, .. },
        Request::Write { write: Write::ChooseVolumes { .. }, .. },
        Request::Write { write: Write::MoveVm { .. }, .. },
        Request::Read { read: Read::GetVm { .. }, .. },
        Request::Read { read: Read::ListVms(_), .. },
        Request::Read { read: Read::VmEvents { .. }, .. },
        Request::Read { read: Read::ClusterStatus, .. },
        Request::Read { read: Read::People, .. },
        Request::Read { read: Read::Changes { .. }, .. },
        Request::Read { read: Read::Caller, .. },
        Request::Read { read: Read::Volumes { .. }, .. },
        Request::TransferLeader { .. },
        Request::Backup { .. },
        Request::Write { write: Write::ApplyVm { .. }, .. },
        Request::Write { write: Write::PauseVm { .. }, .. },
        Request::Read { read: Read::Route(_), .. },
        Request::Read { read: Read::ChangedSecrets { .. }, .. },
    );
    assert_draws_all!(
        drawn::response(),
        Response::Written { .. },
        Response::Vm { .. },
        Response::Vms { .. },
        Response::Cluster(_),
        Response::Transferring { .. },
        Response::Events { .. },
        Response::People { .. },
        Response::Changes { .. },
        Response::Caller { .. },
        Response::Volumes { .. },
        Response::Backup(_),
        Response::Route { .. },
        Response::ChangedSecrets { .. },
    );
    assert_draws_all!(
        drawn::request_error(),
        RequestError::VmExists { .. },
        RequestError::VmNotFound { .. },
        RequestError::GenerationConflict { .. },
        RequestError::VmDeleting { .. },
        RequestError::VmNotStopped { .. },
        RequestError::NoHostFits { .. },
        RequestError::InvalidSpec { .. },
        RequestError::TooManyVms { .. },
        RequestError::HostNotFound { .. },
        RequestError::HostBusy { .. },
        RequestError::LastHost { .. },
        RequestError::HostNotLost { .. },
        RequestError::IdTaken { .. },
        RequestError::NotAVoter { .. },
        RequestError::SessionExpired { .. },
        RequestError::IdReused { .. },
        RequestError::NoLeader,
        RequestError::CannotUpdate { .. },
        RequestError::Unknown { .. },
        RequestError::Overloaded { .. },
        RequestError::BelowLevel { .. },
        RequestError::StateFull { .. },
        RequestError::UnknownCaller,
        RequestError::RoleTooLow { .. },
        RequestError::PersonNotFound { .. },
        RequestError::TooManyPeople { .. },
        RequestError::LoginInvalid,
    );
}

/// raft-rs proposes some changes itself, and encodes them as protobuf.
#[test]
fn membership_change_has_the_encoding_of_raft_rs() {
    let add = eraftpb::ConfChangeSingle { node_id: 7, ..eraftpb::ConfChangeSingle::default() };
    let learner = eraftpb::ConfChangeSingle {
        change_type: eraftpb::ConfChangeType::AddLearnerNode,
        node_id: 300,
        ..eraftpb::ConfChangeSingle::default()
    };
    let change = eraftpb::ConfChangeV2 {
        transition: eraftpb::ConfChangeTransition::Explicit,
        changes: vec![add, learner].into(),
        context: bytes::Bytes::from_static(b"x"),
        ..eraftpb::ConfChangeV2::default()
    };
    let expected: &[u8] = &[
        0x08, 2, // transition
        0x12, 2, 0x10, 7, // add voter 7 (type 0 is not written)
        0x12, 5, 0x08, 2, 0x10, 0xac, 0x02, // add learner 300
        0x1a, 1, b'x',
    ];
    assert_eq!(&encode_conf_change(&change)[..], expected);
    assert_eq!(decode_conf_change(expected), Ok(change));
    // An empty change, which ends a joint configuration, has no bytes.
    assert_eq!(decode_conf_change(&[]), Ok(eraftpb::ConfChangeV2::default()));
}

#[test]
fn decoding_error_names_what_is_missing_or_invalid() {
    // Field 3 is `AddHost`, here without its host. Field 15 is unknown. A replica must not skip it,
    // because it is a command of a newer leader.
    for (bytes, what) in
        [(&[][..], "Action"), (&[0x1a, 2, 0x08, 1], "AddHost.host"), (&[0x08, 5, 0x7a, 0], "Action")]
    {
        let error = decode_command(bytes).unwrap_err();
        assert_eq!(error, CodecError::Missing { what });
        assert_eq!(error.to_string(), format!("{what} is missing"));
    }
    let unknown_type = CodecError::UnknownKind { what: "Message.msg_type", number: 99 };
    assert_eq!(decode_message(&[0x22, 2, 0x08, 99]), Err(unknown_type));
    let long = vec![0; MESSAGE_LEN_MAX + 1];
    assert!(matches!(decode_message(&long), Err(CodecError::TooLong { what: "a message", .. })));
    assert!(matches!(decode_message(&[0xff]), Err(CodecError::Malformed { .. })));
}

/// Each empty entry has two bytes in the message, and more than a hundred in memory.
#[test]
fn message_that_needs_much_more_memory_than_bytes_is_refused() {
    let message = |entries: usize| {
        let entries = [7 << 3 | 2, 0].repeat(entries);
        // Field 4 is the Raft message.
        let mut bytes = vec![4 << 3 | 2];
        let mut len = entries.len();
        while len >= 0x80 {
            bytes.push(len as u8 | 0x80);
            len >>= 7;
        }
        bytes.push(len as u8);
        decode_message(&[bytes, entries].concat()).map(drop)
    };
    assert_eq!(message(100_000), Ok(()));
    let refused = message(10_000_000).unwrap_err().to_string();
    assert_eq!(refused, "Message.entries: there are too many small items");
}

#[test]
fn longest_membership_change_is_accepted_and_a_longer_one_refused() {
    let encoded = |len: usize| {
        let context = vec![7; len].into();
        let change = eraftpb::ConfChangeV2 { context, ..eraftpb::ConfChangeV2::default() };
        (encode_conf_change(&change), change)
    };
    let overhead = encoded(CONF_CHANGE_LEN_MAX).0.len() - CONF_CHANGE_LEN_MAX;
    let (bytes, change) = encoded(CONF_CHANGE_LEN_MAX - overhead);
    assert_eq!((bytes.len(), decode_conf_change(&bytes)), (65_536, Ok(change)));
    for more in [1, 100] {
        let (bytes, _) = encoded(CONF_CHANGE_LEN_MAX - overhead + more);
        let (what, len, max) = ("a membership change", 65_536 + more, 65_536);
        assert_eq!(decode_conf_change(&bytes), Err(CodecError::TooLong { what, len, max }));
    }
}

/// Encodes and decodes an acknowledgement with these assignments.
fn reencode(assignments: Option<Vec<Assignment>>) -> Result<(), String> {
    let ack = HeartbeatAck {
        nonce: Nonce { process: 1, sequence: 2 },
        sent: Time(3),
        ttl: Duration::from_secs(8),
        revision: Revision(9),
        assignments,
        members: Vec::new(),
        level: None,
        kill_grace: Settings::KILL_GRACE,
        volumes: None,
        wake: None,
    };
    let body = Body::HeartbeatAck(Box::new(ack));
    let message = Message { cluster: ClusterId(1), from: NodeId(2), incarnation: Incarnation(3), body };
    let decoded = decode_message(&encode_message(&message));
    decoded.map(|decoded| assert_eq!(decoded, message)).map_err(|error| error.to_string())
}

#[test]
fn empty_assignments_differ_from_absent_ones() {
    assert_eq!(reencode(None), Ok(()));
    assert_eq!(reencode(Some(Vec::new())), Ok(()));
}

#[test]
fn assignment_that_is_to_run_and_to_be_purged_is_refused() {
    let assignment = |wanted, purge| Assignment { wanted, purge, ..draws(drawn::assignment(), 1).remove(0) };
    for (wanted, purge) in [(Wanted::Running, false), (Wanted::Stopped, false), (Wanted::Stopped, true)] {
        assert_eq!(reencode(Some(vec![assignment(wanted, purge)])), Ok(()));
    }
    let refused = "an assignment: it is to run and to be removed";
    assert_eq!(reencode(Some(vec![assignment(Wanted::Running, true)])), Err(refused.into()));
}
