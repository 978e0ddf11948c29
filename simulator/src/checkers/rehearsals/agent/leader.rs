//! The leader: it changes the assignments as clients and the scheduler can, and records the host's reports.

use std::sync::Arc;

use blixard_node::hypervisor::{Run, VmReport};
use blixard_node::ids::{Epoch, Generation, NodeId, Revision, VmId};
use blixard_node::level::Level;
use blixard_node::message::{Assignment, Body, Heartbeat, HeartbeatAck};
use blixard_node::rng::Rng;
use blixard_node::secrets::{Sealed, Secrets};
use blixard_node::spec::{
    FailoverPolicy, HealthCheck, Isolation, Phase, Resources, RestartPolicy, VmName, VmSpec, Wanted,
};

use super::super::{MEMBERS, Verdict, assignment, message, rules};
use super::vm::Vm;
use super::{Play, any, secs};

pub(super) fn plan(at: u64, rng: &mut Rng) -> Assignment {
    let mut spec = VmSpec::new("sim", Resources { vcpus: 1, memory_mib: 1 });
    spec.failover = any(rng, [FailoverPolicy::Move, FailoverPolicy::Wait]);
    if rng.ratio(1, 6) {
        spec.secrets = Secrets::Sealed { names: vec!["key".into()], key: 1, sealed: Sealed::default() };
    }
    let name = VmName::new(format!("vm-{at}")).expect("a name");
    let mut plan = assignment(Run { vm: VmId(at + 1), epoch: Epoch(1) }, name, spec);
    update(&mut plan, rng);
    plan
}

pub(super) fn spec(assignment: &Assignment) -> &Arc<VmSpec> {
    assignment.spec.as_ref().expect("invariant: the script keeps all specs")
}

/// Changes what needs no restart.
fn update(plan: &mut Assignment, rng: &mut Rng) {
    let mut spec = VmSpec::clone(spec(plan));
    spec.restart = any(rng, [RestartPolicy::Always, RestartPolicy::OnFailure, RestartPolicy::Never]);
    if !plan.pinned {
        spec.on_isolation = any(rng, [None, Some(Isolation::Freeze), Some(Isolation::Stop)]);
    }
    if rng.ratio(1, 2) {
        let (boot_timeout, unhealthy_after) = (secs(any(rng, [3, 9])), secs(any(rng, [1, 5])));
        spec.health =
            rng.ratio(3, 4).then(|| HealthCheck { check: "ssh".into(), boot_timeout, unhealthy_after });
    }
    plan.spec = Some(spec.into());
}

/// Begins a generation. If it only `adjusts`, it is no order to start.
fn advance(plan: &mut Assignment, adjusts: bool) {
    plan.continues = plan.continues.or(Some(plan.generation)).filter(|_| adjusts);
    plan.generation.0 += 1;
    plan.ended &= adjusts;
}

impl Vm {
    fn place(&mut self, receives: bool, rng: &mut Rng) {
        let plan = &mut self.plan;
        if receives || plan.ended || plan.wanted == Wanted::Stopped {
            advance(plan, false);
        }
        if !receives && rng.ratio(1, 3) {
            advance(plan, false);
            let payload = plan.generation.0.to_string();
            (plan.spec, plan.artifact) = (Some(VmSpec { payload, ..VmSpec::clone(spec(plan)) }.into()), None);
        }
        if self.builds && (receives || rng.ratio(1, 3)) {
            plan.artifact.get_or_insert_with(|| "from another host".into());
        }
        self.epoch += 1;
        (plan.run.epoch, plan.wanted, plan.receives) = (Epoch(self.epoch), Wanted::Running, receives);
        (plan.sends_to, plan.paused, plan.has_volumes, self.is_placed) = (None, false, false, true);
    }

    fn record(&mut self, report: &VmReport) {
        let plan = &mut self.plan;
        if (report.run, report.generation) != (plan.run, plan.generation) {
            return;
        }
        plan.artifact = plan.artifact.take().or_else(|| report.artifact.clone());
        match report.phase {
            Phase::Running => plan.receives = false,
            Phase::Failed | Phase::Exited if plan.receives => self.is_placed = false,
            Phase::Exited if plan.wanted == Wanted::Running => {
                (plan.ended, plan.paused, plan.sends_to) = (true, false, None);
            }
            Phase::Stopped => self.is_placed = false,
            _ => {}
        }
    }
}

