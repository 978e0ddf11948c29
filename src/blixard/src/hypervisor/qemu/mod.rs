//! The `qemu` backend: one QEMU process for each VM. It uses KVM if that can boot a guest, and
//! QEMU's emulator TCG otherwise.

mod command;
mod image;
mod kvm_probe;
mod spec;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use blixard_node::secrets::Secret;
use blixard_node::spec::VmName;
use tracing::warn;

pub use image::ROOT_DISK;
pub use kvm_probe::{Accel, probe_kvm};
pub use spec::{AccelChoice, Network, QemuSpec};

use super::backend::{Backend, Vm};
use super::closed_ports::MemberPorts;
use super::guests::gateway::GatewayPlan;
use super::guests::{self, cloud_init};
use super::image_store::{Store, Stored};
use super::images::Images;
use super::network::{check_bridge, check_tap, mac_address};
use super::pools::Pools;
use super::run_dir::{Control, Plan};
use super::{Config, passt, private_nic, tool, volumes};
use command::Machine;

/// Name of the program that runs guests of this host's architecture.
#[must_use]
pub fn program() -> String {
    format!("qemu-system-{}", std::env::consts::ARCH)
}

fn find_program() -> Result<PathBuf, String> {
    tool::find(&program())
        .ok_or_else(|| format!("{} is not installed: install QEMU (qemu-system-x86 on Debian)", program()))
}

#[derive(Debug)]
pub struct Qemu {
    state_dir: PathBuf,
    images: Images,
    store: Arc<Store>,
    pools: Pools,
    member_ports: MemberPorts,
}

impl Qemu {
    #[must_use]
    pub fn new(config: &Config) -> Self {
        Self {
            state_dir: config.state_dir.clone(),
            images: Images::new(config),
            store: Arc::clone(&config.image_store),
            pools: Pools::new(&config.pool_dir),
            member_ports: config.member_ports.clone(),
        }
    }

    /// The image of a VM, if it has one. Fails if the store lacks it.
    fn stored(&self, spec: &QemuSpec) -> Result<Option<Stored>, String> {
        let Some(image) = &spec.image else { return Ok(None) };
        let stored = image.pin.as_ref().and_then(|pin| self.store.get(pin));
        stored.map(Some).ok_or_else(|| "its image is missing: the VM was not prepared on this host".into())
    }

    fn folder(&self, name: &VmName) -> PathBuf {
        volumes::folder(&self.state_dir, name)
    }
}

/// The longest path of a socket, in bytes.
const SOCKET_LEN_MAX: usize = 107;

/// The path of a socket that QEMU creates. Fails if it is too long for that.
fn socket(folder: &Path, name: &str) -> Result<PathBuf, String> {
    short_enough(folder.join(name))
}

fn short_enough(socket: PathBuf) -> Result<PathBuf, String> {
    if socket.as_os_str().len() <= SOCKET_LEN_MAX {
        return Ok(socket);
    }
    Err(format!(
        "the path {} is too long for a socket: use a shorter name or data directory",
        socket.display()
    ))
}

/// The commands that mark the disks as incomplete before another host overwrites them.
fn mark_incomplete(folder: &Path) -> Vec<Vec<String>> {
    let (mark, folder) = (folder.join(volumes::INCOMPLETE), folder.display().to_string());
    vec![vec!["touch".into(), mark.display().to_string()], vec!["sync".into(), folder]]
}

/// The command that removes the sockets of a killed QEMU.
fn remove_sockets(folder: &Path) -> Vec<Vec<String>> {
    let sockets = [
        volumes::MONITOR_SOCKET,
        volumes::AGENT_SOCKET,
        volumes::MEMORY_SOCKET,
        volumes::DISKS_SOCKET,
        volumes::GATEWAY_SOCKET,
        volumes::BALLOON_SOCKET,
    ];
    let sockets = sockets.map(|name| folder.join(name).display().to_string());
    vec![["rm".into(), "-f".into()].into_iter().chain(sockets).collect()]
}

