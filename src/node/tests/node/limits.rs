//! Limits in bytes. Whatever the cluster accepts must fit into a snapshot, and into the messages to
//! the hosts.

use blixard_node::codec::{MESSAGE_LEN_MAX, STATE_LEN_MAX, encode_message, encode_state};
use blixard_node::hypervisor::{ARTIFACT_LEN_MAX, REASON_LEN_MAX};
use blixard_node::state::scheduler::Reservations;
use blixard_node::state::sessions::Sessions;

use crate::prelude::*;
use crate::state_fixture::{TestState, generation_of, host};

/// Without a limit, the state grew until no member could read its snapshot.
#[test]
fn specs_of_all_vms_have_a_limit_and_a_full_state_still_shrinks() {
    let payload = |len: usize| VmSpec { payload: "x".repeat(len), ..spec() };
    let each = Vm::BYTES_MIN + payload(1_000).size();
    let settings = Settings { specs_bytes_max: 3 * each, ..Settings::default() };
    let mut state = TestState::with_settings(0, settings);
    state.raise_level();
    let full = |vm: &str| Err(RequestError::StateFull { name: name(vm), max: 3 * each });
    for vm in ["a", "b"] {
        state.create(vm, payload(1_000));
    }
    assert_eq!(state.write(create("c", payload(1_001))), full("c"));
    state.create("c", payload(1_000));
    assert_eq!(state.specs_bytes(), 3 * each);
    assert_eq!(state.write(create("d", payload(0))), full("d"));
    assert_eq!(state.write(update("a", payload(1_001))), full("a"));
    // Everything else works.
    state.start("a", 1);
    state.report_phase(1, "a", Phase::Running);
    state.stop_and_confirm("a");
    assert_eq!(state.write(update("a", payload(999))), Ok(Generation(4)));
    assert_eq!(state.write(update("b", payload(1_001))), Ok(Generation(2)), "the byte that a has freed");
    state.delete("c", false);
    state.create("d", payload(1_000));
}

/// Members below the level accept the same commands, so the limit must not apply yet. A state that
/// has grown above it is kept.
#[test]
fn limit_of_the_specs_applies_from_its_level_on() {
    let settings = Settings { specs_bytes_max: 1, ..Settings::default() };
    let mut state = TestState::with_settings(0, settings);
    state.create("a", VmSpec { payload: "x".into(), ..spec() });
    state.raise_level();
    let full = |vm: &str| Err(RequestError::StateFull { name: name(vm), max: 1 });
    assert_eq!(state.write(create("b", spec())), full("b"));
    assert_eq!(state.write(update("a", spec())), Ok(Generation(2)), "it became smaller");
    state.delete("a", false);
    assert_eq!(state.specs_bytes(), 0);
}

#[test]
fn history_of_a_vm_has_a_limit_in_bytes() {
    let mut state = TestState::new(0);
    state.raise_level();
    state.run("web", spec(), 1);
    for number in 0..10 {
        let reason = format!("{number}").repeat(1_000);
        state.report(1, VmReport { reason, ..state.report_of("web", Phase::Failed) });
    }
    let reasons: Vec<_> = state.vm("web").transitions.iter().map(|change| &change.reason[..1]).collect();
    assert_eq!(reasons, ["a", "8", "9"], "the assignment is short, and stays");
}

/// A single message has to contain all specs of a host.
#[test]
fn specs_on_a_host_have_a_limit() {
    let large = |len: usize| VmSpec { payload: "x".repeat(len), ..spec() };
    let each = Vm::HOST_BYTES_MIN + large(1_000).size();
    let settings = Settings { host_bytes_max: 2 * each, ..Settings::default() };
    let mut state = TestState::with_settings(0, settings);
    state.add_host(1, host());
    let place = |state: &TestState, len: usize| {
        let vm = Vm::new(VmId(0), name("new"), large(len).into(), WallMs(0));
        state.place(&vm, &Reservations::new())
    };
    assert_eq!(place(&state, 9_999), Ok(NodeId(1)), "members below the level have no limit");
    state.raise_level();
    state.run("a", large(1_000), 1);
    assert_eq!(place(&state, 1_000), Ok(NodeId(1)));
    let reason = format!("has {each} of {} bytes of specs, and this VM needs {}", 2 * each, each + 1);
    assert_eq!(place(&state, 1_001), Err(vec![(NodeId(1), reason)]));
    for vm in ["b", "c"] {
        state.create(vm, large(1_000));
    }
    assert_eq!(generation_of(state.start("b", 1)), Ok(Generation(2)));
    assert_eq!(state.start("c", 1).answer, None, "its placement no longer fits");
}

