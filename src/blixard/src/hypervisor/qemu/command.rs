//! QEMU's command line.

use std::path::Path;

use blixard_node::secrets::Secrets;
use serde_json::json;

use super::kvm_probe::Accel;
use super::spec::{Network, QemuSpec};
use crate::hypervisor::backend::Vm;
use crate::hypervisor::guests::{cloud_init, gateway};
use crate::hypervisor::network::mac_address;
use crate::hypervisor::pools::SharedDisks;
use crate::hypervisor::private_nic::{self, MTU};
use crate::hypervisor::run_dir::QmpCommand;
use crate::hypervisor::{passt, volumes};

/// Forbids QEMU to start programs and to change its rights. The bridge helper needs both.
const SANDBOX: &str = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny";

/// Everything that the arguments depend on.
#[derive(Debug)]
pub(super) struct Machine<'a> {
    pub(super) program: &'a Path,
    pub(super) vm: Vm<'a>,
    pub(super) spec: &'a QemuSpec,
    pub(super) accel: Accel,
    pub(super) volumes: &'a Path,
    /// Whether `passt` connects the VM to the network.
    pub(super) passt: bool,
    /// Whether the VM comes from another host while it runs.
    pub(super) receives: bool,
    pub(super) shared_disks: &'a SharedDisks,
    /// The sockets of the interface in the private network.
    pub(super) private_nic: Option<&'a private_nic::Files>,
    /// Architecture, as in [`std::env::consts::ARCH`].
    pub(super) arch: &'a str,
}

