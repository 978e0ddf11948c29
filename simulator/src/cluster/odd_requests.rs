//! Requests that the usual clients never send: rare reads, values at their limits, mistakes of operators, and
//! retries that come very late. Nobody waits for their answers, but the checkers see them.

use std::collections::BTreeSet;
use std::sync::Arc;

use blixard_node::ids::{ClientId, Generation, NodeId, RequestId, Revision, Ticket};
use blixard_node::request::{Consistency, Read, Request, VmPage, Write};
use blixard_node::rng::Rng;
use blixard_node::spec::{Phase, VmName};
use blixard_node::state::Vm;

use super::Cluster;
use super::host::private_key;
use crate::engine::Simulation;
use crate::scenario::RareEvent;
use crate::workload::{draw, limits};

/// The first ticket. Those of people come after these, and the clients' before them.
const TICKETS: u64 = 1 << 60;
/// The number of requests of one fault.
const REQUESTS: usize = 8;
/// The number of requests in a burst. A turn takes fewer.
const BURST: usize = 300;

/// The most VMs of clients that one fault changes.
const DISTURBED_MAX: usize = 3;

/// The ID of no host.
const NOBODY: NodeId = NodeId(999);

impl Simulation<'_, Cluster> {
    /// Sends a few requests at once. The new writes among them share a session, and may overtake each other.
    pub(super) fn send_odd_requests(&mut self, rng: &mut Rng) {
        if rng.ratio(1, 32) {
            return self.send_burst(rng);
        }
        self.disturb_vms(rng);
        let (client, born) = (ClientId(rng.u64()), self.system.checkers.newest_revision());
        for sequence in 1..=REQUESTS as u64 {
            let id = RequestId { client, sequence, born };
            let request =
                if rng.ratio(1, 5) { self.late_retry(rng) } else { Some(self.odd_request(id, rng)) };
            if let Some(request) = request {
                self.ask_anybody(request, rng);
            }
        }
    }

    /// Sends a request once, to any node.
    pub(super) fn ask_anybody(&mut self, request: Request, rng: &mut Rng) {
        if let Some(to) = rng.pick(&self.system.askable).copied() {
            self.system.odd_requests += 1;
            self.ask(to, Ticket(TICKETS + self.system.odd_requests), 0, request);
        }
    }

    /// A host has written a part of a snapshot. If it receives that one, a backup makes it write its own as well.
    pub(super) fn maybe_ask_for_backup(&mut self, number: usize) {
        let host = &self.hosts[number];
        let Some((process, rules)) = host.process.as_ref().zip(host.own.rules.as_ref()) else { return };
        let (to, from) = (host.node, process.node().revision());
        // The next part of its own snapshot would be due at once.
        let receives = process.deadline().is_none_or(|due| due > rules.began);
        if receives
            && !self.is_healed()
            && self.system.askable.contains(&to)
            && self.rare_events.fires(RareEvent::ClientAsksForBackup, number)
        {
            self.system.odd_requests += 1;
            self.ask(to, Ticket(TICKETS + self.system.odd_requests), 0, Request::Backup { from });
        }
    }

    /// Changes one VM in each situation that the cluster has now. Clients choose by name, and seldom meet a VM in a
    /// situation that is short or rare.
    fn disturb_vms(&mut self, rng: &mut Rng) {
        let Some(state) = self.system.checkers.state() else { return };
        let situation = |vm: &Vm| {
            (vm.phase as u8, vm.deleting, vm.moves_to.is_some(), vm.receiver.is_some(), vm.artifact.is_some())
        };
        let mut names = self.vms_of_clients(|_| true);
        rng.shuffle(&mut names);
        let mut seen = BTreeSet::new();
        names.retain(|name| seen.insert(situation(&state.vms[name])));
        // The rarest situations come last. Requests do not pile up while the cluster does not answer.
        for name in
            names.into_iter().rev().take(DISTURBED_MAX.saturating_sub(self.system.clients.guests_busy()))
        {
            let generation = None;
            self.write_once(match rng.below(6) {
                0 => Write::StartVm { name, generation },
                1 => Write::StopVm { name, generation },
                2 => Write::UpdateVm {
                    spec: draw::spec(&self.scenario.workload, &name, rng),
                    name,
                    generation,
                },
                3 => Write::DeleteVm { name, generation, keep_volumes: rng.ratio(1, 4) },
                _ => Write::MoveVm {
                    name,
                    generation,
                    to: None,
                    restart: rng.ratio(1, 4),
                    live: rng.ratio(1, 2),
                },
            });
        }
    }

    /// Lets the same read arrive many times at once.
    fn send_burst(&mut self, rng: &mut Rng) {
        let backup = Request::Backup { from: self.system.checkers.newest_revision() };
        let request = if rng.ratio(1, 4) { backup } else { self.odd_read(rng) };
        let Some(to) = rng.pick(&self.system.askable).copied() else { return };
        let Some(host) = self.home_of(to) else { return };
        for _ in 0..BURST {
            self.system.odd_requests += 1;
            let ticket = Ticket(TICKETS + self.system.odd_requests);
            self.trace_request(to, ticket, 0, &request);
            self.on_request(host, to, ticket, Box::new(request.clone()));
        }
    }

    pub(super) fn odd_request(&self, id: RequestId, rng: &mut Rng) -> Request {
        match rng.below(24) {
            0 => Request::TransferLeader { to: Some(self.any_node(rng)) },
            1 => Request::Backup { from: Revision(id.born.0.saturating_sub(rng.below(3))) },
            2..=4 => Request::Write { id, write: self.mistake(rng) },
            5..=14 => Request::Write { id, write: self.odd_write(rng) },
            _ => self.odd_read(rng),
        }
    }

    /// A member, a former one, or a node that never was one.
    fn any_node(&self, rng: &mut Rng) -> NodeId {
        NodeId(rng.between(1, self.system.homes.len() as u64))
    }

    /// A write that was applied before, or another one under its ID.
    fn late_retry(&self, rng: &mut Rng) -> Option<Request> {
        let ages = 1 << rng.below(10);
        let (id, write) = self.system.checkers.applied_write(rng.below(ages) as usize)?;
        let mut write = write.clone();
        if rng.ratio(1, 3) {
            change_one_field(&mut write, rng);
        }
        Some(Request::Write { id, write })
    }

    /// A write about a host that takes no host away from the cluster.
    fn mistake(&self, rng: &mut Rng) -> Write {
        let lost = self.vms_of_clients(|vm| vm.phase == Phase::Lost);
        if let Some(name) = rng.pick(&lost).filter(|_| rng.ratio(1, 2)).cloned() {
            return Write::ChooseVolumes { name, node: self.any_node(rng), generation: None };
        }
        match rng.below(5) {
            0 => Write::RemoveHost { node: if self.hosts.len() == 1 { self.hosts[0].node } else { NOBODY } },
            1 => Write::MarkHostLost { node: NOBODY },
            2 => Write::ChooseVolumes { name: odd_name(rng), node: NOBODY, generation: None },
            3 => Write::SetRecoveryKey { key: private_key(NodeId(NOBODY.0 + rng.below(2))).public() },
            _ => {
                let reason = "x".repeat([0, 256, 257][rng.below(3) as usize]);
                Write::CordonHost { node: self.any_node(rng), cordoned: rng.ratio(1, 4), reason }
            }
        }
    }

    fn odd_write(&self, rng: &mut Rng) -> Write {
        let name = odd_name(rng);
        let generation = rng.ratio(1, 4).then(|| Generation([0, 1, 2, u64::MAX][rng.below(4) as usize]));
        let mut spec = draw::spec(&self.scenario.workload, &name, rng);
        limits::stretch(Arc::make_mut(&mut spec), rng);
        match rng.below(12) {
            0..=2 => Write::CreateVm { name, spec },
            3 => Write::UpdateVm { name, generation, spec },
            4 => {
                let current = self.system.checkers.state().and_then(|state| state.vm(&name));
                let same = current.map(|vm| vm.spec.clone()).filter(|spec| spec.secrets.is_empty());
                Write::UpdateVm { name, generation, spec: same.unwrap_or(spec) }
            }
            5 | 6 => Write::StartVm { name, generation },
            7 => Write::StopVm { name, generation },
            8 => Write::ApplyVm { name, generation, spec },
            9 => Write::PauseVm { name, generation, paused: false },
            _ => Write::DeleteVm { name, generation, keep_volumes: rng.ratio(1, 4) },
        }
    }

    fn odd_read(&self, rng: &mut Rng) -> Request {
        let of_client = VmName::new(format!("vm-{}", rng.below(self.scenario.workload.vms))).ok();
        let name = of_client.filter(|_| rng.ratio(3, 4)).unwrap_or_else(|| odd_name(rng));
        let size = [0, 1, 3_000, u64::MAX][rng.below(4) as usize];
        let read = match rng.below(7) {
            0 => Read::GetVm { name },
            1 => Read::VmEvents { name },
            2 => Read::Volumes { vm: rng.ratio(1, 2).then_some(name) },
            3 => Read::Changes { max: size as u32 },
            4 => {
                let after = rng.ratio(1, 2).then_some(name);
                Read::ListVms(VmPage { after, bytes_max: Some(size), without_payloads: rng.ratio(1, 2) })
            }
            _ => Read::ClusterStatus,
        };
        let consistency = if rng.ratio(1, 3) { Consistency::Stale } else { Consistency::Linearizable };
        Request::Read { read, consistency }
    }
}

