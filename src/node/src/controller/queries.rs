//! Reads of the replicated state as this node has it.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use super::Controller;
use crate::access::{Caller, Person, PersonName, SEPARATED, UserRole};
use crate::codec;
use crate::context::Context;
use crate::error::RequestError;
use crate::ids::{NodeId, Revision};
use crate::level::Level;
use crate::request::{ClusterView, MemberView, PersonView, Read, Reply, Response, Role, VmPage, VmView};
use crate::secrets::{OpenKeyring, Secrets};
use crate::spec::{VmName, VmSpec};
use crate::state::scheduler::Reservations;
use crate::state::{Host, State, Vm};
use crate::time::Time;

/// The size of lists after which a turn makes no further ones. The node does nothing else meanwhile.
const LISTED_BYTES_MAX: u64 = 8 << 20;

/// The most VMs in a list whose reason says what each host lacks. To find out takes as long as the cluster
/// has hosts.
const EXPLAINED_MAX: usize = 64;

impl Controller {
    pub(crate) fn read(&self, caller: Option<Caller>, read: &Read, ctx: &mut Context<'_>) -> Reply {
        let Some(state) = &self.state else { return Err(RequestError::NoLeader) };
        let identity = state.permit(caller, read.needs())?;
        let hides_payloads = identity.role == UserRole::Viewer;
        let revision = state.revision;
        let vm = |name: &VmName| {
            state.vms.get(name).ok_or_else(|| RequestError::VmNotFound { name: name.clone() })
        };
        match read {
            Read::GetVm { name } => {
                let vm = vm(name)?;
                let mut view = explained(vm, state);
                view.lacks = state.lacks(vm);
                if hides_payloads {
                    hide_payloads(&mut view);
                }
                Ok(Response::Vm { revision, vm: Box::new(view) })
            }
            Read::VmEvents { name } => {
                Ok(Response::Events { revision, events: vm(name)?.transitions.iter().cloned().collect() })
            }
            Read::ListVms(page) => {
                let listed = &mut ctx.me.listed_bytes;
                if *listed >= LISTED_BYTES_MAX {
                    let what = "the list of answers with many VMs".into();
                    return Err(RequestError::Overloaded { what, max: LISTED_BYTES_MAX });
                }
                list(state, page, page.without_payloads || hides_payloads, listed)
            }
            Read::Volumes { vm } => {
                Ok(Response::Volumes { revision, volumes: state.volume_views(vm.as_ref()) })
            }
            Read::ClusterStatus => {
                Ok(Response::Cluster(Box::new(self.cluster_view(state, ctx.id(), ctx.now.boot))))
            }
            Read::People => {
                let view = |(name, person): (&PersonName, &Person)| PersonView {
                    name: name.clone(),
                    role: person.role,
                    login_until: person.login_until,
                };
                Ok(Response::People { revision, people: state.people.iter().map(view).collect() })
            }
            Read::Changes { max } => {
                let changes = state.changes.iter();
                let skipped = changes.len().saturating_sub(*max as usize);
                Ok(Response::Changes { revision, changes: changes.skip(skipped).cloned().collect() })
            }
            Read::Route(to) => Ok(Response::Route { revision, route: state.route(to) }),
            Read::ChangedSecrets { name, secrets } => {
                let vm = vm(name)?;
                if !SEPARATED.contains(&vm.newest_spec().hypervisor.as_str()) {
                    state.permit(caller, UserRole::Admin)?;
                }
                secrets.validate().map_err(|reason| RequestError::InvalidSpec { reason })?;
                let me = ctx.id();
                let names =
                    ctx.confidentially(|key| changed_secrets(vm, secrets, state.keyring.open(me, key)));
                Ok(Response::ChangedSecrets { revision, names })
            }
            Read::Caller => Ok(Response::Caller { name: identity.name, role: identity.role }),
        }
    }

    pub(crate) fn cluster_view(&self, state: &State, answered_by: NodeId, now: Time) -> ClusterView {
        let members =
            state.hosts.iter().map(|(node, host)| self.member_view(*node, host, state, now)).collect();
        ClusterView {
            cluster: state.cluster,
            answered_by,
            leader: self.leader(),
            term: self.consensus.term(),
            revision: Revision(self.applied),
            level: state.level,
            next_id: Some(state.next_id()),
            lost_after: Some(state.settings.lost_after()),
            members,
        }
    }

