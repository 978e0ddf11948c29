//! The `cloud-hypervisor` backend: one cloud-hypervisor process for each VM, controlled over its
//! REST API.
//!
//! **Never tested with the real program.** The tests use a stand-in that implements the published
//! API.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};

use blixard_node::spec::VmName;
use serde::Deserialize;

use super::backend::{Backend, Vm};
use super::images::Images;
use super::network::{check_tap, mac_address};
use super::payload::{self, check_mac, check_name, check_path, check_text};
use super::run_dir::{Control, Plan};
use super::volumes::{Disk, Format, check_disks};
use super::{Config, tool, volumes};

const PROGRAM: &str = "cloud-hypervisor";

/// Name of the API's socket in the working directory. Relative, because a socket's path has 108
/// bytes at most.
const SOCKET: &str = "api.sock";

/// Payload of a VM with `hypervisor = "cloud-hypervisor"`, in TOML. All paths are on the host.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CloudHypervisorSpec {
    /// Kernel: an ELF file with a PVH entry, or a bzImage. A VM has either this or `firmware`.
    #[serde(default)]
    pub kernel: Option<PathBuf>,
    /// Firmware that boots the first disk.
    #[serde(default)]
    pub firmware: Option<PathBuf>,
    #[serde(default)]
    pub initramfs: Option<PathBuf>,
    #[serde(default)]
    pub cmdline: String,
    /// Disks of the format `raw`, in the order in which the guest finds them.
    #[serde(default)]
    pub disks: Vec<Disk>,
    /// Existing tap. Without one, the guest has no network.
    #[serde(default)]
    pub tap: Option<String>,
    /// MAC address of the guest. The default depends on the VM's name.
    #[serde(default)]
    pub mac: Option<String>,
}

impl CloudHypervisorSpec {
    /// Reads and checks a payload.
    pub fn parse(payload: &str) -> Result<Self, String> {
        let spec: Self = payload::parse(payload)?;
        if spec.kernel.is_some() == spec.firmware.is_some() {
            return Err("give either kernel or firmware, as in kernel = \"/images/vmlinux\"".into());
        }
        spec.files().try_for_each(|(key, path)| check_path(key, path))?;
        check_text("cmdline", &spec.cmdline)?;
        check_disks(&spec.disks)?;
        if let Some(disk) = spec.disks.iter().find(|disk| disk.format != Format::Raw) {
            return Err(format!("volume {:?}: cloud-hypervisor needs raw disks; remove format", disk.volume));
        }
        check_name("tap", spec.tap.as_deref())?;
        check_mac(spec.mac.as_deref())?;
        if spec.mac.is_some() && spec.tap.is_none() {
            return Err("mac needs a tap".into());
        }
        Ok(spec)
    }

    fn files(&self) -> impl Iterator<Item = (&'static str, &PathBuf)> {
        let files = [("kernel", &self.kernel), ("firmware", &self.firmware), ("initramfs", &self.initramfs)];
        files.into_iter().filter_map(|(key, path)| Some((key, path.as_ref()?)))
    }
}

#[derive(Debug)]
pub struct CloudHypervisor {
    state_dir: PathBuf,
    images: Images,
    /// Replaces the installed program.
    program: Option<PathBuf>,
}

impl CloudHypervisor {
    #[must_use]
    pub fn new(config: &Config) -> Self {
        Self { state_dir: config.state_dir.clone(), images: Images::new(config), program: None }
    }

    /// Uses this program instead of the installed one.
    #[must_use]
    pub fn with_program(self, program: impl Into<PathBuf>) -> Self {
        Self { program: Some(program.into()), ..self }
    }

    fn program(&self) -> Result<PathBuf, String> {
        self.program.clone().or_else(|| tool::find(PROGRAM)).ok_or_else(|| {
            format!("{PROGRAM} is not installed: put it into /usr/local/bin, or install your distribution's")
        })
    }

    fn folder(&self, name: &VmName) -> PathBuf {
        volumes::folder(&self.state_dir, name)
    }

    /// Checks everything that a VM needs from this host, except its files.
    fn check(&self, vm: Vm<'_>) -> Result<(PathBuf, CloudHypervisorSpec), String> {
        let spec = CloudHypervisorSpec::parse(&vm.spec.payload)?;
        vm.refuse_secrets()?;
        if !vm.spec.ports.is_empty() {
            return Err(
                "cloud-hypervisor cannot forward ports: remove them, and route to the VM's tap".into()
            );
        }
        let program = self.program()?;
        let folder = self.folder(vm.name);
        // These characters have a meaning in cloud-hypervisor's options.
        if !spec.disks.is_empty() && folder.to_str().is_none_or(|text| text.contains([',', '"', '[', ']'])) {
            let folder = folder.display();
            return Err(format!("cloud-hypervisor cannot use disks in {folder}: use another --data-dir"));
        }
        spec.tap.as_deref().map_or(Ok(()), check_tap)?;
        Ok((program, spec))
    }

    fn command(&self, program: &Path, vm: Vm<'_>, spec: &CloudHypervisorSpec) -> Vec<String> {
        let mut command = vec![program.display().to_string()];
        let mut add = |option: &str, value: String| command.extend([option.to_owned(), value]);
        add("--api-socket", SOCKET.into());
        add("--event-monitor", "fd=3".into());
        add("--cpus", format!("boot={}", vm.spec.resources.vcpus));
        add("--memory", format!("size={}M", vm.spec.resources.memory_mib));
        for (key, path) in spec.files() {
            add(&format!("--{key}"), path.display().to_string());
        }
        if !spec.cmdline.is_empty() {
            add("--cmdline", spec.cmdline.clone());
        }
        add("--serial", "tty".into());
        add("--console", "off".into());
        if let Some(tap) = &spec.tap {
            let mac = spec.mac.clone().unwrap_or_else(|| mac_address(vm.name));
            add("--net", format!("tap={tap},mac={mac}"));
        }
        let folder = self.folder(vm.name);
        if !spec.disks.is_empty() {
            command.push("--disk".into());
        }
        for disk in &spec.disks {
            let readonly = if disk.readonly { "on" } else { "off" };
            // Without the type, the guest could turn its disk into a qcow2 image that names a file of the host.
            let path = volumes::path(&folder, disk);
            command.push(format!("path={},image_type=raw,readonly={readonly}", path.display()));
        }
        command.push("--pvpanic".into());
        command
    }
}

