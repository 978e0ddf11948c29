//! The part of a node's history that the properties look at.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::Node;
use blixard_node::codec::decode_command;
use blixard_node::command::Action;
use blixard_node::effects::Event;
use blixard_node::error::RequestError;
use blixard_node::ids::{NodeId, Ticket};
use blixard_node::message::{Body, Message};
use blixard_node::request::{Reply, Response, Write};
use blixard_node::state::hash::hash_of;
use blixard_node::stored::{LogEntry, Stored};

use super::client::{CALLS, VMS, Vms};
use super::step::{VOTE, VOTE_REQUEST, kind};

/// Everything that has left a node in one step.
#[derive(Default)]
pub(super) struct Output {
    pub(super) sent: Vec<(NodeId, Message)>,
    pub(super) events: Vec<Event>,
    pub(super) replies: Vec<(Ticket, Reply)>,
    pub(super) has_written: bool,
}

/// A question that must have the same answer on all nodes, at all times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Question {
    /// The leader of a term.
    Leader { term: u64 },
    /// The candidate that got a vote.
    Vote { term: u64, voter: u64 },
    /// The hash of an entry's data and of the term before it.
    Entry { index: u64, term: u64 },
    /// The term of the entry that was applied.
    Applied { index: u64 },
    /// The hash of the state.
    State { index: u64 },
    /// The revision with which a write was acknowledged.
    Acknowledged { vm: usize },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Facts {
    pub(super) answers: BTreeSet<(Question, u64)>,
    /// Index and term of each applied entry, with the node's term when it first applied the entry.
    pub(super) applied: BTreeMap<(u64, u64), u64>,
    /// Index and VM of each write that the node's log has ever contained.
    pub(super) writes: BTreeSet<(u64, usize)>,
    /// The VMs that exist according to each successful reply, by ticket.
    pub(super) replies: BTreeMap<usize, Vms>,
    /// The term in which the node leads now.
    pub(super) leads: Option<u64>,
    /// The index of the snapshot on the disk.
    pub(super) snapshot: u64,
    /// The log on the disk by index: the term of each entry, and the VM that it creates.
    pub(super) log: BTreeMap<u64, (u64, Option<usize>)>,
    /// A property that the node has violated by itself, and how.
    pub(super) failure: Option<(&'static str, String)>,
}

impl Facts {
    pub(super) fn record(&mut self, node: &Node, out: &Output) {
        let view = node.consensus();
        self.leads = view.is_leader.then_some(view.term);
        self.answers.extend(self.leads.map(|term| (Question::Leader { term }, node.id().0)));
        self.answers
            .extend(node.state().map(|state| (Question::State { index: view.applied }, state.hash())));
        self.answers.extend(out.sent.iter().filter_map(|(to, message)| vote(*to, message)));
        out.events.iter().for_each(|event| self.record_event(event, view.term));
        out.replies.iter().for_each(|(ticket, reply)| self.record_reply(ticket.0 as usize, reply));
    }

    fn record_event(&mut self, event: &Event, own_term: u64) {
        match *event {
            Event::Applied { revision, term, state_hash } => {
                let index = revision.0;
                self.answers.insert((Question::Applied { index }, term));
                self.answers.insert((Question::State { index }, state_hash));
                self.applied.entry((index, term)).or_insert(own_term);
            }
            Event::InvalidMessage { ref reason, .. } => {
                self.failure = Some(("valid-messages", format!("got an invalid message: {reason}")));
            }
            _ => {}
        }
    }

    fn record_reply(&mut self, ticket: usize, reply: &Reply) {
        match (reply, CALLS[ticket].creates) {
            (Ok(Response::Written { revision, .. }), Some(vm)) => {
                self.answers.insert((Question::Acknowledged { vm }, revision.0));
                self.replies.entry(ticket).or_default()[vm] = true;
            }
            (Ok(Response::Vms { vms, .. }), _) => {
                self.replies.insert(ticket, VMS.map(|name| vms.iter().any(|vm| vm.name.as_str() == name)));
            }
            (Err(error @ RequestError::VmExists { .. }), _) => {
                self.failure =
                    Some(("exactly-once", format!("answered a retry like a new request: {error}")));
            }
            _ => {}
        }
    }

    pub(super) fn record_disk(&mut self, disk: &Stored) {
        let (snapshot, mut term_before) = disk.snapshot.as_ref().map_or((0, 0), |it| (it.index, it.term));
        (self.snapshot, self.log) = (snapshot, BTreeMap::new());
        for &LogEntry { index, term, ref data, .. } in disk.entries.iter().filter(|it| it.index > snapshot) {
            self.answers.insert((Question::Entry { index, term }, hash_of(&(term_before, data))));
            let vm = created_vm(data);
            self.log.insert(index, (term, vm));
            self.writes.extend(vm.map(|vm| (index, vm)));
            term_before = term;
        }
    }
}

/// The vote that a message shows. A candidate votes for itself.
fn vote(to: NodeId, message: &Message) -> Option<(Question, u64)> {
    let Body::Raft(raft) = &message.body else { return None };
    let candidate = match kind(message) {
        VOTE => to,
        VOTE_REQUEST => message.from,
        _ => return None,
    };
    Some((Question::Vote { term: raft.term, voter: message.from.0 }, candidate.0))
}

fn created_vm(data: &[u8]) -> Option<usize> {
    let action = decode_command(data).ok()?.action;
    let Action::Client { write: Write::CreateVm { name, .. }, .. } = action else { return None };
    VMS.iter().position(|vm| *vm == name.as_str())
}
