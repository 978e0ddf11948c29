//! Payload of a VM with `hypervisor = "qemu"`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use serde::Deserialize;

use crate::hypervisor::guests::cloud_init::CloudInit;
use crate::hypervisor::image_store::Reference;
use crate::hypervisor::payload::{self, check_mac, check_name, check_path, check_text};
use crate::hypervisor::pools::SharedDisk;
use crate::hypervisor::volumes::{Disk, Size, check_disks, check_volumes_differ};

/// Limit of disks. The machine type `microvm` has 8 virtio slots in every version of QEMU. The network
/// needs one of them, and the guest agent another one.
const DISKS_MAX: usize = 7;

/// The payload, in TOML. All paths are on the host.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QemuSpec {
    /// Image to boot. Hosts accept only a pinned one.
    #[serde(default)]
    pub image: Option<Reference>,
    /// Size of the root disk, which is created from the image.
    #[serde(default)]
    pub disk: Option<Size>,
    /// Whether the VM can do without the content of its root disk.
    #[serde(default)]
    pub ephemeral: bool,
    /// Replaces the `CMD` of an OCI image.
    #[serde(default)]
    pub command: Vec<String>,
    /// The file system of an OCI image. The host fills it in.
    #[serde(skip)]
    pub layers: Option<PathBuf>,
    /// Kernel: a Linux image, or an ELF file with a PVH entry. Without one, firmware boots the first disk.
    #[serde(default)]
    pub kernel: Option<PathBuf>,
    #[serde(default)]
    pub initrd: Option<PathBuf>,
    #[serde(default)]
    pub cmdline: String,
    /// Disks, in the order in which the guest finds them.
    #[serde(default)]
    pub disks: Vec<Disk>,
    /// Disks that other hosts reach, too. The guest finds them after the others.
    #[serde(default)]
    pub shared_disks: Vec<SharedDisk>,
    #[serde(default)]
    pub network: Network,
    /// Address of this host on which the VM's ports are forwarded. Only for `network = "user"`.
    /// Defaults to 127.0.0.1.
    #[serde(default)]
    pub listen: Option<IpAddr>,
    /// Whether the guest reaches the host's loopback, as 10.0.2.2. Only for `network = "user"`.
    #[serde(default)]
    pub allow_host_loopback: bool,
    /// Name of the tap or the bridge.
    #[serde(default)]
    pub interface: Option<String>,
    /// MAC address of the guest. The default depends on the VM's name.
    #[serde(default)]
    pub mac: Option<String>,
    /// QEMU's machine type. Defaults to `microvm` with `kernel` alone, otherwise to `q35`, and to `virt` on ARM.
    #[serde(default)]
    pub machine: Option<String>,
    /// QEMU's CPU model. Defaults to `host` with KVM, and to `max` without.
    #[serde(default)]
    pub cpu: Option<String>,
    #[serde(default)]
    pub accel: AccelChoice,
    /// Whether the guest runs the QEMU guest agent, which freezes its file systems for snapshots.
    #[serde(default)]
    pub guest_agent: bool,
    /// Environment variables in the guest.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The first boot. With this table, the VM gets a volume for cloud-init, and SSH access.
    #[serde(default)]
    pub cloud_init: Option<CloudInit>,
}

/// Network connection of a VM.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Network {
    #[default]
    None,
    /// Address translation and forwarded ports, without special privileges.
    User,
    /// The same, and a second interface in the private network of the cluster.
    Private,
    /// An existing tap.
    Tap,
    /// An existing bridge, through QEMU's bridge helper.
    Bridge,
}

impl Network {
    /// Whether the first interface has address translation and forwarded ports.
    #[must_use]
    pub fn has_user_nic(self) -> bool {
        matches!(self, Self::User | Self::Private)
    }
}

/// Acceleration, as the VM file selects it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AccelChoice {
    /// KVM if it can boot a guest on this host, and TCG otherwise.
    #[default]
    Auto,
    /// KVM. The VM is refused if it does not work.
    Kvm,
    /// QEMU's emulator TCG. Works everywhere, but at least ten times slower.
    Tcg,
}

impl QemuSpec {
    /// The host's address of forwarded ports.
    pub(super) fn listen(&self) -> IpAddr {
        self.listen.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
    }

