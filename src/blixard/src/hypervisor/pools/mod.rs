//! Pools: storage that several hosts reach, for the disks of QEMU guests.
//!
//! Each host has a file for each of its pools. It says how QEMU opens a disk, and which program is the
//! pool's fence. The supervisor runs the fence before the VM. The storage then accepts writes only from
//! this run, also if writes of an earlier one are still under way.

pub mod disk_server;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use blixard_node::hypervisor::Run;
use blixard_node::spec::{FailoverPolicy, Isolation, VmName};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::backend::Vm;
use super::tool;
use super::volumes::{Size, check_volume_name};

/// The default folder with the files of all pools.
pub const FOLDER: &str = "/etc/blixard/pools";

/// The disk's name in the storage, such as `web.data`: no two VMs of a cluster have the same.
const DISK: &str = "{disk}";

/// The run of the VM, such as `vm12.e3`. Later runs have higher numbers.
const RUN: &str = "{run}";

/// A disk in a pool, as a VM file describes it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SharedDisk {
    /// Name of the disk, unique within the VM.
    pub volume: String,
    /// The pool that has the disk.
    pub pool: String,
    /// The size with which the fence creates or enlarges the disk, if it can do that.
    #[serde(default)]
    pub size: Option<Size>,
}

impl SharedDisk {
    pub(super) fn check(&self) -> Result<(), String> {
        check_volume_name(&self.volume)?;
        check_volume_name(&self.pool)
            .map_err(|_| format!("invalid pool {:?}: use 1 to 32 of a-z, 0-9 and '-'", self.pool))
    }

    fn name(&self, vm: &VmName) -> String {
        format!("{vm}.{}", self.volume)
    }
}

/// The label of hosts that have the pool. Its value is `true`.
#[must_use]
pub fn label(pool: &str) -> String {
    format!("pool.{pool}")
}

/// The content of a pool's file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Pool {
    /// The program that gives a disk to one run, and its first arguments.
    #[serde(default)]
    fence: Vec<String>,
    /// How QEMU opens a disk, as its option `-blockdev` describes it.
    disk: Map<String, Value>,
    /// Objects that the disk needs, such as credentials, as in QEMU's option `-object`.
    #[serde(default)]
    objects: Vec<Map<String, Value>>,
}

/// Options and commands with which a run uses its disks.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedDisks {
    /// The commands that give the disks to this run. They must succeed before the VM starts.
    pub(super) fences: Vec<Vec<String>>,
    /// The values of QEMU's option `-object`.
    pub(super) objects: Vec<Value>,
    /// The values of QEMU's option `-blockdev`, in the order of the disks.
    pub(super) blockdevs: Vec<Value>,
}

/// All pools of this host.
#[derive(Clone, Debug)]
pub struct Pools {
    folder: PathBuf,
}

impl Pools {
    #[must_use]
    pub fn new(folder: &Path) -> Self {
        Self { folder: folder.into() }
    }

    /// The names of all pools, each with the reason if its file is not valid.
    #[must_use]
    pub fn check(&self) -> BTreeMap<String, Result<(), String>> {
        let files = fs::read_dir(&self.folder).into_iter().flatten();
        let names = files.filter_map(|file| {
            Some(file.ok()?.file_name().to_string_lossy().strip_suffix(".toml")?.to_owned())
        });
        let check = |name: String| {
            let valid = check_volume_name(&name).and_then(|()| self.open(&name)).map(drop);
            (name, valid)
        };
        names.map(check).collect()
    }

    /// Fails if the VM cannot have one of the disks on this host.
    pub(super) fn check_vm(&self, vm: Vm<'_>, disks: &[SharedDisk]) -> Result<(), String> {
        disks.iter().try_for_each(|disk| self.open(&disk.pool)?.check_vm(vm, &disk.pool))
    }