/// Deleted VMs may have been on the host one after the other.
#[test]
fn host_removes_the_data_of_deleted_vms_in_parts() {
    let each = Vm::HOST_BYTES_MIN + spec().size();
    let settings = Settings { host_bytes_max: 2 * each, ..Settings::default() };
    let mut state = TestState::with_settings(1, settings);
    for vm in ["a", "b", "c", "d"] {
        state.run(vm, spec(), 1);
        state.stop_and_confirm(vm);
    }
    state.run("running", spec(), 1);
    for vm in ["a", "b", "c", "d"] {
        state.delete(vm, false);
    }
    let assigned = |state: &TestState| -> Vec<String> {
        state.assignments(NodeId(1)).iter().map(|one| one.name.to_string()).collect()
    };
    assert_eq!(assigned(&state), ["running", "a"]);
    let before = state.hosts[&NodeId(1)].assignments_revision;
    state.report_phase(1, "a", Phase::Stopped);
    assert_eq!(assigned(&state), ["running", "b"]);
    assert!(state.hosts[&NodeId(1)].assignments_revision > before, "the host gets them");
}

/// A state in which the VM `web` has the longest possible status.
fn with_longest_status() -> TestState {
    let mut state = TestState::new(0);
    state.raise_level();
    let longest = "w".repeat(63);
    state.run(&longest, spec(), 1);
    for number in 0..Vm::TRANSITIONS_MAX as u32 {
        let reason = format!("{number:0width$}", width = REASON_LEN_MAX / if number < 14 { 8 } else { 1 });
        let artifact = Some("a".repeat(ARTIFACT_LEN_MAX));
        let report = state.report_of(&longest, Phase::Failed);
        state.report(1, VmReport { reason, artifact, restarts: u32::MAX, ..report });
    }
    state
}

#[test]
fn largest_state_can_be_sent() {
    let status = encode_state(&with_longest_status()).len() as u64;
    let settings = Settings::default();
    let largest = settings.vms_max * status + settings.specs_bytes_max + 2 * Sessions::BYTES_MAX;
    assert!(largest < STATE_LEN_MAX as u64, "{} MiB", largest >> 20);
}

#[test]
fn assignments_and_reports_of_a_full_host_can_be_sent() {
    let state = with_longest_status();
    let len = |body| {
        let message = Message { cluster: ClusterId(1), from: NodeId(1), incarnation: Incarnation(1), body };
        encode_message(&message).len() as u64
    };
    let ack = HeartbeatAck {
        nonce: Nonce::default(),
        sent: Time(0),
        ttl: secs(8),
        revision: Revision(1),
        assignments: Some(state.assignments(NodeId(1))),
        members: Vec::new(),
        level: None,
        kill_grace: secs(2),
        volumes: Some(1),
        wake: None,
    };
    let report = state.report_of(&"w".repeat(63), Phase::Failed);
    let longest = VmReport {
        reason: "r".repeat(REASON_LEN_MAX),
        artifact: Some("a".repeat(ARTIFACT_LEN_MAX)),
        ..report
    };
    let beat = Heartbeat {
        nonce: Nonce::default(),
        sent: Time(0),
        assignments_revision: Revision(1),
        acknowledged: 0,
        reports: vec![longest],
        urgent: true,
        level: Level::NEWEST,
        is_low_on_space: true,
        volumes: None,
        collected: Some(Vec::new()),
    };
    let each = len(Body::HeartbeatAck(Box::new(ack))).max(len(Body::Heartbeat(beat)));
    assert!(each < Vm::HOST_BYTES_MIN, "{each} bytes for one VM");
    assert!(2 * Settings::default().host_bytes_max <= MESSAGE_LEN_MAX as u64);
}