/// The shortest name, the longest one, or one that all names of the clients begin with.
fn odd_name(rng: &mut Rng) -> VmName {
    let names = ["0".into(), "z".repeat(VmName::LEN_MAX), "vm".into()];
    VmName::new(names[rng.below(3) as usize].clone()).expect("a name")
}

fn change_one_field(write: &mut Write, rng: &mut Rng) {
    match write {
        Write::CreateVm { spec, .. } | Write::UpdateVm { spec, .. } | Write::ApplyVm { spec, .. } => {
            let secrets = spec.secrets.clone();
            limits::stretch(Arc::make_mut(spec), rng);
            // The cluster keeps nothing by which it could compare their values.
            Arc::make_mut(spec).secrets = secrets;
        }
        Write::StartVm { generation, .. } | Write::StopVm { generation, .. } => {
            *generation = generation.xor(Some(Generation(1)));
        }
        Write::DeleteVm { keep_volumes: flag, .. }
        | Write::CordonHost { cordoned: flag, .. }
        | Write::PauseVm { paused: flag, .. } => {
            *flag ^= true;
        }
        Write::MoveVm { live, restart, .. } => *(if rng.ratio(1, 2) { live } else { restart }) ^= true,
        _ => *write = Write::RemoveHost { node: NOBODY },
    }
}
