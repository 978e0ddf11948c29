//! The builds and volumes of a host. They survive a reboot.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::hypervisor::{Done, HypervisorError, Run};
use blixard_node::ids::VmId;
use blixard_node::rng::Rng;
use blixard_node::space::KeptVolumes;
use blixard_node::spec::{VmName, VmSpec};
use blixard_node::state::hash::hash_of;
use blixard_node::time::{Time, WallMs};

use super::{Answer, Call, SimHypervisor};
use crate::backends::hypervisor::{Fact, build_hash};

/// The stream that decides which VMs are built. It is the same on every host.
const BUILT: u64 = 0xb01d;
/// The stream that decides which VMs have volumes.
const WITH_VOLUMES: u64 = 0xd15c;

/// The builds and volumes of the host.
#[derive(Debug, Default)]
pub(super) struct Building {
    /// The VMs that were prepared on this host.
    prepared: BTreeMap<VmId, Prepared>,
    /// A build locks the store until then.
    locked_until: Time,
    /// The VMs whose volumes are replaced by those of another host. They do not start meanwhile.
    locked: BTreeSet<VmId>,
    /// The last run of each VM that has arrived from another host.
    pub(super) arrived: BTreeMap<VmId, Run>,
    /// The disk for builds, volumes and records is full until then.
    full_until: Time,
}

#[derive(Debug)]
struct Prepared {
    name: VmName,
    /// The time at which the last run began that wrote to the volumes, or that of their creation. `None` if
    /// the VM has none.
    volumes: Option<Time>,
    /// The hash of the spec that it was made from.
    spec: u64,
    /// The artifact that the hosts agreed on. A start with another one is refused.
    asked: Option<String>,
    /// The artifact on this host, if the VM is built.
    artifact: Option<String>,
}

impl SimHypervisor {
    /// The VMs with a build or volumes on this host.
    pub fn prepared(&self) -> impl Iterator<Item = VmId> {
        self.building.prepared.keys().copied()
    }

    pub(super) fn prepare(
        &mut self,
        now: Time,
        call: Call,
        (run, name): (Run, &VmName),
        spec: &VmSpec,
        pinned: Option<&str>,
    ) {
        if let Some(error) = unknown(spec) {
            return self.answer(now, call, Err(error));
        }
        let mut takes = self.faults.prepare.draw(&mut self.rng);
        if self.happens("hypervisor.prepare_slow", self.faults.prepare_slow) {
            takes = takes + self.faults.prepare_slow_by.draw(&mut self.rng);
        }
        let fails = self.happens("hypervisor.prepare_fails", self.faults.prepare_fails);
        let begins = now.max(self.building.locked_until);
        if begins > now {
            self.count("hypervisor.prepare_waited_for_lock");
        }
        if self.happens_rarely("hypervisor.prepare_locks", self.faults.prepare_locks) {
            takes = takes + self.faults.prepare_slow_by.draw(&mut self.rare_rng);
            self.building.locked_until = begins + takes;
        }
        if self.happens_rarely("hypervisor.no_space", self.faults.no_space) {
            self.building.full_until = now + self.faults.no_space_for.draw(&mut self.rare_rng);
        }
        let answer = if fails {
            Err(prepare_error("the build failed"))
        } else if now < self.building.full_until {
            let what = if self.rare_rng.ratio(1, 2) { "the build's folder" } else { "the volumes' folder" };
            Err(prepare_error(&format!("no space left on device in {what}")))
        } else if self.happens_rarely("hypervisor.prepare_times_out", self.faults.prepare_times_out) {
            takes = takes + self.faults.prepare_slow_by.draw(&mut self.rare_rng);
            Err(prepare_error("the build took too long and was ended"))
        } else {
            self.build(now, (run, name), spec, pinned)
        };
        self.answer(begins + takes, call, answer);
    }

    /// Builds the VM. All hosts get the same artifact, unless this build is not reproducible.
    fn build(
        &mut self,
        now: Time,
        (run, name): (Run, &VmName),
        spec: &VmSpec,
        pinned: Option<&str>,
    ) -> Answer {
        let own = self.is_built(run.vm).then(|| artifact_of(run.vm, build_hash(spec)));
        let differs =
            own.is_some() && self.happens_rarely("hypervisor.builds_differ", self.faults.builds_differ);
        let built = match (own, pinned) {
            (Some(own), _) if differs => Some(format!("{own}-as-on-{}", self.host)),
            (Some(_), Some(pinned)) if pinned.starts_with("sim-") => Some(pinned.to_owned()),
            (own, _) => own,
        };
        if let Some(pinned) = pinned
            && built.as_deref() != Some(pinned)
        {
            // A backend may notice that this is another artifact, or leave that to the agent.
            if !differs || self.rare_rng.ratio(1, 2) {
                let built = built.as_deref().unwrap_or("nothing");
                return Err(prepare_error(&format!(
                    "{pinned} was agreed upon, and this host builds {built}"
                )));
            }
        }
        let asked = pinned.map(str::to_owned).or_else(|| built.clone());
        let old = self.building.prepared.get(&run.vm).and_then(|prepared| prepared.volumes);
        let has_volumes = self.faults.volumes.draw(&mut Rng::new(run.vm.0, WITH_VOLUMES));
        let volumes = old.or(has_volumes.then_some(now));
        let name = name.clone();
        let prepared = Prepared { name, volumes, spec: build_hash(spec), asked, artifact: built.clone() };
        self.building.prepared.insert(run.vm, prepared);
        Ok(Done::Prepared { artifact: built, keeps_volumes: volumes.is_some() })
    }

