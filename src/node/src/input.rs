//! Inputs of a node. The node learns nothing about the world in any other way.

use crate::access::Caller;
use crate::hypervisor::{Done, HypervisorError, Run, VmEvent};
use crate::ids::{NodeId, OpId, Ticket};
use crate::key::Credentials;
use crate::member::Member;
use crate::message::Message;
use crate::request::Request;
use crate::space::Disks;

/// An input of [`Node::step`](crate::Node::step).
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    /// A message from another node, and what its sender has proved. Messages may arrive late, twice
    /// or out of order.
    Deliver(Box<Message>, Credentials),
    /// A client's request, and who has sent it. The reply carries the same ticket.
    Request { ticket: Ticket, caller: Caller, request: Box<Request> },
    /// The end of a hypervisor operation. It may come minutes later, or twice.
    HypervisorDone { op: OpId, result: Result<Done, HypervisorError> },
    /// A change of a run that no operation asked for.
    HypervisorEvent { run: Run, event: VmEvent },
    /// The result of a health check of a [`Guest`](crate::hypervisor::Guest). The daemon repeats each check.
    HealthChecked { run: Run, result: Result<(), String> },
    /// A backend that the host can run now, although it could not at the start.
    HypervisorFound { name: String },
    /// A measurement of the host's disks. The daemon sends one every few seconds.
    DisksMeasured(Disks),
    /// Members that discovery has found. Only a node that has not joined a cluster yet uses them:
    /// members get the directory from their leader.
    Discovered { members: Vec<Member> },
    /// The connection from another node has ended. Perhaps its process has.
    Disconnected { node: NodeId },
    /// The end of a wait: [`Node::deadline`](crate::Node::deadline) has passed.
    Wake,
    /// A request to shut down. The node transfers leadership first, if it is the leader, and then
    /// reports [`Event::ReadyToShutDown`](crate::effects::Event::ReadyToShutDown).
    ShutDown,
}
