//! VM files: what `blixard vm create --config FILE` reads. `docs/operate/reference/vm-file.md` documents them.

mod print;
mod section;

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;

use blixard_node::secrets::{Secret, Secrets};
use blixard_node::spec::{
    FailoverPolicy, HealthCheck, Isolation, Port, Protocol, Resources, RestartPolicy, Scheduling, VmSpec,
};
use blixard_node::time::Duration;
use blixard_toml::{File, FileError, unknown_value};
use serde::Deserialize;

use crate::hypervisor::cloud_hypervisor::CloudHypervisorSpec;
use crate::hypervisor::copies::Schedule;
use crate::hypervisor::microvm_nix::{NixSpec, NixTable};
use crate::hypervisor::payload::with_schedule;
use crate::hypervisor::pools;
use crate::hypervisor::process::ProcessSpec;
use crate::hypervisor::qemu::QemuSpec;
use section::Section;

pub use print::print;

/// A VM in a VM file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VmFile {
    /// The VM's name, if the file has one.
    pub name: Option<String>,
    /// The spec.
    pub spec: VmSpec,
    /// Whether `blixard apply` starts the VM if it is stopped.
    pub start: bool,
}

/// The keys of a VM file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    name: Option<String>,
    start: Option<bool>,
    vcpus: Option<u32>,
    memory: Option<toml::Value>,
    hypervisor: Option<String>,
    restart: Option<String>,
    failover: Option<String>,
    on_isolation: Option<String>,
    local_volume: Option<bool>,
    wait: Option<String>,
    boot_timeout: Option<String>,
    unhealthy_after: Option<String>,
    balloon: Option<toml::Value>,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    #[serde(default)]
    priority: i64,
    #[serde(default)]
    spread: String,
    #[serde(default)]
    anti_affinity: String,
    #[serde(default)]
    ports: Vec<toml::Value>,
    #[serde(default)]
    requires: BTreeMap<String, String>,
    snapshots: Option<Schedule>,
    /// The file of each secret, or [`keep`].
    #[serde(default)]
    secrets: BTreeMap<String, toml::Value>,
    process: Option<toml::Table>,
    qemu: Option<toml::Table>,
    #[serde(rename = "microvm-nix")]
    microvm_nix: Option<toml::Table>,
    #[serde(rename = "cloud-hypervisor")]
    cloud_hypervisor: Option<toml::Table>,
}

/// A port written as a table.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PortKeys {
    host: u16,
    guest: u16,
    protocol: Option<String>,
}

/// Reads a file with a single VM. `name` is for error messages. Paths in it are relative to `folder`.
///
/// # Errors
///
/// The first error, with its place.
pub fn read(name: &str, text: &str, folder: &Path) -> Result<VmFile, FileError> {
    read_vm(&Section::new(&File::parse(name, text)?, ""), folder)
}

/// Reads a file with a single VM, or with a table `[[vm]]` for each.
///
/// # Errors
///
/// The first error, with its place.
pub fn read_all(name: &str, text: &str, folder: &Path) -> Result<Vec<VmFile>, FileError> {
    let file = File::parse(name, text)?;
    if !file.contains("vm") {
        return Ok(vec![read_vm(&Section::new(&file, ""), folder)?]);
    }
    if let Some(key) = file.keys("").find(|key| *key != "vm") {
        let usage = format!("belongs to no VM: move it below a [[vm]], and write a table as [vm.{key}]");
        return Err(file.error(key, usage));
    }
    let read = |path: &String| {
        let vm = read_vm(&Section::new(&file, path), folder)?;
        if vm.name.is_some() { Ok(vm) } else { Err(file.error(path, "the key `name` is missing")) }
    };
    file.tables("vm").iter().map(read).collect()
}

