//! The answers of a scripted leader, for a host with a single VM.

use std::sync::Arc;

use blixard_node::hypervisor::Run;
use blixard_node::ids::{Epoch, Generation, NodeId, Revision, VmId};
use blixard_node::input::Input;
use blixard_node::level::Level;
use blixard_node::message::{Assignment, Body, Heartbeat, HeartbeatAck};
use blixard_node::spec::{VmName, VmSpec, Wanted};
use blixard_node::time::Duration;

pub(super) const RUN: Run = Run { vm: VmId(1), epoch: Epoch(1) };

/// The assignment of a VM that only has to run.
pub(super) fn assignment(spec: &Arc<VmSpec>, generation: u64) -> Assignment {
    Assignment {
        run: RUN,
        name: VmName::new("rehearsal").expect("a name"),
        generation: Generation(generation),
        wanted: Wanted::Running,
        spec: Some(spec.clone()),
        artifact: None,
        ended: false,
        purge: false,
        has_left: false,
        pinned: false,
        has_volumes: false,
        sends_to: None,
        receives: false,
        paused: false,
        address: None,
        continues: None,
    }
}

/// A lease of three seconds.
pub(super) fn answer(from: NodeId, heartbeat: &Heartbeat, assignment: Assignment) -> Input {
    let ack = HeartbeatAck {
        nonce: heartbeat.nonce,
        sent: heartbeat.sent,
        ttl: Duration::from_secs(3),
        revision: Revision(assignment.generation.0),
        assignments: Some(vec![assignment]),
        members: Vec::new(),
        kill_grace: Duration::from_secs(1),
        level: Some(Level::NEWEST),
        volumes: None,
    };
    super::message(from, Body::HeartbeatAck(Box::new(ack)))
}