/// Checks everything that a VM needs from this host, except its files.
fn check(vm: Vm<'_>) -> Result<(PathBuf, Accel, QemuSpec), String> {
    let spec = QemuSpec::parse(&vm.spec.payload)?;
    guests::check(vm.spec)?;
    let program = find_program()?;
    let interface = spec.interface.as_deref().unwrap_or_default();
    match spec.network {
        Network::Tap => check_tap(interface)?,
        Network::Bridge => check_bridge(interface)?,
        Network::None | Network::User | Network::Private => {}
    }
    if (spec.network == Network::Private) != vm.spec.private_network {
        return Err("network = \"private\" and private_network of the spec differ: set both, or none".into());
    }
    let accel = choose_accel(spec.accel, &program)?;
    Ok((program, accel, spec))
}

fn choose_accel(choice: AccelChoice, program: &Path) -> Result<Accel, String> {
    if choice == AccelChoice::Tcg {
        return Ok(Accel::Tcg);
    }
    match (kvm_probe::cached(program), choice) {
        (Ok(()), _) => Ok(Accel::Kvm),
        (Err(reason), AccelChoice::Kvm) => Err(format!(
            "accel = \"kvm\" does not work on this host: {reason}; accel = \"auto\" falls back to emulation"
        )),
        (Err(_), _) => Ok(Accel::Tcg),
    }
}

/// The command that connects the VM to the network. Without one, QEMU does it.
fn passt_command(vm: Vm<'_>, spec: &QemuSpec) -> Result<Option<Vec<String>>, String> {
    if !spec.network.has_user_nic() || spec.allow_host_loopback {
        return Ok(None);
    }
    match passt::cached() {
        Ok(()) => passt::command([]).map(Some),
        Err(reason) => {
            warn!(name = %vm.name, reason, "the VM only has its forwarded ports, and reaches no network");
            Ok(None)
        }
    }
}

fn gateway_plan(
    vm: Vm<'_>,
    spec: &QemuSpec,
    folder: &Path,
    passt: bool,
    members: &MemberPorts,
) -> Option<GatewayPlan> {
    spec.network.has_user_nic().then(|| GatewayPlan {
        socket: folder.join(volumes::GATEWAY_SOCKET),
        mac: spec.mac.clone().unwrap_or_else(|| mac_address(vm.name)),
        listen: spec.listen(),
        ports: vm.spec.ports.iter().map(Into::into).collect(),
        has_route: passt || spec.allow_host_loopback,
        closed_ports: if vm.spec.private_network { members.to_close() } else { BTreeSet::new() },
    })
}