    /// Makes the options and commands with which a run uses its disks.
    pub(super) fn plan(&self, vm: Vm<'_>, disks: &[SharedDisk]) -> Result<SharedDisks, String> {
        let mut plan = SharedDisks::default();
        let Some(run) = vm.run else { return Ok(plan) };
        self.check_vm(vm, disks)?;
        for (at, disk) in disks.iter().enumerate() {
            let pool = self.open(&disk.pool)?;
            plan.fences.extend(pool.fence(vm.name, disk, run));
            plan.blockdevs.push(pool.blockdev(vm.name, disk, run, &format!("shared{at}")));
            if disks[..at].iter().all(|other| other.pool != disk.pool) {
                plan.objects.extend(pool.objects.into_iter().map(Value::Object));
            }
        }
        Ok(plan)
    }

    fn open(&self, name: &str) -> Result<Pool, String> {
        let path = self.folder.join(format!("{name}.toml"));
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(format!("this host does not have the pool {name:?}: create {}", path.display()));
            }
            text => text.map_err(|error| format!("{}: {error}", path.display()))?,
        };
        let pool: Pool = toml::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))?;
        pool.check().map_err(|reason| format!("{}: {reason}", path.display()))?;
        Ok(pool)
    }
}

impl Pool {
    fn check(&self) -> Result<(), String> {
        if !self.disk.values().any(|value| contains(value, DISK)) {
            return Err(format!("write {DISK} into a value of [disk], or all VMs would share one disk"));
        }
        if let Some(key) = ["node-name", "read-only"].into_iter().find(|key| self.disk.contains_key(*key)) {
            return Err(format!("remove {key} from [disk]: Blixard sets it"));
        }
        match self.fence.first() {
            Some(program) if !program.starts_with('/') && tool::find(program).is_none() => {
                Err(format!("the fence {program:?} is not installed"))
            }
            Some(program) if program.starts_with('/') && !Path::new(program).exists() => {
                Err(format!("the fence {program} does not exist"))
            }
            _ => Ok(()),
        }
    }

    /// Refuses VMs that would start elsewhere while their last writes may still arrive.
    fn check_vm(&self, vm: Vm<'_>, name: &str) -> Result<(), String> {
        if self.fence.is_empty() && vm.spec.failover != FailoverPolicy::Wait {
            return Err(format!(
                "the pool {name:?} has no fence, so the VM must not fail over: set failover = \"wait\", or add \
                 a fence to the pool"
            ));
        }
        if self.fence.is_empty() && vm.spec.isolation() != Isolation::Run {
            return Err(format!(
                "the pool {name:?} has no fence, so the VM must be pinned to its host: remove on_isolation, or \
                 add a fence to the pool"
            ));
        }
        Ok(())
    }

    /// The command that gives a disk to this run, if the pool has a fence.
    fn fence(&self, vm: &VmName, disk: &SharedDisk, run: Run) -> Option<Vec<String>> {
        let mut command = self.fence.clone();
        command.first()?;
        command.extend([disk.name(vm), run_name(run)]);
        command.extend(disk.size.map(|size| size.to_string()));
        Some(command)
    }

    /// The value of QEMU's option `-blockdev`.
    fn blockdev(&self, vm: &VmName, disk: &SharedDisk, run: Run, node: &str) -> Value {
        let mut options = Value::Object(self.disk.clone());
        let values = [(DISK, disk.name(vm)), (RUN, run_name(run))];
        replace(&mut options, &values);
        options["node-name"] = node.into();
        options
    }
}

fn run_name(run: Run) -> String {
    format!("{}.{}", run.vm, run.epoch)
}

fn contains(value: &Value, word: &str) -> bool {
    match value {
        Value::String(text) => text.contains(word),
        Value::Array(values) => values.iter().any(|value| contains(value, word)),
        Value::Object(values) => values.values().any(|value| contains(value, word)),
        _ => false,
    }
}

fn replace(value: &mut Value, words: &[(&str, String)]) {
    match value {
        Value::String(text) => {
            *text = words.iter().fold(text.clone(), |text, (word, by)| text.replace(word, by));
        }
        Value::Array(values) => values.iter_mut().for_each(|value| replace(value, words)),
        Value::Object(values) => values.values_mut().for_each(|value| replace(value, words)),
        _ => {}
    }
}

#[cfg(test)]
mod tests;
