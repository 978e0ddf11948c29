//! Requests of clients, which reach the leader directly or through another member.

use std::cmp::Reverse;
use std::sync::Arc;

use super::Leader;
use super::leader_state::{ClientWrite, Purpose};
use crate::access::{Caller, UserRole};
use crate::command::{Action, Placement};
use crate::context::{Context, Requester};
use crate::error::RequestError;
use crate::ids::NodeId;
use crate::probes::Probe;
use crate::request::{Reply, Request, Response, Write};
use crate::secrets::{Nonce, OpenKeyring, Secrets};
use crate::spec::{VmName, VmSpec, Wanted};
use crate::state::Vm;
use crate::state::apply::fingerprint;
use crate::state::scheduler::{Rejections, Reservations};
use crate::state::sessions::{Answer, Lookup};

/// How often a write is proposed again because its placement no longer fits.
const TRIES_MAX: u32 = 5;

impl Leader<'_> {
    pub(crate) fn request(&mut self, requester: Requester, request: Request, ctx: &mut Context<'_>) {
        if !self.is_up_to_date() && requester.relies_on_other_host(ctx.id()) {
            // An earlier leader may have removed that host.
            return ctx.answer(requester, Err(RequestError::NoLeader));
        }
        let max = ctx.me.config.limits.requests_max;
        if self.leader_state.proposals.len() + self.leader_state.reads.len() >= max {
            let what = "the leader's queue of requests".into();
            return ctx.answer(requester, Err(RequestError::Overloaded { what, max: max as u64 }));
        }
        match request {
            Request::Write { id, write } => {
                self.write(ClientWrite { requester, id, write: Arc::new(write), tries: 0 }, ctx);
            }
            Request::Read { read, .. } => self.leader_state.reads.waiting.push((requester, read)),
            // Each member answers this by itself.
            Request::Backup { .. } => ctx.answer(requester, Err(RequestError::NoLeader)),
            // Another leader may have changed the role of a person. Users of hosts have theirs from the host.
            Request::TransferLeader { to } if matches!(requester.caller, Some(Caller::Key(_))) => {
                self.leader_state.reads.transfers.push((requester, to));
            }
            Request::TransferLeader { to } => self.answer_transfer(requester, to, ctx),
        }
    }

    /// Transfers leadership for a client, if the caller is an admin.
    pub(super) fn answer_transfer(
        &mut self,
        requester: Requester,
        to: Option<NodeId>,
        ctx: &mut Context<'_>,
    ) {
        let permitted = self.state.permit(requester.caller, UserRole::Admin);
        ctx.hit_if(permitted.is_err(), Probe::RequestForbidden);
        let reply = permitted.and_then(|_| self.transfer_leadership(to, ctx));
        ctx.answer(requester, reply);
    }

    /// Refuses a request that the caller's role does not permit.
    fn forbid(&mut self, requester: Requester, error: RequestError, ctx: &mut Context<'_>) {
        ctx.hit(Probe::RequestForbidden);
        self.refuse(requester, error, ctx);
    }

    /// Refuses a request because of the state. A new leader does not know yet what an earlier one has done, and a
    /// leader that is cut off does not know what its successor has done. So a refusal waits until a quorum has
    /// confirmed the leader.
    fn refuse(&mut self, requester: Requester, error: RequestError, ctx: &mut Context<'_>) {
        if self.is_up_to_date() {
            self.leader_state.reads.refusals.push((requester, error));
        } else {
            ctx.answer(requester, Err(RequestError::NoLeader));
        }
    }

    fn write(&mut self, request: ClientWrite, ctx: &mut Context<'_>) {
        let ClientWrite { requester, id, ref write, .. } = request;
        match self.state.sessions.lookup(id, fingerprint(write)) {
            Lookup::New => {}
            Lookup::Answered(answer) => {
                ctx.hit(Probe::RetryAnswered);
                return ctx.answer(requester, reply(answer));
            }
            Lookup::Refused(error) => {
                ctx.hit(Probe::RetryRefused);
                return ctx.answer(requester, Err(error));
            }
        }
        if let Err(error) = self.state.permit_write(requester.caller, write, ctx.now.wall) {
            return self.forbid(requester, error, ctx);
        }
        if write.level() > self.state.level {
            ctx.hit(Probe::RequestBelowLevel);
            return ctx.answer(requester, Err(self.state.below_level(write)));
        }
        if let Err(reason) = write.validate() {
            return ctx.answer(requester, Err(RequestError::InvalidSpec { reason }));
        }
        if let Some(error) = self.nothing_to_keep(write) {
            return self.refuse(requester, error, ctx);
        }
        let placement = self.placement_for(write);
        let Some(write) = self.with_sealed_secrets(write, ctx) else {
            // The next attempt of the client succeeds.
            (self.leader_state.secrets_wait, self.leader_state.maintenance_due) = (true, true);
            return ctx.answer(requester, Err(RequestError::NoLeader));
        };
        let off_host = if let Write::MarkHostLost { node } = write { Some(node) } else { None };
        let action = Action::Client { id, write, placement };
        if !self.propose(action, Purpose::Client(request), ctx) {
            let what = "the leader's queue of uncommitted commands".into();
            let max = ctx.me.config.raft.uncommitted_bytes_max;
            ctx.answer(requester, Err(RequestError::Overloaded { what, max }));
        } else if let Some(node) = off_host {
            self.require_new_contact(node);
        }
    }

    /// The error for an update that keeps a secret which its VM does not have, or whose key is lost. The VM would
    /// get an empty one.
    fn nothing_to_keep(&self, write: &Write) -> Option<RequestError> {
        let Write::ApplyVm { name, spec: new, .. } = write else { return None };
        let vm = self.state.vm(name).filter(|_| !self.has_proposed_spec_of(name))?;
        let old = [vm.newest_spec(), &vm.spec].into_iter().find(|old| old.hypervisor == new.hypervisor);
        let old = old.filter(|old| !self.state.keyring.has_lost(&old.secrets));
        let is_new = |secret: &&str| old.is_none_or(|old| old.secrets.names().all(|known| known != *secret));
        let secret = new.secrets.kept().find(is_new)?;
        let reason = format!("its secret {secret:?} is new or lost: give the file with its value");
        Some(RequestError::CannotUpdate { name: name.clone(), reason })
    }

    /// The write as the log may contain it.
    fn with_sealed_secrets(&mut self, write: &Write, ctx: &mut Context<'_>) -> Option<Write> {
        let (mut write, me) = (write.clone(), ctx.id());
        let is_update = matches!(write, Write::ApplyVm { .. });
        if let Write::CreateVm { name, spec }
        | Write::UpdateVm { name, spec, .. }
        | Write::ApplyVm { name, spec, .. } = &mut write
            && !spec.secrets.is_empty()
        {
            let seal = if is_update { Self::sealed_for_update } else { Self::sealed };
            let secrets = ctx.confidentially(|key| {
                let keyring = self.state.keyring.open(me, key);
                keyring.and_then(|keyring| seal(self, name, spec, &keyring)).unwrap_or_default()
            });
            self.leader_state.nonces += 1;
            let secrets = Some(secrets).filter(|secrets| !secrets.is_empty())?;
            *spec = spec.with_secrets(|_| Some(secrets));
        }
        Some(write)
    }

    /// The next nonce. The caller counts it if it is used.
    pub(super) fn nonce(&self) -> Nonce {
        let (term, number) = (self.leader_state.term, self.leader_state.nonces + 1);
        Nonce { cluster: self.state.cluster, term, number }
    }

    fn sealed(&self, name: &VmName, new: &VmSpec, keyring: &OpenKeyring) -> Option<Secrets> {
        keyring.seal(name, &new.secrets, self.nonce())
    }

    /// Secrets that do not change keep their sealed form, so that the VM needs no restart for them.
    fn sealed_for_update(&self, name: &VmName, new: &VmSpec, keyring: &OpenKeyring) -> Option<Secrets> {
        // A new leader may not have applied the newest secrets yet.
        if !self.is_up_to_date() {
            return None;
        }
        if self.has_proposed_spec_of(name) {
            return None;
        }
        // With another hypervisor, an operator could read the secrets of a VM that only admins may change.
        let known = self.state.vm(name).into_iter().flat_map(|vm| [vm.newest_spec(), &vm.spec]);
        let known = known.filter(|spec| spec.hypervisor == new.hypervisor);
        let known: Vec<_> =
            known.filter_map(|spec| Some((&spec.secrets, keyring.unseal(name, &spec.secrets)?))).collect();
        let secrets =
            known.first().map_or_else(|| new.secrets.clone(), |(_, open)| new.secrets.keeping(open));
        match known.iter().find(|(_, open)| *open == secrets) {
            Some((sealed, _)) => Some(Secrets::clone(sealed)),
            None => keyring.seal(name, &secrets, self.nonce()),
        }
    }

    /// Whether the log contains a spec of the VM that is not applied yet. Its secrets would be the ones to keep.
    fn has_proposed_spec_of(&self, vm: &VmName) -> bool {
        self.leader_state.proposals.iter().any(|proposal| match &proposal.purpose {
            Purpose::Client(ClientWrite { write, .. }) => matches!(
                &**write,
                Write::CreateVm { name, .. } | Write::UpdateVm { name, .. } | Write::ApplyVm { name, .. } if name == vm
            ),
            Purpose::Task(_) => false,
        })
    }

    /// VMs that wait with a higher priority get a host first.
    fn place_new(&self, vm: &Vm) -> Result<NodeId, Rejections> {
        let first = self.state.unplaced().next();
        let waits = first.is_some_and(|first| first.spec.scheduling.priority > vm.spec.scheduling.priority);
        if waits { Err(Rejections::new()) } else { self.state.place(vm, &Reservations::new()) }
    }

    /// The host for a VM that is to start or to move. Chosen here, so that all replicas apply the same
    /// choice.
    fn placement_for(&self, write: &Write) -> Placement {
        let placed = match write {
            Write::StartVm { name, .. } => {
                let is_free =
                    |vm: &&Vm| (vm.wanted == Wanted::Stopped || vm.has_ended()) && vm.assigned.is_none();
                self.state.vm(name).filter(is_free).map(|vm| self.place_new(vm))
            }
            Write::MoveVm { name, to, restart: false, live, .. } => {
                let runs = self.state.vm(name).filter(|vm| vm.assigned.is_some());
                runs.map(|vm| self.state.place_elsewhere(vm, *to, *live))
            }
            _ => None,
        };
        match placed {
            Some(Ok(node)) => Placement::On(node),
            Some(Err(hosts)) => Placement::NoHost(hosts),
            None => Placement::Unneeded,
        }
    }

    /// Answers a write that was applied. Without an answer, its placement no longer fitted the
    /// state.
    pub(super) fn finish_write(&mut self, write: ClientWrite, answer: Option<Answer>, ctx: &mut Context<'_>) {
        let Some(answer) = answer else {
            ctx.hit(Probe::DecidedAgain);
            if write.tries < TRIES_MAX {
                return self.leader_state.retries.push(ClientWrite { tries: write.tries + 1, ..write });
            }
            let what = RequestError::PLACEMENTS.into();
            let error = RequestError::Overloaded { what, max: u64::from(TRIES_MAX) };
            return ctx.answer(write.requester, Err(error));
        };
        match &answer {
            Err(RequestError::NoHostFits { .. }) => ctx.hit(Probe::NoRoom),
            Err(RequestError::StateFull { .. }) => ctx.hit(Probe::StateFull),
            Err(RequestError::GenerationConflict { .. }) => ctx.hit(Probe::GenerationConflict),
            Err(RequestError::SessionExpired { .. }) => ctx.hit(Probe::SessionExpired),
            Err(RequestError::HostBusy { .. }) => ctx.hit(Probe::HostBusy),
            _ => {}
        }
        ctx.answer(write.requester, reply(answer));
    }

    pub(super) fn retry_writes(&mut self, ctx: &mut Context<'_>) {
        for write in std::mem::take(&mut self.leader_state.retries) {
            self.write(write, ctx);
        }
    }

    /// The best voter to take over: reachable since the last quorum check, not lost, and with the
    /// longest log, in this order of importance.
    ///
    /// A failed transfer ends with a quorum check, after which no voter counts as reachable. So the
    /// `tried` voters come last, in their order. Otherwise a dead one could be chosen again and again.
    pub(crate) fn best_successor(&self, me: NodeId, tried: &[NodeId]) -> Option<NodeId> {
        let rank = |node: &NodeId| {
            let turn = tried.iter().position(|other| other == node);
            let progress = self.consensus.progress(*node);
            let (reachable, matched) = progress.map_or((false, 0), |p| (p.recent_active, p.matched));
            let is_available = self.state.hosts.get(node).is_some_and(|host| !host.lost);
            (Reverse(turn), reachable, is_available, matched, Reverse(*node))
        };
        self.consensus.log().membership().voters.iter().copied().filter(|node| *node != me).max_by_key(rank)
    }

    /// Begins to transfer leadership to `to`, or else to the best voter.
    pub(crate) fn transfer_leadership(&mut self, to: Option<NodeId>, ctx: &mut Context<'_>) -> Reply {
        let me = ctx.id();
        let voters = &self.consensus.log().membership().voters;
        let to = match to {
            Some(node) if !voters.contains(&node) => return Err(RequestError::NotAVoter { node }),
            Some(node) => node,
            None => self.best_successor(me, &[]).ok_or(RequestError::LastHost { node: me })?,
        };
        if to != me {
            ctx.hit(Probe::LeadershipTransferred);
            self.consensus.transfer_leader(to);
        }
        Ok(Response::Transferring { to })
    }
}

fn reply(answer: Answer) -> Reply {
    answer.map(|(revision, generation)| Response::Written { revision, generation })
}