impl Backend for Qemu {
    fn name(&self) -> &'static str {
        "qemu"
    }

    fn probe(&self) -> Result<String, String> {
        let program = find_program()?;
        let version = tool::version(&program)?;
        // Probing takes seconds if KVM does not work. Without this, the first VM would wait for it.
        thread::spawn(move || {
            let _ = (kvm_probe::cached(&program), passt::cached());
        });
        Ok(version)
    }

    fn is_slow(&self, vm: Vm<'_>) -> bool {
        let spec = QemuSpec::parse(&vm.spec.payload);
        spec.is_ok_and(|spec| {
            self.stored(&spec).is_err() || volumes::copies_image(&self.folder(vm.name), &spec.disks)
        })
    }

    fn prepare(&self, vm: Vm<'_>) -> Result<Option<String>, String> {
        let (_, _, mut spec) = check(vm)?;
        if spec.guest_agent {
            socket(&self.folder(vm.name), volumes::AGENT_SOCKET)?;
        }
        if vm.spec.balloon_mib.is_some() {
            socket(&self.folder(vm.name), volumes::BALLOON_SOCKET)?;
        }
        if vm.spec.private_network {
            let created = private_nic::create_folder(&self.state_dir);
            created.map_err(|error| format!("cannot create the folder for its private network: {error}"))?;
        }
        // `plan` must not wait for this.
        let _ = passt::cached();
        spec.kernel.as_deref().map(|kernel| self.images.open("kernel", kernel)).transpose()?;
        spec.initrd.as_deref().map(|initrd| self.images.open("initrd", initrd)).transpose()?;
        if let Some(image) = &spec.image {
            let image = self.store.obtain(image).map_err(|error| error.to_string())?;
            spec.use_image(&image, &self.folder(vm.name))?;
            image::prepare(vm, &spec, &image, &self.folder(vm.name))?;
        }
        if spec.kernel.is_none() && !cfg!(target_arch = "x86_64") {
            return Err("only x86_64 hosts boot a disk through firmware: add a kernel".into());
        }
        self.pools.check_vm(vm, &spec.shared_disks)?;
        volumes::prepare(&self.folder(vm.name), &spec.disks, &self.images).map(|()| None)
    }

    fn plan(&self, vm: Vm<'_>) -> Result<Plan, String> {
        self.plan_with(vm, false)
    }

    fn plan_receiver(&self, vm: Vm<'_>) -> Result<Plan, String> {
        let spec = QemuSpec::parse(&vm.spec.payload)?;
        if let Some(disk) = spec.shared_disks.first() {
            // Both hosts would need it at the same time.
            return Err(format!("the disk {:?} is in a pool: move the VM without --live", disk.volume));
        }
        // QEMU cannot write to it here, and it may differ from its base.
        if let Some(disk) = spec.disks.iter().find(|disk| disk.readonly && !disk.ephemeral) {
            let volume = &disk.volume;
            return Err(format!("the read-only disk {volume:?} cannot be sent: move the VM without --live"));
        }
        self.plan_with(vm, true)
    }

    fn secret_files(&self, vm: Vm<'_>) -> Result<BTreeMap<String, Secret>, String> {
        let volume = cloud_init::volume(vm.name, &QemuSpec::parse(&vm.spec.payload)?, &vm.spec.secrets)?;
        Ok(volume.into_iter().map(|volume| (cloud_init::FILE.into(), volume.into())).collect())
    }

    fn purge(&self, name: &VmName) -> Result<(), String> {
        volumes::purge(&self.folder(name))
    }
}

impl Qemu {
    fn plan_with(&self, vm: Vm<'_>, receives: bool) -> Result<Plan, String> {
        let (program, accel, mut spec) = check(vm)?;
        let volumes = self.folder(vm.name);
        if let Some(image) = self.stored(&spec)? {
            spec.use_image(&image, &volumes)?;
            image::check_prepared(&spec, &volumes)?;
        }
        volumes::check_prepared(&volumes, &spec.disks)?;
        let mut network = passt_command(vm, &spec)?;
        let mut after = remove_sockets(&volumes);
        let run = vm.run.filter(|_| vm.spec.private_network);
        let private_nic = run.map(|run| private_nic::Files::of(&self.state_dir, run));
        if let Some(files) = &private_nic {
            network.iter_mut().for_each(|passt| passt.extend(private_nic::passt_options()));
            after.push(vec![
                "rm".into(),
                "-f".into(),
                short_enough(files.guest.clone())?.display().to_string(),
            ]);
        }
        let (passt, arch) = (network.is_some(), std::env::consts::ARCH);
        let shared_disks = self.pools.plan(vm, &spec.shared_disks)?;
        let (program, volumes, spec) = (&*program, &*volumes, &spec);
        let machine = Machine {
            program,
            vm,
            spec,
            accel,
            volumes,
            passt,
            receives,
            shared_disks: &shared_disks,
            private_nic: private_nic.as_ref(),
            arch,
        };
        let mut before = shared_disks.fences.clone();
        before.extend(receives.then(|| mark_incomplete(volumes)).into_iter().flatten());
        let receives = if receives { command::receive(volumes, spec)? } else { Vec::new() };
        Ok(Plan {
            command: machine.command(),
            network,
            before,
            env: vm.env(),
            workdir: "/".into(),
            control: Control::Qmp { listens_at: None, receives },
            gateway: gateway_plan(vm, spec, volumes, passt, &self.member_ports),
            after,
            ..Plan::default()
        })
    }
}