impl Play<'_> {
    /// Changes the plan for a VM, if the cluster can do that now.
    pub(super) fn direct(&mut self, at: usize, kind: u64) -> Option<&'static str> {
        let vm = Some(&mut self.vms[at]).filter(|vm| !vm.plan.purge)?;
        let plan = &mut vm.plan;
        let runs = plan.wanted == Wanted::Running && !plan.ended;
        self.revision += 1;
        Some(match kind {
            1 if self.rng.ratio(1, 3) => {
                advance(plan, false);
                plan.has_left = !vm.is_placed || plan.receives || !plan.pinned && self.rng.ratio(1, 2);
                (plan.wanted, plan.purge, plan.sends_to) = (Wanted::Stopped, true, None);
                (plan.receives, vm.is_placed) = (false, true);
                "a VM is deleted"
            }
            _ if !vm.is_placed => {
                vm.place(self.rng.ratio(1, 3), self.rng);
                if vm.plan.receives { "a VM moves here" } else { "a VM is assigned" }
            }
            2 if !plan.pinned => {
                vm.is_placed = false;
                "a VM is taken from the host"
            }
            3 | 4 => {
                advance(plan, true);
                update(plan, self.rng);
                "a VM gets new policies"
            }
            _ if plan.receives => return None,
            0 | 5 if !runs => {
                advance(plan, false);
                plan.wanted = Wanted::Running;
                "a VM is started"
            }
            5 | 6 if runs => {
                if kind == 5 {
                    advance(plan, false);
                }
                (plan.wanted, plan.sends_to, plan.paused) = (Wanted::Stopped, None, false);
                "a VM is stopped, or has to make room"
            }
            7 if runs => {
                advance(plan, true);
                plan.paused ^= true;
                "a VM is paused or resumed"
            }
            0 | 8 if plan.sends_to.take().is_some() => "a move is cancelled",
            8 | 9 if runs && vm.guest.is_some() => {
                advance(plan, false);
                vm.epoch += 1;
                plan.sends_to = Some((MEMBERS[1], Epoch(vm.epoch)));
                "a VM moves away"
            }
            10 if matches!(spec(plan).secrets, Secrets::Sealed { .. }) => {
                let secrets = Secrets::Open([("key".into(), vec![1].into())].into());
                plan.spec = Some(VmSpec { secrets, ..VmSpec::clone(spec(plan)) }.into());
                // No entry of the log says so.
                self.revision -= 1;
                "a leader can open the secrets of a VM"
            }
            _ => return None,
        })
    }

    fn record(&mut self, beat: &Heartbeat) {
        let is_prompt = self.rng.ratio(2, 3);
        for vm in &mut self.vms {
            let before = (vm.is_placed, vm.plan.clone());
            if is_prompt {
                beat.reports.iter().for_each(|report| vm.record(report));
                vm.plan.has_volumes |= self.recorded.of(&vm.plan.name).is_some() && !vm.plan.receives;
            }
            let (plan, spec) = (&vm.plan, spec(&vm.plan));
            let stays = plan.has_volumes || spec.failover == FailoverPolicy::Wait;
            vm.plan.pinned = stays && spec.on_isolation.is_none() && !plan.receives && !plan.has_left;
            self.revision += u64::from(before.0 != vm.is_placed || before.1 != vm.plan);
        }
        beat.volumes.iter().for_each(|volumes| self.recorded = volumes.clone());
    }

    pub(super) fn serve(&mut self, from: NodeId, beat: &Heartbeat) -> Verdict {
        let (now, had_lease) = (self.now(), self.host.lease.is_some());
        if now < self.silent_until || !had_lease && beat.assignments_revision != Revision(0) {
            return Ok(());
        }
        self.record(beat);
        let collected = beat.collected.as_deref().unwrap_or_default();
        let has_lost_part = self.host.part.drain(..).any(|sent| !collected.contains(&sent));
        rules(&[(has_lost_part, "forgets the specs of a part")])?;
        let is_behind = beat.assignments_revision.0 != self.revision;
        let mut assignments: Option<Vec<_>> = is_behind.then(|| {
            let plans = self.vms.iter().filter(|vm| vm.is_placed).map(|vm| &vm.plan);
            plans
                .map(|plan| shortened(plan, if had_lease { &beat.reports } else { &[] }, collected))
                .collect()
        });
        let is_part = assignments.as_mut().is_some_and(|all| self.make_part(all, beat));
        if is_behind && !is_part {
            self.vms.iter_mut().for_each(|vm| vm.tell(now));
        }
        if had_lease || !is_part {
            self.host.lease = self.host.lease.max(Some(beat.sent + self.ttl));
        }
        (self.host.kill_grace, self.host.was_served) = (self.kill_grace, true);
        let ack = HeartbeatAck {
            nonce: beat.nonce,
            sent: beat.sent,
            ttl: self.ttl,
            revision: Revision(self.revision),
            assignments,
            members: Vec::new(),
            kill_grace: self.kill_grace,
            level: Some(Level::NEWEST),
            volumes: Some(self.recorded.hash()),
            wake: None,
        };
        self.give(message(from, Body::HeartbeatAck(Box::new(ack))));
        Ok(())
    }

    /// Sometimes leaves out a spec that the host cannot have. Returns whether it did.
    fn make_part(&mut self, assignments: &mut [Assignment], beat: &Heartbeat) -> bool {
        let is_new = |plan: &&mut Assignment| {
            let mut told = self.vms.iter().filter_map(|vm| vm.known.told.as_ref());
            !told.any(|told| key(told) == key(plan))
                && !beat.collected.iter().flatten().any(|it| *it == key(plan))
        };
        // In bursts, the next heartbeat may be older than the part.
        let is_its_turn =
            self.burst_every.is_none() && beat.nonce.sequence.wrapping_add(self.revision).is_multiple_of(5);
        let Some(missing) = assignments.iter_mut().find(is_new).filter(|_| is_its_turn) else { return false };
        missing.spec = None;
        self.host.part = assignments.iter().filter(|sent| sent.spec.is_some()).map(key).collect();
        true
    }
}

fn key(assignment: &Assignment) -> (Run, Generation) {
    (assignment.run, assignment.generation)
}

/// Leaves out a spec that the host has.
fn shortened(plan: &Assignment, reports: &[VmReport], collected: &[(Run, Generation)]) -> Assignment {
    let has_it = collected.contains(&key(plan))
        || reports.iter().any(|report| (report.run, report.generation) == key(plan));
    Assignment { spec: plan.spec.clone().filter(|spec| !has_it || !spec.secrets.is_empty()), ..plan.clone() }
}
