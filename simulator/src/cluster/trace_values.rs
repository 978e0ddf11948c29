//! Blixard's messages, entries, requests and answers as numbers for the trace.

use blixard_node::codec::decode_command;
use blixard_node::command::{Action, Command, Placement};
use blixard_node::error::RequestError;
use blixard_node::ids::RequestId;
use blixard_node::message::{Body, Message};
use blixard_node::request::{Read, Reply, Request, Response, VmView, Write};
use blixard_node::spec::{VmName, Wanted};
use blixard_node::state::State;

use crate::trace::text;
use crate::trace::words::{self, word};
use crate::workload::history::revision_of;
use crate::workload::{kind_of, write_of};

/// The kind, term, index, count and commit index of a message.
pub(crate) fn message(message: &Message) -> [u64; 5] {
    match &message.body {
        Body::Raft(raft) => [
            raft_kind(raft.get_msg_type() as u64, raft.reject),
            raft.term,
            raft.index,
            raft.entries.len() as u64,
            raft.commit,
        ],
        Body::SnapshotChunk(chunk) => {
            [word!(MESSAGES, "snapshot-chunk"), chunk.message.term, chunk.offset, chunk.data.len() as u64, 0]
        }
        Body::SnapshotAck { index, term, offset } => {
            [word!(MESSAGES, "snapshot-ack"), *term, *index, *offset, 0]
        }
        Body::Forward { ticket, .. } => [word!(MESSAGES, "forward"), 0, *ticket, 0, 0],
        Body::Forwarded { ticket, reply } => {
            let revision = revision_of(reply).map_or(0, |revision| revision.0);
            [word!(MESSAGES, "forwarded"), 0, *ticket, revision, 0]
        }
        Body::Heartbeat(heartbeat) => {
            [word!(MESSAGES, "heartbeat"), 0, heartbeat.nonce.sequence, heartbeat.reports.len() as u64, 0]
        }
        Body::HeartbeatAck(ack) => {
            let assignments = ack.assignments.as_ref().map_or(0, |all| 1 + all.len() as u64);
            [word!(MESSAGES, "heartbeat-ack"), 0, ack.nonce.sequence, assignments, 0]
        }
        Body::NotLeader { leader, .. } => {
            [word!(MESSAGES, "not-leader"), 0, leader.map_or(0, |leader| leader.0), 0, 0]
        }
        Body::WakeUp => [word!(MESSAGES, "wake-up"), 0, 0, 0, 0],
        Body::Join(_) => [word!(MESSAGES, "join"), 0, 0, 0, 0],
        Body::Joined { members } => [word!(MESSAGES, "joined"), 0, 0, members.len() as u64, 0],
        Body::Refused { .. } => [word!(MESSAGES, "refused"), 0, 0, 0, 0],
    }
}

/// The kind's word in the trace. The numbers are those of raft-rs' `MessageType`.
fn raft_kind(kind: u64, reject: bool) -> u64 {
    match (kind, reject) {
        (3, _) => word!(MESSAGES, "append"),
        (4, false) => word!(MESSAGES, "append-ok"),
        (4, true) => word!(MESSAGES, "append-refused"),
        (5, _) => word!(MESSAGES, "vote"),
        (6, false) => word!(MESSAGES, "vote-granted"),
        (6, true) => word!(MESSAGES, "vote-refused"),
        (7, _) => word!(MESSAGES, "snapshot"),
        (8, _) => word!(MESSAGES, "raft-heartbeat"),
        (9, _) => word!(MESSAGES, "raft-heartbeat-ok"),
        (14, _) => word!(MESSAGES, "timeout-now"),
        (17, _) => word!(MESSAGES, "pre-vote"),
        (18, false) => word!(MESSAGES, "pre-vote-granted"),
        (18, true) => word!(MESSAGES, "pre-vote-refused"),
        _ => word!(MESSAGES, "raft"),
    }
}

/// A hash that names a request, the same for all attempts of an operation. Never 0.
pub(crate) fn request_name(id: &RequestId) -> u64 {
    id.client.0.wrapping_mul(31).wrapping_add(id.sequence).max(1)
}

/// The numbers of `decided` lines, apart from the index, for an entry with `data`. `state` is the
/// state after the entry.
pub(crate) fn decided(data: &[u8], state: &State, mut line: impl FnMut([u64; 7])) {
    if data.is_empty() {
        return line([word!(DECISIONS, "nothing"), 0, 0, 0, 0, 0, 0]);
    }
    let Ok(Command { action, .. }) = decode_command(data) else {
        return line([word!(DECISIONS, "other"), 0, 0, 0, 0, 0, 0]);
    };
    let host = |what, node: u64| [what, 0, node, 0, 0, 0, 0];
    match action {
        Action::Client { id, write, placement } => line(client_write(&id, &write, &placement, state)),
        Action::AddHost { node, .. } => line(host(word!(DECISIONS, "add-host"), node.0)),
        Action::DropHost { node } => line(host(word!(DECISIONS, "drop-host"), node.0)),
        Action::MarkHostLost { node } => line(host(word!(DECISIONS, "mark-host-lost"), node.0)),
        Action::MarkHostAvailable { node } => line(host(word!(DECISIONS, "mark-host-available"), node.0)),
        Action::RaiseLevel { .. } => line(host(word!(DECISIONS, "raise-level"), 0)),
        Action::ChangeKeyring(_) => line(host(word!(DECISIONS, "share-secrets"), 0)),
        Action::RecordVolumes { node, .. } => line(host(word!(DECISIONS, "record-volumes"), node.0)),
        Action::SetLease { .. } => line(host(word!(DECISIONS, "set-lease"), 0)),
        Action::EndEarlierLeases => line(host(word!(DECISIONS, "end-earlier-leases"), 0)),
        Action::Assign { placements } => {
            for placement in placements {
                let [first, second] = text::pack(placement.name.as_str());
                let epoch = epoch_of(&placement.name, state).unwrap_or(placement.epoch.0 + 1);
                line([word!(DECISIONS, "assign"), placement.vm.0, placement.to.0, epoch, first, second, 0]);
            }
        }
        Action::MakeRoom { vms, .. } => {
            for placement in vms {
                let (vm, epoch) = (placement.vm.0, placement.epoch.0);
                line([word!(DECISIONS, "make-room"), vm, placement.to.0, epoch, 0, 0, 0]);
            }
        }
        Action::Report { node, reports } => {
            for report in reports {
                line([word!(DECISIONS, "report"), report.run.vm.0, node.0, report.run.epoch.0, 0, 0, 0]);
            }
        }
    }
}