fn read_vm(file: &Section<'_>, folder: &Path) -> Result<VmFile, FileError> {
    let keys: Keys = file.read("")?;
    let vcpus = keys.vcpus.unwrap_or(1);
    if vcpus == 0 {
        return Err(file.error("vcpus", "a VM has at least 1"));
    }
    let restart = [
        ("always", RestartPolicy::Always),
        ("on-failure", RestartPolicy::OnFailure),
        ("never", RestartPolicy::Never),
    ];
    let failover = [("move", FailoverPolicy::Move), ("wait", FailoverPolicy::Wait)];
    let isolation =
        [("run", Some(Isolation::Run)), ("freeze", Some(Isolation::Freeze)), ("stop", Some(Isolation::Stop))];
    let (hypervisor, payload) = backend(file, &keys, folder)?;
    if keys.snapshots.is_some()
        && ["qemu", "cloud-hypervisor"].contains(&&*hypervisor)
        && kept_disk(&hypervisor, &payload).is_none()
    {
        return Err(
            file.error("snapshots", "the VM has no disk that is kept: add one to disks, or remove the key")
        );
    }
    if keys.local_volume == Some(false)
        && let Some(disk) = kept_disk(&hypervisor, &payload)
    {
        let fix = "remove local_volume = false, or add ephemeral = true to the disk if the VM can do without \
                   its content";
        let why = format!("the VM starts only where its disk {disk:?} is: {fix}");
        return Err(file.error("local_volume", why));
    }
    let mut secrets = secrets(file, &hypervisor, &keys.secrets, folder)?;
    if hypervisor == "qemu" && file.contains("qemu.cloud_init") {
        let identity = new_identity().map_err(|reason| file.error("qemu.cloud_init", reason))?;
        secrets.insert(Secrets::IDENTITY.into(), identity);
    }
    let health = health_check(file, &keys)?;
    let network = keys.qemu.as_ref().and_then(|table| table.get("network")?.as_str());
    let mut requires = keys.requires;
    requires.extend(pools(&hypervisor, &payload).map(|pool| (pools::label(&pool), "true".into())));
    let spec = VmSpec {
        resources: Resources { vcpus, memory_mib: memory(file, "memory", keys.memory.as_ref())? },
        health,
        balloon_mib: keys.balloon.as_ref().map(|size| memory(file, "balloon", Some(size))).transpose()?,
        private_network: hypervisor == "qemu" && network == Some("private"),
        requires,
        restart: choice(file, "restart", keys.restart.as_deref(), &restart)?,
        failover: choice(file, "failover", keys.failover.as_deref(), &failover)?,
        on_isolation: choice(file, "on_isolation", keys.on_isolation.as_deref(), &isolation)?,
        local_volume: keys.local_volume.unwrap_or(false),
        ports: ports(file, &keys.ports)?,
        hypervisor,
        payload,
        secrets: Secrets::Open(secrets),
        scheduling: Scheduling {
            labels: keys.labels,
            priority: keys.priority,
            spread: keys.spread,
            anti_affinity: keys.anti_affinity,
        },
    };
    spec.validate().map_err(|reason| file.error("", reason))?;
    crate::hypervisor::guests::check(&spec).map_err(|reason| file.error("", reason))?;
    Ok(VmFile { name: keys.name, spec, start: keys.start.unwrap_or(true) })
}

/// Reads a NixOS module that a VM is built from.
///
/// # Errors
///
/// The file cannot be read, or is too long for the cluster.
pub fn read_module(path: &Path) -> Result<String, String> {
    let max = VmSpec::PAYLOAD_LEN_MAX;
    let mut text = String::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(max as u64 + 1).read_to_string(&mut text));
    read.map_err(|error| format!("{} cannot be read: {error}", path.display()))?;
    if text.len() > max {
        return Err(format!(
            "{} is longer than {max} bytes, the maximum for a VM: move a part of it into a flake",
            path.display()
        ));
    }
    Ok(text)
}

fn health_check(file: &Section<'_>, keys: &Keys) -> Result<Option<HealthCheck>, FileError> {
    let time = |key: &str, text: Option<&str>| match text.map(humantime::parse_duration) {
        None => Ok(None),
        Some(_) if keys.wait.is_none() => {
            Err(file.error(key, "needs a health check, such as wait = \"ssh\""))
        }
        Some(Ok(time)) => Ok(Some(Duration(time.as_nanos().try_into().unwrap_or(u64::MAX)))),
        Some(Err(_)) => Err(file.error(key, "write a time such as \"30s\" or \"10m\"")),
    };
    let boot_timeout = time("boot_timeout", keys.boot_timeout.as_deref())?;
    let unhealthy_after = time("unhealthy_after", keys.unhealthy_after.as_deref())?;
    Ok(keys.wait.as_deref().map(HealthCheck::new).map(|default| HealthCheck {
        boot_timeout: boot_timeout.unwrap_or(default.boot_timeout),
        unhealthy_after: unhealthy_after.unwrap_or(default.unhealthy_after),
        ..default
    }))
}

fn memory(file: &Section<'_>, key: &str, value: Option<&toml::Value>) -> Result<u64, FileError> {
    let mib = match value {
        Some(toml::Value::String(text)) => parse_memory(text),
        Some(value) => value.as_integer().and_then(|mib| mib.try_into().ok()),
        None => None,
    };
    mib.filter(|mib| *mib > 0).ok_or_else(|| {
        file.error(key, "write a size such as \"512MiB\" or \"2GiB\", or a whole number of MiB")
    })
}

