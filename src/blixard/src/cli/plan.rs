//! The way from a VM's current state to that of its file, for `run`, `apply`, `vm update` and `vm edit`.

mod diff;

use blixard_node::error::RequestError;
use blixard_node::level::Level;
use blixard_node::request::VmView;
use blixard_node::secrets::Secrets;
use blixard_node::spec::{Phase, VmName, VmSpec, Wanted};
use blixard_node::state::RolloutStep;
use blixard_proto::v1;
use blixard_proto::v1::vm_service_client::VmServiceClient;

use super::client::Client;
use super::error::CliError;
use super::output::Output;
use super::view::{self, Delta};
use super::vm::{self, Goal};
use super::wait::{Until, Watch};

/// The changes of one VM.
pub(super) struct Step {
    pub(super) name: VmName,
    pub(super) spec: VmSpec,
    /// The VM that `spec` was compared with. None for a new one.
    pub(super) before: Option<VmView>,
    pub(super) changes: Vec<Delta>,
    /// The changes for which the VM restarts.
    pub(super) restart: Vec<&'static str>,
    /// Whether the VM needs an order to start.
    pub(super) starts: bool,
    /// The VM's generation so far. The cluster refuses a request if somebody else has changed the VM.
    pub(super) generation: u64,
    level: Level,
}

/// The spec that a VM has after its roll-out.
pub(super) fn newest_spec(vm: &VmView) -> &VmSpec {
    vm.rollout.as_ref().and_then(|rollout| rollout.spec.as_ref()).unwrap_or(&vm.spec)
}

/// The same, unless the caller may see only a part of it.
pub(super) fn visible_spec(vm: &VmView) -> Result<&VmSpec, CliError> {
    let spec = newest_spec(vm);
    if spec.payload.is_empty() {
        Err(CliError::PayloadHidden { name: vm.name.to_string() })
    } else {
        Ok(spec)
    }
}

pub(super) fn rollout_step(vm: &VmView) -> Option<RolloutStep> {
    vm.rollout.as_ref().map(|rollout| rollout.step)
}

pub(super) fn has_exited(vm: &VmView) -> bool {
    vm.phase == Phase::Exited && vm.wanted == Wanted::Running && vm.observed_generation == vm.generation
}

impl Step {
    pub(super) fn create(name: VmName, spec: VmSpec, starts: bool) -> Result<Self, CliError> {
        check_kept_secrets(&name, &spec, None)?;
        let (changes, restart) = (Vec::new(), Vec::new());
        Ok(Self { name, spec, before: None, changes, restart, starts, generation: 0, level: Level::FIRST })
    }

    /// Compares a VM with `spec`. Without `start`, the VM runs afterwards if it is meant to run now.
    pub(super) async fn update(
        client: &mut Client,
        level: Level,
        vm: VmView,
        mut spec: VmSpec,
        start: Option<bool>,
    ) -> Result<Self, CliError> {
        let (name, old) = (vm.name.clone(), newest_spec(&vm));
        if vm.deleting {
            return Err(RequestError::VmDeleting { name }.into());
        }
        let keeps_secrets = level >= Level::GUESTS && old.hypervisor == spec.hypervisor;
        check_kept_secrets(&name, &spec, keeps_secrets.then_some(old))?;
        // The cluster compares texts, and would restart the VM for another order of the same keys.
        let table = |spec: &VmSpec| spec.payload.parse::<toml::Table>().ok();
        if old.payload != spec.payload && table(old) == table(&spec) {
            spec.payload.clone_from(&old.payload);
        }
        let secrets = if keeps_secrets && !spec.secrets.is_empty() {
            changed_secrets(client, &name, &spec).await?
        } else {
            spec.secrets.names().chain(old.secrets.names()).map(String::from).collect()
        };
        let mut changes = diff::changes(old, &spec, &secrets);
        for change in changes.iter_mut().filter(|change| change.field.starts_with("qemu.cloud_init.")) {
            change.field += " (only for a new root disk)";
        }
        if changes.is_empty() {
            changes.extend(repair(&vm, !secrets.is_empty()));
        }
        let is_stopped = vm.wanted == Wanted::Stopped;
        let mut restart = Vec::new();
        if !changes.is_empty() && !is_stopped {
            restart = restart_reasons(&vm, &spec, !secrets.is_empty());
        }
        let starts = start.unwrap_or(!is_stopped) && (is_stopped || has_exited(&vm) && !restart.is_empty());
        Ok(Self {
            name,
            spec,
            changes,
            restart,
            starts,
            generation: vm.generation.0,
            level,
            before: Some(vm),
        })
    }

    pub(super) fn has_exited(&self) -> bool {
        self.before.as_ref().is_some_and(has_exited)
    }

    /// The update before it is sent.
    pub(super) fn view(&self) -> view::Update {
        view::Update {
            name: self.name.to_string(),
            updated: false,
            generation: self.generation,
            changes: self.changes.clone(),
            restart: self.restart.clone(),
            packages: None,
        }
    }

