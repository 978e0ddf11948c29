//! Applies committed log entries, and snapshots of a leader, to the replicated state.

use raft::eraftpb::{self, EntryType};

use super::log::{from_conf_state, len_of};
use super::{Arrived, Controller, notes};
use crate::codec;
use crate::command::{Action, Command};
use crate::context::Context;
use crate::effects::Event;
use crate::ids::Revision;
use crate::probes::Probe;
use crate::request::Write;
use crate::state::sessions::Answer;
use crate::stored::{HardState, Membership, Snapshot};

impl Controller {
    pub(super) fn apply_all(&mut self, entries: Vec<eraftpb::Entry>, ctx: &mut Context<'_>) {
        if ctx.me.required_level.is_some() {
            return;
        }
        for entry in entries {
            assert_eq!(entry.index, self.applied + 1, "invariant: entries are applied in order, each once");
            match entry.entry_type {
                EntryType::EntryNormal => self.apply_entry(&entry, ctx),
                _ => self.apply_membership(&entry, ctx),
            }
            if ctx.me.required_level.is_some() {
                return;
            }
            self.applied = entry.index;
            self.applied_term = entry.term;
            self.bytes_since_snapshot += len_of(&entry);
            if let Some(state) = &self.state {
                let (revision, state_hash) = (Revision(entry.index), state.hash());
                ctx.event(Event::Applied { revision, term: entry.term, state_hash });
            }
        }
    }

    fn apply_entry(&mut self, entry: &eraftpb::Entry, ctx: &mut Context<'_>) {
        let revision = Revision(entry.index);
        let mut answer = None;
        if entry.data.is_empty() {
            // The first entry of a new leader.
            if let Some(state) = &mut self.state {
                state.revision = revision;
            }
            self.leader_state.iter_mut().for_each(|leader| leader.maintenance_due = true);
        } else {
            // A leader has encoded it, and checksums have protected it since.
            let command = match codec::decode_command(&entry.data) {
                Ok(command) => command,
                Err(error) => panic!("cannot decode the committed command {revision}: {error}"),
            };
            if ctx.stop_if_below(command.level()) {
                return;
            }
            if changes_access(&command) {
                self.persist_commit(entry.index, ctx);
            }
            answer = self.apply_command(revision, &command, entry.term < self.consensus.term(), ctx);
        }
        if let Some(mut leader) = self.as_leader() {
            leader.finish_proposal(entry, answer, ctx);
        }
    }

    /// `is_older`: an earlier leader has proposed the command.
    fn apply_command(
        &mut self,
        revision: Revision,
        command: &Command,
        is_older: bool,
        ctx: &mut Context<'_>,
    ) -> Option<Answer> {
        let Some(state) = &mut self.state else {
            unreachable!("invariant: the first entry follows a snapshot, which contains the state");
        };
        let (hash, floor) = (state.hash(), state.sessions.floor());
        let (hosts, level) = (state.hosts.len(), state.level);
        let listed = |state: &crate::state::State| {
            let Action::AddHost { node, .. } = command.action else { return None };
            state
                .hosts
                .get(&node)
                .map(|host| (host.spec.address.clone(), host.incarnation, state.key_of(node)))
        };
        let before = listed(state);
        let origins = notes::origins(state, command);
        let applied = state.apply(revision, command);
        ctx.hit_if(state.sessions.floor() > floor, Probe::SessionEvicted);
        if state.level != level {
            ctx.hit(Probe::LevelRaised);
            ctx.event(Event::LevelRaised { level: state.level });
            // At a higher level, the directory has more fields.
            self.directory_changed = true;
            self.leader_state.iter_mut().for_each(|leader| leader.leases.members_changed());
        }
        let has_effect = state.hash() != hash;
        if has_effect {
            notes::applied(state, command, &origins, ctx);
        }
        match command.action {
            Action::Assign { .. } => ctx.hit_if(!has_effect, Probe::AssignmentOutdated),
            Action::Report { .. } => ctx.hit_if(!has_effect, Probe::ReportOutdated),
            Action::MarkHostLost { .. } => ctx.hit_if(has_effect && is_older, Probe::HostLostByAnother),
            _ => {}
        }
        self.directory_changed |=
            hosts != state.hosts.len() || matches!(command.action, Action::AddHost { .. });
        if let Some(leader) = &mut self.leader_state {
            leader.maintenance_due = true;
            if hosts < state.hosts.len() {
                leader.leases.member_added();
            } else if hosts != state.hosts.len() || before != listed(state) {
                leader.leases.members_changed();
            }
            leader.hosts_to_wake.extend(applied.changed_hosts);
            match command.action {
                Action::AddHost { node, .. } => leader.leases.watch(node, ctx.now.boot),
                Action::MarkHostAvailable { node } if has_effect => {
                    leader.leases.marked_available(node, ctx.now.boot);
                }
                Action::SetLease { .. } | Action::EndEarlierLeases => {
                    leader.leases.length_changed(ctx.now.boot);
                }
                _ => {}
            }
        }
        applied.answer
    }