/// The name of a disk whose content the VM needs again.
fn kept_disk(hypervisor: &str, payload: &str) -> Option<String> {
    let disks = match hypervisor {
        "qemu" => QemuSpec::parse(payload).ok()?.disks,
        "cloud-hypervisor" => CloudHypervisorSpec::parse(payload).ok()?.disks,
        _ => Vec::new(),
    };
    disks.into_iter().find(|disk| !disk.ephemeral).map(|disk| disk.volume)
}

/// The pools with disks of the VM.
fn pools(hypervisor: &str, payload: &str) -> impl Iterator<Item = String> {
    let spec = (hypervisor == "qemu").then(|| QemuSpec::parse(payload).ok()).flatten();
    spec.into_iter().flat_map(|spec| spec.shared_disks).map(|disk| disk.pool)
}

/// Reads the files of all secrets.
fn secrets(
    file: &Section<'_>,
    hypervisor: &str,
    paths: &BTreeMap<String, toml::Value>,
    folder: &Path,
) -> Result<BTreeMap<String, Secret>, FileError> {
    if paths.contains_key(Secrets::IDENTITY) {
        let path = format!("secrets.{}", Secrets::IDENTITY);
        return Err(file.error(&path, "this name is reserved for the VM's SSH keys: choose another one"));
    }
    if !paths.is_empty() && !["process", "qemu"].contains(&hypervisor) {
        return Err(file.error("secrets", format!("{hypervisor} cannot pass them to a guest; qemu can")));
    }
    let read = |(name, path): (&String, &toml::Value)| {
        let value = match path {
            toml::Value::String(path) => read_secret(&folder.join(path)),
            other if *other == keep() => Ok(Secret::default()),
            _ => Err("write the path of a file, or { keep = true } for the current value".into()),
        };
        let value = value.map_err(|reason| file.error(&format!("secrets.{name}"), reason))?;
        Ok((name.clone(), value))
    };
    paths.iter().map(read).collect()
}

/// The notation for a secret that keeps its value. In a spec, such a secret is empty.
fn keep() -> toml::Value {
    toml::Table::from_iter([("keep".to_owned(), true.into())]).into()
}

/// The secret from which a VM's SSH keys follow.
fn new_identity() -> Result<Secret, String> {
    let mut bytes = [0_u8; 32];
    // The system answers a request for up to 256 bytes in full.
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())
        .map_err(|error| format!("cannot get random numbers: {error}"))?;
    Ok(bytes.to_vec().into())
}

fn read_secret(path: &Path) -> Result<Secret, String> {
    let max = Secrets::VALUES_LEN_MAX;
    let mut value = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(max as u64 + 1).read_to_end(&mut value));
    read.map_err(|error| format!("{} cannot be read: {error}", path.display()))?;
    if value.len() > max {
        return Err(format!(
            "{} is longer than {max} bytes, the maximum for the secrets of a VM",
            path.display()
        ));
    }
    if value.is_empty() {
        return Err(format!("{} is empty: write the secret into it", path.display()));
    }
    Ok(value.into())
}

/// The value that stands for `word`, or the default if there is no word.
fn choice<T: Copy + Default>(
    file: &Section<'_>,
    path: &str,
    word: Option<&str>,
    choices: &[(&str, T)],
) -> Result<T, FileError> {
    let Some(word) = word else { return Ok(T::default()) };
    let choice = choices.iter().find(|(name, _)| *name == word).map(|(_, choice)| *choice);
    let known = || choices.iter().map(|(name, _)| *name).collect::<Vec<_>>();
    choice.ok_or_else(|| file.error(path, unknown_value(word, &known())))
}

fn ports(file: &Section<'_>, values: &[toml::Value]) -> Result<Vec<Port>, FileError> {
    let mut ports: Vec<Port> = Vec::new();
    for (number, value) in values.iter().enumerate() {
        let path = format!("ports.{number}");
        let port = match value {
            toml::Value::Table(_) => {
                let keys: PortKeys = file.read(&path)?;
                let protocols = [("tcp", Protocol::Tcp), ("udp", Protocol::Udp)];
                let path = format!("{path}.protocol");
                let protocol = choice(file, &path, keys.protocol.as_deref(), &protocols)?;
                Some(Port { host: keys.host, guest: keys.guest, protocol })
            }
            value => value.as_str().and_then(short_port),
        };
        let Some(port) = port.filter(|port| port.host > 0 && port.guest > 0) else {
            let usage = "ports = [\"8080:80\", \"53:53/udp\", { host = 8443, guest = 443 }]";
            return Err(file.error(&path, format!("invalid port {value}: write HOST:GUEST, as in {usage}")));
        };
        if ports.iter().any(|other| (other.protocol, other.host) == (port.protocol, port.host)) {
            let why = format!("the host's port {}/{} is used twice", port.host, port.protocol);
            return Err(file.error(&path, why));
        }
        ports.push(port);
    }
    Ok(ports)
}

