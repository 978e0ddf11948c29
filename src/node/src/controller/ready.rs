//! Turns what raft-rs has ready into effects, in the order that raft-rs requires.
//!
//! The node reports everything as persisted at once. That is safe because nothing that follows from
//! it leaves the node before the turn's write is durable. Early appends are the exception; see
//! [`Effects::early_sends`].
//!
//! [`Effects::early_sends`]: crate::effects::Effects::early_sends

use raft::eraftpb::{self, EntryType, MessageType};

use super::Controller;
use super::log::{from_raft, snapshot_from_raft};
use crate::context::Context;
use crate::ids::NodeId;
use crate::message::Body;
use crate::probes::Probe;
use crate::stored::HardState;

/// The number of times that a leader looks for work in a turn. A single voter applies its proposals at once, so
/// proposals that cause each other would keep the turn from ending.
const ROUNDS_MAX: u32 = 256;

impl Controller {
    /// Processes everything that raft-rs has ready, and what the leader has to do.
    pub(crate) fn settle(&mut self, ctx: &mut Context<'_>) {
        let mut rounds = 0;
        while ctx.me.required_level.is_none() {
            rounds += 1;
            if let Some(mut leader) = self.as_leader().filter(|_| rounds <= ROUNDS_MAX) {
                leader.advance(ctx);
            }
            if !self.consensus.raw().has_ready() {
                break;
            }
            self.take_ready(ctx);
        }
        self.arrived = None;
        self.snapshot_wanted |= self.answer_backups(ctx);
        self.compact(ctx);
        if let Some(mut leader) = self.as_leader() {
            leader.wake_hosts(ctx);
        }
        if std::mem::take(&mut self.directory_changed)
            && let Some(state) = &self.state
        {
            ctx.out.directory = Some(state.directory(self.voters()));
        }
    }

    fn take_ready(&mut self, ctx: &mut Context<'_>) {
        let mut ready = self.consensus.raw().ready();
        if ready.snapshot().get_metadata().index > 0 {
            self.restore(snapshot_from_raft(ready.snapshot()), ctx);
        }
        self.append(ready.entries(), ctx);
        if let Some(hard_state) = ready.hs() {
            let new = HardState { term: hard_state.term, vote: hard_state.vote, commit: hard_state.commit };
            self.set_hard_state(new, ctx);
        }
        let committed = ready.take_committed_entries();
        let mut messages = ready.take_messages();
        messages.append(&mut ready.take_persisted_messages());
        self.dispatch(messages, ctx);
        let confirmed = ready.take_read_states();
        // Must happen before the committed entries are applied. raft-rs looks up the leader's own
        // progress here, and panics if an entry has removed the leader from the members.
        let mut light = self.consensus.raw().advance_append(ready);
        self.apply_all(committed, ctx);
        if let Some(commit) = light.commit_index() {
            self.consensus.raw().mut_store().set_commit(commit);
        }
        let (committed, messages) = (light.take_committed_entries(), light.take_messages());
        self.dispatch(messages, ctx);
        self.apply_all(committed, ctx);
        self.consensus.raw().advance_apply();
        self.consensus.pin();
        self.observe_role(ctx);
        if ctx.me.required_level.is_none() {
            confirmed.iter().for_each(|read| self.leadership_confirmed(read, ctx));
        }
    }

    /// Renews leases and answers reads that waited for a quorum to confirm this leader.
    fn leadership_confirmed(&mut self, read: &raft::ReadState, ctx: &mut Context<'_>) {
        assert!(read.index <= self.applied, "invariant: a read sees everything committed before it");
        let Ok(id) = <[u8; 8]>::try_from(read.request_ctx.as_slice()) else { return };
        let Some(mut leader) = self.as_leader() else { return };
        for (requester, read) in leader.end_confirmation(u64::from_le_bytes(id), ctx) {
            let reply = self.read(requester.caller, &read, ctx);
            ctx.answer(requester, reply);
        }
    }

    fn append(&mut self, entries: &[eraftpb::Entry], ctx: &mut Context<'_>) {
        let log = self.consensus.log();
        let replaced = entries.first().map_or(u64::MAX, |first| first.index)..=log.last();
        let mut replaced = replaced.filter_map(|index| log.entry(index));
        ctx.hit_if(replaced.any(|entry| entry.entry_type != EntryType::EntryNormal), Probe::ChangeTruncated);
        if self.consensus.raw().mut_store().append(entries) {
            ctx.hit(Probe::LogTruncated);
        }
        ctx.out.writes.append_entries(entries.iter().map(from_raft));
    }

    /// Term and vote must be durable before any message leaves. A new commit index alone is not
    /// written, because the next leader sends it again. [`Self::persist_commit`] is the exception.
    fn set_hard_state(&mut self, new: HardState, ctx: &mut Context<'_>) {
        let store = self.consensus.raw().mut_store();
        let old = store.hard_state();
        store.set_hard_state(new);
        if (old.term, old.vote) == (new.term, new.vote) {
            return;
        }
        self.hold_messages = true;
        ctx.out.writes.hard_state = Some(new);
    }

    fn dispatch(&mut self, messages: Vec<eraftpb::Message>, ctx: &mut Context<'_>) {
        for mut message in messages {
            let to = NodeId(message.to);
            match message.msg_type {
                MessageType::MsgRequestVoteResponse if !message.reject => {
                    message.context = self.consensus.vote_context(ctx.now.boot).to_vec().into();
                    ctx.send(to, Body::Raft(Box::new(message)));
                }
                // The leader has stepped down since Raft queued the message.
                MessageType::MsgSnapshot if !self.consensus.is_leader() => {}
                MessageType::MsgSnapshot => self.transfers.begin(message, ctx),
                MessageType::MsgAppend => {
                    let message = ctx.message(Body::Raft(Box::new(message)));
                    ctx.out.early_sends.push((to, message));
                }
                _ => ctx.send(to, Body::Raft(Box::new(message))),
            }
        }
    }

    /// Decides at the end of a turn whether appends may leave before the turn's write is durable.
    pub(crate) fn end_turn(&mut self, ctx: &mut Context<'_>) {
        let me = ctx.id();
        let membership = self.consensus.log().membership();
        let alone = |half: &[NodeId]| half.iter().all(|node| *node == me);
        ctx.hit_if(self.hold_messages && !ctx.out.early_sends.is_empty(), Probe::AppendsHeld);
        if std::mem::take(&mut self.hold_messages)
            || (alone(&membership.voters) && alone(&membership.voters_outgoing))
        {
            // Before the other messages, which is the order of raft-rs.
            let mut held = std::mem::take(&mut ctx.out.early_sends);
            held.append(&mut ctx.out.sends);
            ctx.out.sends = held;
        }
    }
}