    /// The names of all disks, in the order in which the guest finds them.
    fn volumes(&self) -> impl Iterator<Item = &str> {
        let shared = self.shared_disks.iter().map(|disk| &*disk.volume);
        self.disks.iter().map(|disk| &*disk.volume).chain(shared)
    }

    /// Reads and checks a payload.
    pub fn parse(payload: &str) -> Result<Self, String> {
        let spec = payload::parse::<Self>(payload)?.with_root_disk()?;
        spec.kernel.as_deref().map_or(Ok(()), |kernel| check_path("kernel", kernel))?;
        spec.initrd.as_deref().map_or(Ok(()), |initrd| check_path("initrd", initrd))?;
        check_text("cmdline", &spec.cmdline)?;
        let disks_max = if spec.guest_agent { DISKS_MAX - 1 } else { DISKS_MAX };
        let disks_max = disks_max - usize::from(spec.cloud_init.is_some());
        let disks = spec.disks.len() + spec.shared_disks.len();
        let disks_max = disks_max - usize::from(spec.network == Network::Private);
        if disks > disks_max {
            return Err(format!("{disks} disks are too many: a VM has at most {disks_max}"));
        }
        check_disks(&spec.disks)?;
        spec.shared_disks.iter().try_for_each(SharedDisk::check)?;
        check_volumes_differ(spec.volumes())?;
        check_name("machine", spec.machine.as_deref())?;
        check_name("cpu", spec.cpu.as_deref())?;
        check_name("interface", spec.interface.as_deref())?;
        check_mac(spec.mac.as_deref())?;
        spec.cloud_init.iter().try_for_each(|init| init.check(&spec.env))?;
        match (spec.network, &spec.interface) {
            (Network::Tap | Network::Bridge, None) => {
                Err("interface is missing: name the tap or the bridge, as in interface = \"vm-web\"".into())
            }
            (Network::None | Network::User | Network::Private, Some(name)) => {
                Err(format!("interface {name:?} needs network = \"tap\" or network = \"bridge\""))
            }
            (network, _) if !network.has_user_nic() && spec.listen.is_some() => {
                Err("listen needs network = \"user\"".into())
            }
            (network, _) if !network.has_user_nic() && spec.allow_host_loopback => {
                Err("allow_host_loopback needs network = \"user\"".into())
            }
            _ => Ok(spec),
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    fn check(payload: &str, expected: Expect) {
        match QemuSpec::parse(&format!("kernel = '/k'\n{payload}")) {
            Ok(spec) => expected.assert_eq(&format!("{:?} {:?}", spec.disks, spec.network)),
            Err(error) => expected.assert_eq(&error),
        }
    }

    #[test]
    fn payload_is_read_and_errors_name_the_fix() {
        check(
            "network = 'user'\n[[disks]]\nvolume = 'data'\nsize = '1GiB'",
            expect![[
                r#"[Disk { volume: "data", size: Size(1073741824), format: Raw, base: None, readonly: false, ephemeral: false }] User"#
            ]],
        );
        check(
            "disks = [{ volume = '../x', size = '1GiB' }]",
            expect![[r#"invalid volume "../x": use 1 to 32 of a-z, 0-9 and '-'"#]],
        );
        check(
            "disks = [{ volume = 'a', size = '1MiB' }, { volume = 'a', size = '2MiB' }]",
            expect![[r#"two disks have the volume "a": give each disk its own"#]],
        );
        check(
            "machine = 'pc,dumpdtb=/etc/x'",
            expect![[r#"invalid machine "pc,dumpdtb=/etc/x": use letters, digits, '-', '_' and '.'"#]],
        );
        check(
            "network = 'tap'",
            expect![[r#"interface is missing: name the tap or the bridge, as in interface = "vm-web""#]],
        );
        check("listen = '0.0.0.0'", expect![[r#"listen needs network = "user""#]]);
        check("allow_host_loopback = true", expect![[r#"allow_host_loopback needs network = "user""#]]);
        check(
            "mac = '01:00:00:00:00:00'",
            expect![[
                r#"invalid mac "01:00:00:00:00:00": write the address of one device, as in 52:54:00:12:34:56"#
            ]],
        );
        check("initrd = 'i'", expect!["initrd i is not an absolute path"]);
    }
}