/// The name of the VM's hypervisor, and its table as text.
fn backend(file: &Section<'_>, keys: &Keys, folder: &Path) -> Result<(String, String), FileError> {
    let tables = [
        ("process", &keys.process),
        ("qemu", &keys.qemu),
        ("microvm-nix", &keys.microvm_nix),
        ("cloud-hypervisor", &keys.cloud_hypervisor),
    ];
    let given: Vec<&str> =
        tables.iter().filter(|(_, table)| table.is_some()).map(|(name, _)| *name).collect();
    let name = match (keys.hypervisor.as_deref(), &given[..]) {
        (Some(name), _) => name,
        (None, [only]) => only,
        (None, []) => {
            let usage = "add the table of a hypervisor, as in [process] with command = [\"sleep\", \"1000\"]";
            return Err(file.error("", usage));
        }
        (None, [_, second, ..]) => {
            let usage = "the file has tables of two hypervisors: choose one with hypervisor = \"…\"";
            return Err(file.error(second, usage));
        }
    };
    for name in &given {
        match *name {
            "process" => drop(file.read::<ProcessSpec>(name)?),
            "qemu" => drop(file.read::<QemuSpec>(name)?),
            "microvm-nix" => drop(file.read::<NixTable>(name)?),
            _ => drop(file.read::<CloudHypervisorSpec>(name)?),
        }
    }
    let Some((_, table)) = tables.iter().find(|(known, _)| *known == name) else {
        return Err(file.error("hypervisor", unknown_value(name, &tables.map(|(name, _)| name))));
    };
    let Some(mut table) = (*table).clone() else {
        return Err(file.error("hypervisor", format!("the table [{name}] is missing")));
    };
    if name == "microvm-nix" {
        resolve(file, &mut table, folder)?;
    }
    let payload = with_schedule(table.to_string(), keys.snapshots);
    let payload = payload.map_err(|reason| file.error("snapshots", reason))?;
    let checked = match name {
        "process" => ProcessSpec::parse(&payload).map(drop),
        "qemu" => QemuSpec::parse(&payload).map(drop),
        "microvm-nix" => NixSpec::parse(&payload).map(drop),
        _ => CloudHypervisorSpec::parse(&payload).map(drop),
    };
    checked.map_err(|reason| file.error(name, reason))?;
    Ok((name.to_owned(), payload))
}

/// Makes the paths in a `[microvm-nix]` table independent of `folder`, and replaces the path of a module by its text.
fn resolve(file: &Section<'_>, table: &mut toml::Table, folder: &Path) -> Result<(), FileError> {
    for key in ["flake", "base"] {
        if let Some(toml::Value::String(reference)) = table.get_mut(key) {
            *reference = NixSpec::absolute(reference, folder);
        }
    }
    if let Some(toml::Value::String(module)) = table.get_mut("file")
        && module.ends_with(".nix")
        && !module.contains('\n')
    {
        *module =
            read_module(&folder.join(&*module)).map_err(|reason| file.error("microvm-nix.file", reason))?;
    }
    Ok(())
}

/// A port written as `8080:80` or `53:53/udp`.
fn short_port(text: &str) -> Option<Port> {
    let (ports, protocol) = match text.split_once('/') {
        None | Some((_, "tcp")) => (text.trim_end_matches("/tcp"), Protocol::Tcp),
        Some((ports, "udp")) => (ports, Protocol::Udp),
        Some(_) => return None,
    };
    let (host, guest) = ports.split_once(':')?;
    // `parse` accepts a leading plus sign.
    let number = |text: &str| text.parse::<u16>().ok().filter(|_| !text.starts_with('+'));
    Some(Port { host: number(host)?, guest: number(guest)?, protocol })
}

/// MiB of a text such as `512MiB`.
pub(super) fn parse_memory(text: &str) -> Option<u64> {
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (count, unit) = text.split_at(digits);
    let mib: u64 = match unit.trim_start() {
        "MiB" => 1,
        "GiB" => 1 << 10,
        "TiB" => 1 << 20,
        _ => return None,
    };
    count.parse::<u64>().ok()?.checked_mul(mib)
}

#[cfg(test)]
mod tests;
