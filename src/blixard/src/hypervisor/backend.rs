//! The interface that each kind of hypervisor implements: what to build for a VM, and what to run.
//!
//! Starting, deadlines, stopping and adoption are the same for all kinds. They are in
//! `host_thread.rs` and [`crate::supervise`].

use std::collections::BTreeMap;
use std::path::Path;

use blixard_node::hypervisor::{HypervisorError, REASON_LEN_MAX, Run};
use blixard_node::secrets::Secret;
use blixard_node::spec::{VmName, VmSpec};

use super::run_dir::Plan;
use super::tool;

/// A VM, as its backend sees it.
#[derive(Clone, Copy, Debug)]
pub struct Vm<'a> {
    pub name: &'a VmName,
    pub spec: &'a VmSpec,
    /// The artifact that all hosts must run: the result of the first [`Backend::prepare`]. `None`
    /// until a host has built one.
    pub artifact: Option<&'a str>,
    /// The folder that has a file for each secret while the VM runs.
    pub secrets: &'a Path,
    /// The run that is about to start.
    pub run: Option<Run>,
}

impl<'a> Vm<'a> {
    /// A VM that is not about to start.
    #[must_use]
    pub fn new(name: &'a VmName, spec: &'a VmSpec, artifact: Option<&'a str>) -> Self {
        Self { name, spec, artifact, secrets: Path::new(""), run: None }
    }

    /// The environment variables that all hypervisors get.
    pub(super) fn env(&self) -> BTreeMap<String, String> {
        let variables = [("PATH", tool::PATH), ("BLIXARD_VM", self.name.as_str())];
        variables.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
    }

    /// Refuses secrets, for hypervisors that cannot pass them on.
    pub(super) fn refuse_secrets(&self) -> Result<(), String> {
        if self.spec.secrets.is_empty() {
            return Ok(());
        }
        Err(format!("{} cannot pass secrets to a guest: remove them, or use qemu", self.spec.hypervisor))
    }
}

/// Interface of a kind of hypervisor. Errors are texts for the user: what is wrong, and how to fix
/// it.
pub trait Backend: Send + Sync + 'static {
    /// The name that [`VmSpec::hypervisor`] contains.
    fn name(&self) -> &'static str;

    /// Describes what this host can run, or says what is missing. Takes a few seconds at most.
    fn probe(&self) -> Result<String, String>;

    /// Refuses new VMs, with a reason. Programs that this host ran before an upgrade continue.
    fn refuse_new(&self) -> Result<(), String> {
        Ok(())
    }

    /// Whether [`Backend::prepare`] may take longer than a few seconds. Such VMs wait in a queue of
    /// their own. Must not block.
    fn is_slow(&self, _vm: Vm<'_>) -> bool {
        false
    }

    /// Builds or fetches what the VM needs, and returns the name of the artifact if it builds one.
    /// If [`Vm::artifact`] is set, the result must be the same.
    ///
    /// May block for minutes, but not for ever. Does nothing if the VM is already prepared.
    fn prepare(&self, vm: Vm<'_>) -> Result<Option<String>, String>;

    /// Returns the commands that the supervisor runs. Must not block.
    fn plan(&self, vm: Vm<'_>) -> Result<Plan, String>;

    /// The same for a VM that comes from another host while it runs. It must not continue by itself.
    fn plan_receiver(&self, vm: Vm<'_>) -> Result<Plan, String> {
        Err(format!("{} cannot receive running VMs: move it without --live", vm.spec.hypervisor))
    }

    /// Files that contain secrets, by name. They lie in [`Vm::secrets`] while the VM runs. Must not block.
    fn secret_files(&self, _vm: Vm<'_>) -> Result<BTreeMap<String, Secret>, String> {
        Ok(BTreeMap::new())
    }

    /// Removes what [`Backend::prepare`] keeps for the VM. Only called while the VM does not run.
    fn purge(&self, _name: &VmName) -> Result<(), String> {
        Ok(())
    }
}

pub(super) fn find<'a>(
    backends: &'a [Box<dyn Backend>],
    name: &str,
) -> Result<&'a dyn Backend, HypervisorError> {
    let backend = backends.iter().find(|backend| backend.name() == name);
    backend.map(AsRef::as_ref).ok_or_else(|| HypervisorError::NoBackend { name: name.into() })
}

/// The error of a [`Backend`], shortened to the length that the cluster stores.
pub(super) fn prepare_error(mut reason: String) -> HypervisorError {
    if reason.len() > REASON_LEN_MAX {
        reason.truncate(reason.floor_char_boundary(REASON_LEN_MAX - "…".len()));
        reason.push('…');
    }
    HypervisorError::Prepare { reason }
}

/// A VM for unit tests of backends.
#[cfg(test)]
pub(super) fn test_spec(hypervisor: &str, ports: Vec<blixard_node::spec::Port>) -> VmSpec {
    let resources = blixard_node::spec::Resources { vcpus: 2, memory_mib: 512 };
    VmSpec { ports, ..VmSpec::new(hypervisor, resources) }
}