impl Machine<'_> {
    /// Program and arguments. Standard input and output are the console, and file descriptor 3 is
    /// the QMP socket. The guest waits (`-S`) until the supervisor starts it over QMP.
    pub(super) fn command(&self) -> Vec<String> {
        let (spec, resources) = (self.spec, self.vm.spec.resources);
        let mut command = vec![self.program.display().to_string()];
        let mut add = |option: &str, value: String| command.extend([option.to_owned(), value]);
        add("-name", self.vm.name.to_string());
        add("-machine", self.machine().into());
        let (accel, model) = match self.accel {
            Accel::Kvm => ("kvm", "host"),
            Accel::Tcg => ("tcg", "max"),
        };
        add("-accel", accel.into());
        add("-cpu", spec.cpu.clone().unwrap_or_else(|| model.into()));
        add("-smp", resources.vcpus.to_string());
        add("-m", format!("{}M", resources.memory_mib));
        match &spec.kernel {
            Some(kernel) => add("-kernel", kernel.display().to_string()),
            // The boot loaders of cloud images expect a screen.
            None => add("-device", "VGA".into()),
        }
        if let Some(initrd) = &spec.initrd {
            add("-initrd", initrd.display().to_string());
        }
        if !spec.cmdline.is_empty() {
            add("-append", spec.cmdline.clone());
        }
        add("-display", "none".into());
        add("-monitor", "none".into());
        add("-chardev", "stdio,id=console,signal=off".into());
        add("-serial", "chardev:console".into());
        add("-chardev", "socket,id=control,fd=3".into());
        add("-mon", "chardev=control,mode=control".into());
        if self.arch == "x86_64" {
            // Distinguishes a panic of the guest from a reboot.
            add("-device", "pvpanic".into());
            add("-action", "panic=exit-failure".into());
        }
        for (at, disk) in spec.disks.iter().enumerate() {
            let file = escaped(&volumes::path(self.volumes, disk).display().to_string());
            let (format, readonly) = (disk.format.as_str(), if disk.readonly { "on" } else { "off" });
            let node = node_name(at);
            add(
                "-drive",
                format!(
                    "id=disk{at},node-name={node},if=none,file={file},format={format},readonly={readonly}"
                ),
            );
            add("-device", self.disk_device(&format!("disk{at}"), &disk.volume));
        }
        for object in &self.shared_disks.objects {
            add("-object", object.to_string());
        }
        for (blockdev, disk) in self.shared_disks.blockdevs.iter().zip(&spec.shared_disks) {
            add("-blockdev", blockdev.to_string());
            let node = blockdev["node-name"].as_str().unwrap_or_default();
            add("-device", self.disk_device(node, &disk.volume));
        }
        if spec.cloud_init.is_some() {
            let file = escaped(&self.vm.secrets.join(cloud_init::FILE).display().to_string());
            add("-drive", format!("id=cidata,if=none,file={file},format=raw,readonly=on"));
            add("-device", self.disk_device("cidata", "CIDATA"));
        }
        if let Some(layers) = &spec.layers {
            let file = escaped(&layers.display().to_string());
            add("-drive", format!("id=layers,if=none,file={file},format=raw,readonly=on"));
            add("-device", self.disk_device("layers", "oci.layers"));
        }
        let listen = |id: &str, name: &str| {
            let path = escaped(&super::socket(self.volumes, name).ok()?.display().to_string());
            Some(format!("socket,id={id},path={path},server=on,wait=off"))
        };
        if let Some(socket) = listen("copies", volumes::MONITOR_SOCKET) {
            add("-chardev", socket);
            add("-mon", "chardev=copies,mode=control".into());
        }
        if spec.guest_agent
            && let Some(socket) = listen("agent", volumes::AGENT_SOCKET)
        {
            add("-chardev", socket);
            add("-device", format!("virtio-serial-{}", self.bus()));
            add("-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0".into());
        }
        if let Some(socket) =
            self.vm.spec.balloon_mib.and_then(|_| listen("balloon", volumes::BALLOON_SOCKET))
        {
            add("-chardev", socket);
            add("-mon", "chardev=balloon,mode=control".into());
            add("-device", format!("virtio-balloon-{},deflate-on-oom=on", self.bus()));
        }
        self.own_user_network().into_iter().flatten().for_each(|netdev| add("-netdev", netdev));
        if let Some(network) = self.network() {
            add("-netdev", network);
            let mac = spec.mac.clone().unwrap_or_else(|| mac_address(self.vm.name));
            add("-device", format!("virtio-net-{},netdev=net0,mac={mac}", self.bus()));
        }
        for name in self.vm.spec.secrets.names().filter(|name| *name != Secrets::IDENTITY) {
            let file = escaped(&self.vm.secrets.join(name).display().to_string());
            // Guests with systemd take these as credentials.
            add("-fw_cfg", format!("name=opt/io.systemd.credentials/{name},file={file}"));
        }
        if let Some(files) = self.private_nic {
            let [own, daemon] =
                [&files.guest, &files.daemon].map(|path| escaped(&path.display().to_string()));
            let sockets = format!("local.type=unix,local.path={own},remote.type=unix,remote.path={daemon}");
            add("-netdev", format!("dgram,id=net1,{sockets}"));
            let mac = private_nic::mac_address();
            add("-device", format!("virtio-net-{},netdev=net1,mac={mac},host_mtu={MTU}", self.bus()));
        }
        if spec.network != Network::Bridge {
            add("-sandbox", SANDBOX.into());
        }
        if self.receives {
            add("-incoming", "defer".into());
        }
        command.extend(["-nodefaults", "-no-user-config", "-no-reboot", "-S"].map(String::from));
        command
    }

    fn disk_device(&self, drive: &str, volume: &str) -> String {
        // If the host's disk is full, QEMU pauses the guest. It tries the write again when the agent
        // resumes the guest. The guest sees all other errors.
        format!("virtio-blk-{},drive={drive},serial={volume},werror=enospc,rerror=report", self.bus())
    }

    fn machine(&self) -> &str {
        let default = match self.arch {
            "x86_64" if self.spec.image.is_some() || self.spec.kernel.is_none() => "q35",
            "x86_64" => "microvm",
            _ => "virt",
        };
        self.spec.machine.as_deref().unwrap_or(default)
    }

    /// Suffix of virtio devices for the machine's bus.
    fn bus(&self) -> &'static str {
        if matches!(self.machine(), "microvm" | "virt") { "device" } else { "pci" }
    }

    /// QEMU's own user network, in the place of `passt`. A hub connects it to the gateway.
    fn own_user_network(&self) -> Option<[String; 4]> {
        let options = match (self.spec.allow_host_loopback, self.spec.network) {
            (false, _) => ",restrict=on".into(),
            (true, Network::Private) => format!(",dns={}", private_nic::NAME_SERVER),
            (true, _) => String::new(),
        };
        (self.spec.network.has_user_nic() && !self.passt).then(|| {
            [
                format!("user,id=user{options}"),
                format!("socket,id=gateway,fd={}", gateway::USER_NETWORK_FD),
                "hubport,id=to-user,hubid=0,netdev=user".into(),
                "hubport,id=to-gateway,hubid=0,netdev=gateway".into(),
            ]
        })
    }

    fn network(&self) -> Option<String> {
        let interface = self.spec.interface.as_deref().unwrap_or_default();
        match self.spec.network {
            Network::None => None,
            Network::User | Network::Private => Some(format!("socket,id=net0,fd={}", passt::VM_FD)),
            Network::Tap => Some(format!("tap,id=net0,ifname={interface},script=no,downscript=no")),
            Network::Bridge => Some(format!("bridge,id=net0,br={interface}")),
        }
    }
}