impl Backend for CloudHypervisor {
    fn name(&self) -> &'static str {
        PROGRAM
    }

    fn probe(&self) -> Result<String, String> {
        let version = tool::version(&self.program()?)?;
        OpenOptions::new().read(true).write(true).open("/dev/kvm").map_err(|error| {
            format!("{version} is installed, but needs KVM, and /dev/kvm cannot be opened: {error}")
        })?;
        Ok(format!("{version}; this backend was never tested with the real program"))
    }

    fn is_slow(&self, vm: Vm<'_>) -> bool {
        let spec = CloudHypervisorSpec::parse(&vm.spec.payload);
        spec.is_ok_and(|spec| volumes::copies_image(&self.folder(vm.name), &spec.disks))
    }

    fn prepare(&self, vm: Vm<'_>) -> Result<Option<String>, String> {
        let (_, spec) = self.check(vm)?;
        spec.files().try_for_each(|(key, path)| self.images.open(key, path).map(drop))?;
        volumes::prepare(&self.folder(vm.name), &spec.disks, &self.images).map(|()| None)
    }

    fn plan(&self, vm: Vm<'_>) -> Result<Plan, String> {
        let (program, spec) = self.check(vm)?;
        let folder = self.folder(vm.name);
        volumes::check_prepared(&folder, &spec.disks)?;
        // A killed program leaves its socket, which would be mistaken for that of the next one.
        let remove_socket = ["rm", "-f", SOCKET].map(String::from).to_vec();
        Ok(Plan {
            command: self.command(&program, vm, &spec),
            env: vm.env(),
            control: Control::CloudHypervisor { listens_at: folder.join(SOCKET), events: true },
            workdir: folder,
            before: vec![remove_socket.clone()],
            after: vec![remove_socket],
            ..Plan::default()
        })
    }

    fn purge(&self, name: &VmName) -> Result<(), String> {
        volumes::purge(&self.folder(name))
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::super::backend::test_spec;
    use super::*;

    fn check(payload: &str, expected: Expect) {
        match CloudHypervisorSpec::parse(payload) {
            Ok(spec) => expected.assert_eq(&format!("{:?} {:?} {:?}", spec.kernel, spec.firmware, spec.tap)),
            Err(error) => expected.assert_eq(error.trim_end().rsplit('\n').next().unwrap_or_default()),
        }
    }

    #[test]
    fn payload_is_read_and_errors_name_the_fix() {
        check("kernel = '/k'\ntap = 'vm-a'", expect![[r#"Some("/k") None Some("vm-a")"#]]);
        check("firmware = '/f'", expect![[r#"None Some("/f") None"#]]);
        for neither_or_both in ["", "kernel = '/k'\nfirmware = '/f'"] {
            let expected = expect![[r#"give either kernel or firmware, as in kernel = "/images/vmlinux""#]];
            check(neither_or_both, expected);
        }
        check("kernel = 'k'", expect!["kernel k is not an absolute path"]);
        check(
            "kernel = '/k'\ndisks = [{ volume = 'a', size = '1MiB', format = 'qcow2' }]",
            expect![[r#"volume "a": cloud-hypervisor needs raw disks; remove format"#]],
        );
        check(
            "kernel = '/k'\ntap = 'a,fd=0'",
            expect![[r#"invalid tap "a,fd=0": use letters, digits, '-', '_' and '.'"#]],
        );
        check("kernel = '/k'\nmac = '52:54:00:00:00:01'", expect!["mac needs a tap"]);
        check(
            "kernel = '/k'\ninitrd = '/i'",
            expect![
                "unknown field `initrd`, expected one of `kernel`, `firmware`, `initramfs`, `cmdline`, `disks`, `tap`, `mac`"
            ],
        );
    }

    #[test]
    fn command_line_contains_all_options() {
        let payload = "kernel = '/k'\ninitramfs = '/i'\ncmdline = 'console=ttyS0 a=b'\ntap = 'vm-a'\n\
                       disks = [{ volume = 'data', size = '1MiB' }, { volume = 'ro', size = '1MiB', readonly = true }]";
        let spec = test_spec(PROGRAM, Vec::new());
        let own = CloudHypervisorSpec::parse(payload).unwrap();
        let backend = CloudHypervisor::new(&Config::new("/s"));
        let name = VmName::new("web").unwrap();
        let vm = Vm::new(&name, &spec, None);
        expect![[r#"
            /bin/ch
            --api-socket api.sock
            --event-monitor fd=3
            --cpus boot=2
            --memory size=512M
            --kernel /k
            --initramfs /i
            --cmdline console=ttyS0 a=b
            --serial tty
            --console off
            --net tap=vm-a,mac=52:54:00:72:1e:f1
            --disk path=/s/volumes/web/data.raw,image_type=raw,readonly=off path=/s/volumes/web/ro.raw,image_type=raw,readonly=on
            --pvpanic"#]]
        .assert_eq(&backend.command(Path::new("/bin/ch"), vm, &own).join(" ").replace(" --", "\n--"));
    }
}