    /// The volumes of all VMs on this host.
    pub fn kept_volumes(&self) -> Vec<KeptVolumes> {
        let kept = |prepared: &Prepared| {
            let written = WallMs(prepared.volumes?.0 / 1_000_000);
            let volumes = KeptVolumes { vm: prepared.name.clone(), bytes: 1 << 30, written };
            Some((prepared.name.clone(), volumes))
        };
        let kept: BTreeMap<_, _> = self.building.prepared.values().filter_map(kept).collect();
        kept.into_values().collect()
    }

    /// The time of the last write to the volumes of a VM, unless it runs here.
    pub fn volumes_of_stopped(&self, vm: VmId) -> Option<Time> {
        if self.epoch_on_host(vm).is_some() { None } else { self.volumes_written(vm) }
    }

    pub(super) fn volumes_written(&self, vm: VmId) -> Option<Time> {
        self.building.prepared.get(&vm)?.volumes
    }

    /// Begins to replace the volumes of a VM that does not run here.
    pub fn lock_volumes(&mut self, vm: VmId) -> bool {
        self.attached && self.epoch_on_host(vm).is_none() && self.building.locked.insert(vm)
    }

    /// Ends that. Returns whether the new volumes are here.
    pub fn unlock_volumes(&mut self, vm: VmId, name: &VmName, new: Option<Time>) -> bool {
        let is_locked = self.building.locked.remove(&vm);
        let new = new.filter(|_| is_locked && self.has_space(self.clock.true_now()));
        new.inspect(|written| self.replace_volumes(vm, name, *written)).is_some()
    }

    /// The process that copied volumes is dead.
    pub(super) fn unlock_all_volumes(&mut self) {
        self.building.locked.clear();
    }

    pub(super) fn replace_volumes(&mut self, vm: VmId, name: &VmName, written: Time) {
        let new = || Prepared { name: name.clone(), volumes: None, spec: 0, asked: None, artifact: None };
        self.building.prepared.entry(vm).or_insert_with(new).volumes = Some(written);
    }

    fn is_built(&self, vm: VmId) -> bool {
        self.faults.builds.draw(&mut Rng::new(vm.0, BUILT))
    }

    /// Why the VM cannot be started as the hosts agreed. None if it can.
    pub(super) fn check_prepared(
        &self,
        now: Time,
        run: Run,
        spec: &VmSpec,
        pinned: Option<&str>,
    ) -> Option<HypervisorError> {
        if let Some(error) = unknown(spec) {
            return Some(error);
        }
        if self.building.locked.contains(&run.vm) {
            return Some(prepare_error("its volumes are being replaced"));
        }
        match self.building.prepared.get(&run.vm) {
            None => Some(prepare_error("the VM was not prepared on this host")),
            Some(prepared) if prepared.spec != build_hash(spec) => {
                Some(prepare_error("another spec of the VM was prepared on this host"))
            }
            Some(prepared) if prepared.asked.as_deref() != pinned => {
                let (prepared, pinned) =
                    (prepared.artifact.as_deref().unwrap_or("nothing"), pinned.unwrap_or("nothing"));
                Some(prepare_error(&format!("this host has built {prepared}, not {pinned}")))
            }
            Some(_) if now < self.building.full_until => {
                Some(super::start_error("no space left on device for the run's record"))
            }
            Some(_) => None,
        }
    }

    /// Records the artifact that a run executes, and whether it uses volumes.
    pub(super) fn record_artifact(&mut self, now: Time, run: Run) {
        let volumes = self.building.prepared.get_mut(&run.vm).and_then(|prepared| prepared.volumes.as_mut());
        if let Some(written) = volumes.map(|volumes| std::mem::replace(volumes, now)) {
            self.record(now, Fact::UsesVolumes { run, written });
        }
        if let Some(Prepared { artifact: Some(artifact), .. }) = self.building.prepared.get(&run.vm) {
            let artifact = hash_of(artifact.as_str());
            self.record(now, Fact::Executes { run, artifact });
        }
        if let Some(Prepared { spec, artifact, .. }) = self.building.prepared.get(&run.vm) {
            let is_built_from_spec =
                artifact.as_ref().is_none_or(|built| built.starts_with(&artifact_of(run.vm, *spec)));
            self.record(now, Fact::Boots { run, spec: *spec, is_built_from_spec });
        }
    }

    /// Whether there is space to record the end of a run.
    pub(super) fn has_space(&self, now: Time) -> bool {
        now >= self.building.full_until
    }

    pub(super) fn heal_building(&mut self) {
        self.building.locked_until = Time(0);
        self.building.full_until = Time(0);
    }

    pub(super) fn purge(&mut self, now: Time, call: Call, run: Run) {
        if let Some(epoch) = self.epoch_on_host(run.vm) {
            return self.answer(now, call, Err(HypervisorError::AlreadyRunning { epoch }));
        }
        if self.happens_rarely("hypervisor.purge_fails", self.faults.purge_fails) {
            let reason = "simulated: a volume is busy".into();
            return self.answer(now, call, Err(HypervisorError::Uncertain { reason }));
        }
        self.building.prepared.remove(&run.vm);
        self.record(now, Fact::Purged { run });
        self.answer(now, call, Ok(Done::Purged));
    }
}

fn artifact_of(vm: VmId, spec_hash: u64) -> String {
    format!("sim-{:016x}", hash_of(&(vm, spec_hash)))
}

fn unknown(spec: &VmSpec) -> Option<HypervisorError> {
    let name = &spec.hypervisor;
    (name != "sim").then(|| HypervisorError::NoBackend { name: name.clone() })
}

fn prepare_error(reason: &str) -> HypervisorError {
    HypervisorError::Prepare { reason: format!("simulated: {reason}") }
}