/// QEMU's second name of a disk. It needs another one than the device.
fn node_name(at: usize) -> String {
    format!("volume{at}")
}

/// The commands with which QEMU receives a VM: first its disks, then its memory.
pub(super) fn receive(folder: &Path, spec: &QemuSpec) -> Result<Vec<QmpCommand>, String> {
    let socket = |name| super::socket(folder, name).map(|path| path.display().to_string());
    let mut commands = Vec::new();
    let written = spec.disks.iter().enumerate().filter(|(_, disk)| !disk.readonly);
    for (at, _) in written {
        if commands.is_empty() {
            let path = socket(volumes::DISKS_SOCKET)?;
            let address = json!({ "type": "unix", "data": { "path": path } });
            commands.push(QmpCommand::new("nbd-server-start", json!({ "addr": address })));
        }
        let (name, node) = (format!("disk{at}"), node_name(at));
        let export = json!({ "type": "nbd", "id": name, "name": name, "node-name": node, "writable": true });
        commands.push(QmpCommand::new("block-export-add", export));
    }
    // So QEMU says when everything has arrived.
    let events = json!({ "capabilities": [{ "capability": "events", "state": true }] });
    commands.push(QmpCommand::new("migrate-set-capabilities", events));
    let uri = format!("unix:{}", socket(volumes::MEMORY_SOCKET)?);
    commands.push(QmpCommand::new("migrate-incoming", json!({ "uri": uri })));
    Ok(commands)
}

/// A comma ends a value, and two commas stand for one.
fn escaped(value: &str) -> String {
    value.replace(',', ",,")
}

#[cfg(test)]
mod tests {
    use blixard_node::spec::{Port, Protocol, VmName};
    use expect_test::{Expect, expect};

    use super::*;
    use crate::hypervisor::backend::test_spec;

    fn command(payload: &str, ports: Vec<Port>, accel: Accel, arch: &str) -> String {
        command_with(payload, ports, accel, arch, false)
    }

    fn command_with(payload: &str, ports: Vec<Port>, accel: Accel, arch: &str, passt: bool) -> String {
        let qemu = QemuSpec::parse(&format!("kernel = '/k'\n{payload}")).unwrap();
        let spec = test_spec("qemu", ports);
        let machine = Machine {
            program: Path::new("/usr/bin/qemu-system-x86_64"),
            vm: Vm {
                name: &VmName::new("web").unwrap(),
                spec: &spec,
                artifact: None,
                secrets: Path::new("/run/s"),
                run: None,
            },
            spec: &qemu,
            accel,
            volumes: Path::new("/v,1/web"),
            passt,
            receives: false,
            shared_disks: &SharedDisks::default(),
            private_nic: None,
            arch,
        };
        machine.command().join(" ").replace(" -", "\n-")
    }

    fn check(payload: &str, ports: Vec<Port>, accel: Accel, expected: Expect) {
        expected.assert_eq(&command(payload, ports, accel, "x86_64"));
    }

