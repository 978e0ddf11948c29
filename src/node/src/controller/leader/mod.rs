//! The leader's work. A node does it only while it leads.
//!
//! | module | content |
//! |---|---|
//! | `client_requests` | writes, reads and leadership transfers that clients ask for |
//! | `heartbeats` | heartbeats of the hosts, and the confirmation of leadership that a lease needs |
//! | `leases` | the leases that this leader has granted, and when a host counts as lost |
//! | `joins` | nodes that ask to become members |
//! | `maintenance` | what the state calls for: lost hosts, VMs without a host, removed hosts, voters |
//! | `stops` | the wait for VMs that stop, before others have to make room |
//! | `survey` | the VMs that would find no other host if theirs died |
//! | `voters` | which members should be voters, and the next step towards that |
//! | `leader_state` | state that a node has only while it leads |

mod client_requests;
mod heartbeats;
mod joins;
mod leader_state;
mod leases;
mod maintenance;
mod replicas;
mod spec_window;
mod stops;
mod survey;
mod voters;

use raft::eraftpb;

use super::Controller;
use super::consensus::Consensus;
use crate::codec;
use crate::command::{Action, Command};
use crate::context::Context;
use crate::effects::Event;
use crate::message::Body;
use crate::probes::Probe;
use crate::state::State;
use crate::state::sessions::Answer;
use leader_state::{Proposal, Purpose, Task};

pub(crate) use leader_state::LeaderState;

/// A leader with the replica that it leads from.
pub(crate) struct Leader<'a> {
    leader_state: &'a mut LeaderState,
    consensus: &'a mut Consensus,
    state: &'a State,
    applied_term: u64,
}

impl Controller {
    /// This node as the leader, if it leads.
    pub(crate) fn as_leader(&mut self) -> Option<Leader<'_>> {
        Some(Leader {
            leader_state: self.leader_state.as_mut()?,
            consensus: &mut self.consensus,
            state: self.state.as_ref()?,
            applied_term: self.applied_term,
        })
    }
}

impl Leader<'_> {
    /// Does what is due.
    pub(super) fn advance(&mut self, ctx: &mut Context<'_>) {
        // The refusal of a retry needs a confirmation.
        self.retry_writes(ctx);
        self.begin_confirmation(ctx);
        self.maintain(ctx);
    }

    /// Whether an entry of this leader's term is applied. Until then its state may lack changes
    /// that are committed.
    fn is_up_to_date(&self) -> bool {
        self.applied_term == self.leader_state.term
    }

    /// Appends a command to the log. Returns whether the log accepted it.
    fn propose(&mut self, action: Action, purpose: Purpose, ctx: &mut Context<'_>) -> bool {
        let by = match &purpose {
            Purpose::Client(write) => write.requester.caller,
            Purpose::Task(_) => None,
        };
        let data = codec::encode_command(&Command { at: ctx.now.wall, by, action });
        let Some(index) = self.consensus.propose(data.into()) else {
            ctx.hit(Probe::ProposalDropped);
            ctx.hit_if(self.consensus.is_transferring(), Probe::ProposalDroppedInTransfer);
            return false;
        };
        self.leader_state.proposals.push_back(Proposal { index, purpose });
        true
    }

    /// Proposes a task, unless it is already pending. If the log does not accept it, it stays due.
    fn propose_task(&mut self, task: Task, action: Action, ctx: &mut Context<'_>) {
        let is_pending = self.leader_state.pending_tasks.contains(&task);
        if !is_pending && self.propose(action, Purpose::Task(task), ctx) {
            self.leader_state.pending_tasks.insert(task);
        }
    }

    /// Continues with the proposal that this entry contains, if this leader has proposed it.
    pub(super) fn finish_proposal(
        &mut self,
        entry: &eraftpb::Entry,
        answer: Option<Answer>,
        ctx: &mut Context<'_>,
    ) {
        if self.leader_state.term != entry.term {
            return;
        }
        let Some(proposal) = self.leader_state.proposals.pop_front_if(|first| first.index == entry.index)
        else {
            return;
        };
        let first = answer.as_ref().and_then(|answer| answer.as_ref().ok());
        ctx.hit_if(first.is_some_and(|(revision, _)| revision.0 != entry.index), Probe::LoggedTwice);
        match proposal.purpose {
            Purpose::Client(write) => self.finish_write(write, answer, ctx),
            Purpose::Task(task) => {
                self.leader_state.pending_tasks.remove(&task);
                self.finish_task(task, ctx);
            }
        }
    }

    fn finish_task(&mut self, task: Task, ctx: &mut Context<'_>) {
        match task {
            Task::AddHost(node) => self.welcome(node, ctx),
            // An earlier entry may have given the host a VM, or data to remove.
            Task::DropHost(node) if self.state.hosts.contains_key(&node) => {}
            Task::DropHost(node) => {
                self.leader_state.leases.forget(node);
                ctx.hit(Probe::HostDropped);
            }
            Task::MarkLost(node) => {
                self.leader_state.leases.marked_lost(node);
                ctx.hit(Probe::HostLost);
                ctx.event(Event::HostLost { node });
            }
            Task::MarkAvailable(_) => ctx.hit(Probe::HostAvailableAgain),
            Task::UpdateHost(_)
            | Task::RecordReports(_)
            | Task::RecordVolumes(_)
            | Task::AssignVms
            | Task::RaiseLevel
            | Task::SetLease
            | Task::ShareKeyring => {}
        }
    }

    /// Asks the hosts whose assignments changed for a heartbeat, because the answer to it contains
    /// the new assignments.
    pub(super) fn wake_hosts(&mut self, ctx: &mut Context<'_>) {
        for node in std::mem::take(&mut self.leader_state.hosts_to_wake) {
            if self.state.hosts.get(&node).is_some_and(|host| !host.lost) {
                ctx.send(node, Body::WakeUp);
            }
        }
    }
}