    fn member_view(&self, node: NodeId, host: &Host, state: &State, now: Time) -> MemberView {
        let membership = self.membership();
        let role = if self.leader() == Some(node) {
            Role::Leader
        } else if membership.voters.contains(&node) || membership.voters_outgoing.contains(&node) {
            Role::Voter
        } else if membership.contains(node) {
            Role::Learner
        } else {
            Role::Worker
        };
        let leases = self.leader_state.as_ref().map(|leader| &leader.leases);
        let last_heartbeat = leases.and_then(|leases| leases.last_heartbeat(node));
        let lost_at = leases.and_then(|leases| leases.lost_at(node, &state.settings)).filter(|_| !host.lost);
        let progress = self.consensus.progress(node);
        MemberView {
            node,
            incarnation: host.incarnation,
            address: host.spec.address.clone(),
            role,
            healthy: !host.lost,
            awaited: host.awaited,
            cordoned: host.cordoned,
            cordon_reason: host.cordon_reason.clone(),
            level: host.spec.level(),
            leaving: host.leaving,
            capacity: host.spec.capacity,
            used: host.used,
            labels: host.spec.clone().announcing(Level::FIRST).with_key(None).labels,
            last_contact: last_heartbeat.map(|at| now.since(at)),
            lost_in: lost_at.map(|at| at.since(now)),
            lag: progress.map(|progress| self.consensus.last_index().saturating_sub(progress.matched)),
            vms: host.vms.len() as u64,
            stranded: self
                .leader_state
                .as_ref()
                .map_or_else(Vec::new, |leader| leader.survey.stranded(node).to_vec()),
        }
    }
}

/// A VM as clients see it. If no host can take it, its reason says what each host lacks.
fn explained(vm: &Vm, state: &State) -> VmView {
    let mut view = vm.view();
    if state.is_unplaced(vm)
        && let Err(hosts) = state.place(vm, &Reservations::new())
    {
        view.reason = RequestError::NoHostFits { name: vm.name.clone(), hosts }.to_string();
    }
    view
}

/// A page of the list of VMs. It ends before the VM that would make it too large.
fn list(state: &State, page: &VmPage, without_payloads: bool, listed: &mut u64) -> Reply {
    let begin = page.after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
    let bytes_max = page.bytes_max.unwrap_or(VmPage::BYTES_MAX).min(VmPage::BYTES_MAX);
    let (mut vms, mut bytes) = (Vec::<VmView>::new(), 0);
    let mut explanations = EXPLAINED_MAX;
    let mut next = None;
    for (_, vm) in state.vms.range::<VmName, _>((begin, Bound::Unbounded)) {
        let explains = explanations > 0 && state.is_unplaced(vm);
        explanations -= usize::from(explains);
        let mut view = if explains { explained(vm, state) } else { vm.view() };
        if without_payloads {
            hide_payloads(&mut view);
        }
        bytes += codec::vm_view_len(&view) + VmPage::VM_OVERHEAD;
        if bytes > bytes_max
            && let Some(last) = vms.last()
        {
            next = Some(last.name.clone());
            break;
        }
        vms.push(view);
    }
    *listed += bytes;
    if next.is_some() && page.bytes_max.is_none() {
        let what = "one answer with all VMs (list them in pages)".into();
        return Err(RequestError::Overloaded { what, max: bytes_max });
    }
    Ok(Response::Vms { revision: state.revision, vms, next })
}

/// The names of the secrets that differ from `new`. All differ if this node cannot open them.
fn changed_secrets(vm: &Vm, new: &Secrets, keyring: Option<OpenKeyring>) -> Vec<String> {
    let sealed = &vm.newest_spec().secrets;
    let old = keyring.and_then(|keyring| keyring.unseal(&vm.name, sealed)).unwrap_or_default();
    let new = new.keeping(&old);
    let names: BTreeSet<&str> = sealed.names().chain(new.names()).collect();
    names
        .into_iter()
        .filter(|name| old.get(name).is_none_or(|old| Some(old) != new.get(name)))
        .map(String::from)
        .collect()
}

fn hide_payloads(view: &mut VmView) {
    let next = view.rollout.as_mut().and_then(|rollout| rollout.spec.as_mut());
    for spec in next.into_iter().chain([&mut view.spec]) {
        *spec = without_payload(spec.clone());
    }
}

/// A copy of a spec without its payload. The fields are copied one by one, because a payload can be
/// large.
fn without_payload(spec: Arc<VmSpec>) -> Arc<VmSpec> {
    if spec.payload.is_empty() {
        return spec;
    }
    Arc::new(VmSpec {
        resources: spec.resources,
        requires: spec.requires.clone(),
        restart: spec.restart,
        failover: spec.failover,
        local_volume: spec.local_volume,
        hypervisor: spec.hypervisor.clone(),
        payload: String::new(),
        ports: spec.ports.clone(),
        secrets: spec.secrets.clone(),
        on_isolation: spec.on_isolation,
        scheduling: spec.scheduling.clone(),
        health: spec.health.clone(),
        balloon_mib: spec.balloon_mib,
        private_network: spec.private_network,
    })
}