    /// Creates or updates the VM, if necessary.
    pub(super) async fn send_spec(&mut self, client: &mut Client, output: Output) -> Result<(), CliError> {
        let is_new = self.before.is_none();
        if !is_new && self.changes.is_empty() {
            return Ok(());
        }
        if self.has_exited() && !self.restart.is_empty() {
            // The cluster restarts no VM that has exited.
            let vm = (self.name.as_str(), Some(self.generation));
            vm::reach_from(client, output, vm, Goal::Stopped).await?;
            self.generation += 1;
        }
        let (generation, applies) = (Some(self.generation), self.level >= Level::GUESTS);
        let written = client.write(|channel, id| {
            let (id, name, spec) = (Some(id), self.name.to_string(), Some(v1::VmSpec::from(&self.spec)));
            async move {
                let mut service = VmServiceClient::new(channel);
                if is_new {
                    return service.create(v1::CreateVmRequest { id, name, spec }).await;
                }
                let request = v1::UpdateVmRequest { id, name, generation, spec };
                if applies { service.apply(request).await } else { service.update(request).await }
            }
        });
        self.generation = written.await?.generation;
        Ok(())
    }

    /// Starts the VM, if necessary.
    pub(super) async fn send_start(&mut self, client: &mut Client) -> Result<(), CliError> {
        if self.starts {
            let written = vm::send(client, self.name.as_str(), Some(self.generation), Goal::Running).await?;
            self.generation = written.generation;
        }
        Ok(())
    }

    /// The state to wait for after sending. With `is_strict`, even a VM that runs on must be healthy.
    pub(super) fn watch(&self, is_strict: bool) -> Option<Watch> {
        let runs = self.before.as_ref().filter(|vm| vm.wanted == Wanted::Running && !has_exited(vm));
        let restarts = |vm: &VmView| !self.restart.is_empty() || vm.rollout.is_some();
        let until = match runs {
            _ if self.starts => Until::Ready,
            Some(vm) if restarts(vm) || is_strict && !vm.paused => Until::Ready,
            Some(_) if !self.changes.is_empty() => Until::Observed,
            _ => return None,
        };
        Some(Watch::new(self.name.clone(), until, self.generation, self.before.as_ref()))
    }
}

/// The reason to send a spec although no key differs.
fn repair(vm: &VmView, lacks_identity: bool) -> Option<Delta> {
    let (field, before, after) = match rollout_step(vm) {
        Some(RolloutStep::Failed) => ("roll-out", "failed", Some("another attempt")),
        Some(RolloutStep::Cancelled) => ("roll-out", "cancelled", None),
        _ if lacks_identity => ("SSH host key", "(unknown)", Some("(new value)")),
        _ => return None,
    };
    Some(Delta { field: field.into(), before: Some(before.into()), after: after.map(String::from) })
}

fn restart_reasons(vm: &VmView, spec: &VmSpec, has_new_secrets: bool) -> Vec<&'static str> {
    let secrets = if has_new_secrets { &spec.secrets } else { &newest_spec(vm).secrets };
    let spec = VmSpec { secrets: secrets.clone(), ..spec.clone() };
    let mut reasons = vm.spec.restart_reasons(&spec, vm.volumes_on.is_some());
    if reasons.is_empty() && matches!(rollout_step(vm), Some(RolloutStep::Restarting | RolloutStep::Failed)) {
        reasons.push("its last update");
    }
    reasons
}

/// Refuses `{ keep = true }` for a secret that `old` does not have. The VM would get an empty one.
fn check_kept_secrets(vm: &VmName, spec: &VmSpec, old: Option<&VmSpec>) -> Result<(), CliError> {
    let is_kept = |name: &&str| spec.secrets.get(name).is_some_and(|value| value.0.is_empty());
    let is_unknown = |name: &&str| old.is_none_or(|old| old.secrets.names().all(|known| known != *name));
    spec.secrets.names().filter(is_kept).find(is_unknown).map_or(Ok(()), |name| Err(cannot_keep(vm, name)))
}

fn cannot_keep(vm: &VmName, secret: &str) -> CliError {
    CliError::Usage(format!("VM \"{vm}\" has no value of the secret {secret:?} to keep: name a file with it"))
}

async fn changed_secrets(client: &mut Client, vm: &VmName, spec: &VmSpec) -> Result<Vec<String>, CliError> {
    let Secrets::Open(open) = &spec.secrets else { return Ok(Vec::new()) };
    let answer = client.call(|channel| {
        let secrets = open.iter().map(|(name, value)| (name.clone(), value.0.to_vec())).collect();
        let request = v1::ChangedSecretsRequest { name: vm.to_string(), secrets };
        async move { VmServiceClient::new(channel).changed_secrets(request).await }
    });
    let names = answer.await?.names;
    // A cluster that was restored without its recovery key knows only the names.
    match names.iter().find(|name| open.get(*name).is_some_and(|value| value.0.is_empty())) {
        Some(lost) => Err(cannot_keep(vm, lost)),
        None => Ok(names),
    }
}
