//! Backends that do nothing by themselves, so that the search makes every choice.

use std::cell::Cell;
use std::task::Poll;

use blixard_node::hypervisor::{Done, HypervisorRequest};
use blixard_node::ids::{NodeId, OpId};
use blixard_node::input::Input;
use blixard_node::member::{Member, Peer};
use blixard_node::message::Message;
use blixard_node::stored::{Stored, WriteBatch};
use blixard_node::time::{Now, Time, WallMs};
use blixard_runtime::{Clock, Disk, DiskError, Hypervisor, Network};

pub(super) struct ManualClock(pub(super) Cell<Time>);

impl Clock for ManualClock {
    fn now(&self) -> Now {
        Now { boot: self.0.get(), wall: WallMs(0) }
    }
}

/// Sent messages with their receivers.
pub(super) struct Outbox(pub(super) Vec<(NodeId, Message)>);

impl Network for Outbox {
    fn send(&mut self, to: NodeId, message: Message) {
        self.0.push((to, message));
    }

    fn answer(&mut self, to: Peer, message: Message) {
        self.send(to.node, message);
    }

    fn directory(&mut self, _: Vec<Member>) {}
}

/// A disk whose write is under way until the caller takes it.
pub(super) struct ManualDisk {
    pub(super) durable: Stored,
    pub(super) pending: Option<WriteBatch>,
}

impl Disk for ManualDisk {
    fn load(&mut self) -> Result<Stored, DiskError> {
        Ok(self.durable.clone())
    }

    fn begin(&mut self, batch: WriteBatch) {
        self.pending = Some(batch);
    }

    fn poll(&mut self) -> Poll<Result<(), DiskError>> {
        if self.pending.is_some() { Poll::Pending } else { Poll::Ready(Ok(())) }
    }
}

/// A hypervisor without VMs, with its answer to the last request for their list.
pub(super) struct NoVms(pub(super) Option<Input>);

impl Hypervisor for NoVms {
    fn submit(&mut self, op: OpId, request: HypervisorRequest) {
        if request == HypervisorRequest::List {
            self.0 = Some(Input::HypervisorDone { op, result: Ok(Done::Listed(Vec::new())) });
        }
    }
}