    fn apply_membership(&mut self, entry: &eraftpb::Entry, ctx: &mut Context<'_>) {
        let change = match codec::decode_conf_change(&entry.data) {
            Ok(change) => change,
            Err(error) => panic!("cannot decode the committed membership change {}: {error}", entry.index),
        };
        if let Some(state) = &mut self.state {
            state.revision = Revision(entry.index);
        }
        self.persist_commit(entry.index, ctx);
        // After another change, this one may no longer be possible. Then it has no effect on any
        // replica.
        let Ok(conf) = self.consensus.raw().apply_conf_change(&change) else { return };
        let new = from_conf_state(&conf);
        let old = self.consensus.log().membership();
        record_change(old, &new, ctx);
        // raft-rs refuses a snapshot on a member that the snapshot does not contain.
        self.snapshot_wanted |= new.learners.iter().any(|node| !old.learners.contains(node));
        ctx.event(Event::MembershipChanged {
            voters: new.voters.clone(),
            outgoing: new.voters_outgoing.clone(),
            learners: new.learners.clone(),
        });
        // The outgoing voters of a joint change can elect a leader that is not a voter afterwards.
        let is_removed = new.voters_outgoing.is_empty() && !new.voters.contains(&ctx.id());
        self.consensus.raw().mut_store().set_membership(new);
        if is_removed && self.is_leader() {
            ctx.hit(Probe::CommittedOwnRemoval);
            self.consensus.step_down();
        }
        self.directory_changed = true;
        if let Some(leader) = &mut self.leader_state {
            leader.maintenance_due = true;
            leader.leases.members_changed();
        }
    }

    /// Persists the commit index with an applied change of members or people, so that a restart does not undo it.
    /// Otherwise the node could win an election with the votes of the previous members, or accept a revoked key.
    fn persist_commit(&mut self, index: u64, ctx: &mut Context<'_>) {
        self.hold_messages = true;
        let known = self.consensus.log().hard_state();
        let written = ctx.out.writes.hard_state.unwrap_or(known);
        ctx.out.writes.hard_state =
            Some(HardState { commit: written.commit.max(known.commit).max(index), ..written });
    }

    /// Replaces the state and the log by a snapshot of the leader.
    pub(super) fn restore(&mut self, snapshot: Snapshot, ctx: &mut Context<'_>) {
        let arrived = self.arrived.take().filter(|arrived| arrived.state.revision.0 == snapshot.index);
        let (state, written) = match arrived {
            Some(Arrived { state, written }) => (Ok(state), written),
            // Another snapshot has arrived in the same turn.
            None => (codec::decode_state(&snapshot.data), 0),
        };
        let state = match state {
            Ok(state) => state,
            // It was decoded once before raft-rs received the message.
            Err(error) => panic!("cannot decode the snapshot of index {}: {error}", snapshot.index),
        };
        ctx.hit(Probe::SnapshotRestored);
        ctx.hit_if(self.state.is_some(), Probe::SnapshotReplacedState);
        ctx.hit_if(!snapshot.membership.voters_outgoing.is_empty(), Probe::SnapshotOfJoint);
        ctx.event(Event::Restored { revision: Revision(snapshot.index), state_hash: state.hash() });
        self.applied = snapshot.index;
        self.applied_term = snapshot.term;
        self.bytes_since_snapshot = 0;
        self.unfinished_snapshot = None;
        self.state = Some(state);
        self.directory_changed = true;
        self.hold_messages = true;
        ctx.out.writes.append.clear();
        ctx.out.writes.snapshot = Some(snapshot.clone());
        (ctx.out.writes.snapshot_written, ctx.out.writes.snapshot_part) = (written, None);
        ctx.out.writes.snapshot_resets_log = true;
        self.consensus.raw().mut_store().restore(snapshot);
    }
}

fn changes_access(command: &Command) -> bool {
    matches!(
        command.action,
        Action::DropHost { .. }
            | Action::Client { write: Write::Grant { .. } | Write::Revoke { .. } | Write::LogIn { .. }, .. }
    )
}

fn record_change(old: &Membership, new: &Membership, ctx: &mut Context<'_>) {
    let me = ctx.id();
    ctx.hit_if(!new.voters_outgoing.is_empty(), Probe::JointEntered);
    ctx.hit_if(new.voters.contains(&me) && !old.voters.contains(&me), Probe::Promoted);
    ctx.hit_if(old.voters_outgoing.contains(&me) && !new.voters.contains(&me), Probe::Demoted);
}