fn epoch_of(name: &VmName, state: &State) -> Option<u64> {
    state.vms.get(name)?.assigned.map(|(_, epoch)| epoch.0)
}

fn client_write(id: &RequestId, write: &Write, placement: &Placement, state: &State) -> [u64; 7] {
    let (what, name) = decision(write);
    let node = match (write, placement) {
        (Write::CordonHost { node, .. } | Write::RemoveHost { node } | Write::MarkHostLost { node }, _)
        | (_, Placement::On(node)) => node.0,
        (_, Placement::Unneeded | Placement::NoHost(_)) => 0,
    };
    let vm = name.and_then(|name| state.vms.get(name)).map_or(0, |vm| vm.id.0);
    let epoch = name.filter(|_| node > 0).and_then(|name| epoch_of(name, state)).unwrap_or(0);
    let [first, second] = text::pack(name.map_or("", VmName::as_str));
    [what, vm, node, epoch, first, second, request_name(id)]
}

fn decision(write: &Write) -> (u64, Option<&VmName>) {
    match write {
        Write::CordonHost { cordoned: false, .. } => (word!(DECISIONS, "uncordon"), None),
        Write::RemoveHost { .. } => (word!(DECISIONS, "remove-host"), None),
        Write::MarkHostLost { .. } => (word!(DECISIONS, "mark-host-lost"), None),
        write => {
            let (what, name) = write_of(write);
            (words::place(words::DECISIONS, what), name)
        }
    }
}

/// The numbers of a request: its word, the VM's name (two numbers), the required generation, the
/// request's name.
pub(crate) fn operation(request: &Request) -> [u64; 5] {
    let (name, generation, id) = match request {
        Request::Write { id, write } => (write_of(write).1, expected(write), request_name(id)),
        Request::Read { read: Read::GetVm { name } | Read::VmEvents { name }, .. } => (Some(name), 0, 0),
        Request::Read { .. } | Request::TransferLeader { .. } | Request::Backup { .. } => (None, 0, 0),
    };
    let [first, second] = text::pack(name.map_or("", VmName::as_str));
    [words::place(words::OPERATIONS, kind_of(request)), first, second, generation, id]
}

fn expected(write: &Write) -> u64 {
    match write {
        Write::StartVm { generation, .. }
        | Write::StopVm { generation, .. }
        | Write::DeleteVm { generation, .. }
        | Write::MoveVm { generation, .. }
        | Write::ApplyVm { generation, .. }
        | Write::PauseVm { generation, .. }
        | Write::ChooseVolumes { generation, .. }
        | Write::UpdateVm { generation, .. } => generation.map_or(0, |generation| generation.0),
        Write::CreateVm { .. }
        | Write::CordonHost { .. }
        | Write::RemoveHost { .. }
        | Write::MarkHostLost { .. }
        | Write::SetRecoveryKey { .. }
        | Write::Grant { .. }
        | Write::Revoke { .. }
        | Write::LogIn { .. } => 0,
    }
}

/// The numbers of an answer: the VM's ID, its generation, and the word for the answer.
pub(crate) fn answer(reply: &Reply) -> [u64; 3] {
    match reply {
        Ok(Response::Written { generation, .. }) => [0, generation.0, word!(ANSWERS, "written")],
        Ok(Response::Vm { vm, .. }) => [vm.id.0, vm.generation.0, seen(vm)],
        Ok(Response::Vms { .. }) => [0, 0, word!(ANSWERS, "listed")],
        Ok(_) => [0, 0, word!(ANSWERS, "other")],
        Err(error) => [0, 0, refusal(error)],
    }
}

fn seen(vm: &VmView) -> u64 {
    match vm.wanted {
        _ if vm.deleting => word!(ANSWERS, "deleting"),
        Wanted::Running => word!(ANSWERS, "wanted-running"),
        Wanted::Stopped => word!(ANSWERS, "wanted-stopped"),
    }
}

fn refusal(error: &RequestError) -> u64 {
    match error {
        RequestError::VmExists { .. } => word!(ANSWERS, "vm-exists"),
        RequestError::VmNotFound { .. } => word!(ANSWERS, "vm-not-found"),
        RequestError::GenerationConflict { .. } => word!(ANSWERS, "generation-conflict"),
        RequestError::VmDeleting { .. } => word!(ANSWERS, "vm-deleting"),
        RequestError::VmNotStopped { .. } => word!(ANSWERS, "vm-not-stopped"),
        RequestError::NoHostFits { .. } => word!(ANSWERS, "no-host-fits"),
        RequestError::SessionExpired { .. } => word!(ANSWERS, "session-expired"),
        RequestError::IdReused { .. } => word!(ANSWERS, "id-reused"),
        RequestError::BelowLevel { .. } => word!(ANSWERS, "below-level"),
        _ => word!(ANSWERS, "other-error"),
    }
}