    #[test]
    fn minimal_vm() {
        check(
            "",
            Vec::new(),
            Accel::Tcg,
            expect![[r#"
                /usr/bin/qemu-system-x86_64
                -name web
                -machine microvm
                -accel tcg
                -cpu max
                -smp 2
                -m 512M
                -kernel /k
                -display none
                -monitor none
                -chardev stdio,id=console,signal=off
                -serial chardev:console
                -chardev socket,id=control,fd=3
                -mon chardev=control,mode=control
                -device pvpanic
                -action panic=exit-failure
                -chardev socket,id=copies,path=/v,,1/web/monitor.sock,server=on,wait=off
                -mon chardev=copies,mode=control
                -sandbox on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny
                -nodefaults
                -no-user-config
                -no-reboot
                -S"#]],
        );
    }

    #[test]
    fn vm_with_all_options() {
        check(
            "initrd = '/i'\ncmdline = 'console=ttyS0 a=b'\nmachine = 'q35'\ncpu = 'qemu64'\nnetwork = 'user'\nguest_agent = true\n\
             disks = [{ volume = 'data', size = '1GiB', format = 'qcow2' }, { volume = 'ro', size = '1MiB', readonly = true }]",
            vec![
                Port { protocol: Protocol::Tcp, host: 8080, guest: 80 },
                Port { protocol: Protocol::Udp, host: 5353, guest: 53 },
            ],
            Accel::Kvm,
            expect![[r#"
                /usr/bin/qemu-system-x86_64
                -name web
                -machine q35
                -accel kvm
                -cpu qemu64
                -smp 2
                -m 512M
                -kernel /k
                -initrd /i
                -append console=ttyS0 a=b
                -display none
                -monitor none
                -chardev stdio,id=console,signal=off
                -serial chardev:console
                -chardev socket,id=control,fd=3
                -mon chardev=control,mode=control
                -device pvpanic
                -action panic=exit-failure
                -drive id=disk0,node-name=volume0,if=none,file=/v,,1/web/data.qcow2,format=qcow2,readonly=off
                -device virtio-blk-pci,drive=disk0,serial=data,werror=enospc,rerror=report
                -drive id=disk1,node-name=volume1,if=none,file=/v,,1/web/ro.raw,format=raw,readonly=on
                -device virtio-blk-pci,drive=disk1,serial=ro,werror=enospc,rerror=report
                -chardev socket,id=copies,path=/v,,1/web/monitor.sock,server=on,wait=off
                -mon chardev=copies,mode=control
                -chardev socket,id=agent,path=/v,,1/web/agent.sock,server=on,wait=off
                -device virtio-serial-pci
                -device virtserialport,chardev=agent,name=org.qemu.guest_agent.0
                -netdev user,id=user,restrict=on
                -netdev socket,id=gateway,fd=101
                -netdev hubport,id=to-user,hubid=0,netdev=user
                -netdev hubport,id=to-gateway,hubid=0,netdev=gateway
                -netdev socket,id=net0,fd=100
                -device virtio-net-pci,netdev=net0,mac=52:54:00:72:1e:f1
                -sandbox on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny
                -nodefaults
                -no-user-config
                -no-reboot
                -S"#]],
        );
    }

    #[test]
    fn user_network_reaches_host_only_if_allowed() {
        let network = |payload: &str, passt: bool| {
            let ports = vec![Port { protocol: Protocol::Tcp, host: 8080, guest: 80 }];
            let payload = format!("network = 'user'\n{payload}");
            let command = command_with(&payload, ports, Accel::Tcg, "x86_64", passt);
            let option = command.lines().find_map(|line| line.strip_prefix("-netdev "));
            option.unwrap().to_owned()
        };
        assert_eq!(network("", true), "socket,id=net0,fd=100");
        assert_eq!(network("", false), "user,id=user,restrict=on");
        assert_eq!(network("allow_host_loopback = true", false), "user,id=user");
    }

    #[test]
    fn vm_with_tap_on_arm() {
        let payload = "network = 'tap'\ninterface = 'vm-web'\nmac = '52:54:00:12:34:56'";
        let command = command(payload, Vec::new(), Accel::Tcg, "aarch64");
        assert!(command.contains("-machine virt"), "{command}");
        assert!(command.contains("-netdev tap,id=net0,ifname=vm-web,script=no,downscript=no"), "{command}");
        assert!(command.contains("virtio-net-device,netdev=net0,mac=52:54:00:12:34:56"), "{command}");
        assert!(!command.contains("pvpanic"), "{command}");
    }
}
