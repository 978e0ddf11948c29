//! The single checks.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{PidfdFlags, getpid, pidfd_open};
use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};

use super::{Check, Status};
use crate::hypervisor::pools::{self, Pools};
use crate::hypervisor::{disks, microvm_nix, passt, qemu, tool};
use crate::supervise::cgroup::parent;
use crate::supervise::process_tree::kernel_lists_children;

/// How long a program may take to print its version.
const VERSION_MAX: Duration = Duration::from_secs(5);

/// All checks in the order of the report.
pub(super) fn all(data_dir: &Path) -> Vec<Check> {
    let error = |name, result, effect, fix| Check::new(name, result, Status::Error, effect, fix);
    let warning = |name, result, effect, fix| Check::new(name, result, Status::Warning, effect, fix);
    vec![
        error(
            "pidfd",
            pidfd(),
            "no VM can run, because supervisors cannot wait for their VMs",
            "use Linux 5.3 or newer",
        ),
        error(
            "timerfd",
            timerfd(),
            "no VM can run, because its deadline would not count the time while the host is suspended",
            "use Linux 3.15 or newer",
        ),
        warning(
            "kvm",
            kvm(),
            "QEMU emulates the CPU, so guests are ten times slower or more",
            "load kvm_intel or kvm_amd, add this user to the group kvm, or enable nested virtualization",
        ),
        warning(
            "qemu-img",
            version("qemu-img", "--version"),
            "VMs cannot have new qcow2 disks; raw disks work",
            "install it (Debian: `apt-get install qemu-utils`)",
        ),
        warning(
            "passt",
            passt::cached().clone().map(|()| "connects VMs to the network".into()),
            "VMs with `network = \"user\"` only have their forwarded ports, and reach no network",
            "install passt 2024_08_21 or newer (Debian 13: `apt-get install passt`), and restart the daemon",
        ),
        warning(
            "ssh",
            tool::find("ssh").map(|path| path.display().to_string()).ok_or("not installed".into()),
            "`blixard ssh` and `blixard cp` do not work on this machine",
            "install it (Debian: `apt-get install openssh-client`)",
        ),
        warning(
            "gpgv",
            version("gpgv", "--version"),
            "this host cannot download images whose publisher signs them",
            "install it (Debian: `apt-get install gpgv`)",
        ),
        warning(
            "nix",
            version("nix", "--version"),
            "this host cannot build microvm-nix VMs",
            "install Nix (Debian: `apt-get install nix-bin`)",
        ),
        warning(
            "microvm@",
            microvm_units(),
            "systemd would restart these VMs at any time, so this host refuses VMs with the same names",
            "disable the units with `systemctl disable --now`, or give the VMs other names",
        ),
        warning(
            "virtiofsd",
            virtiofsd(),
            "VMs cannot share folders of the host through virtiofs",
            "install it (Debian: `apt-get install virtiofsd`)",
        ),
        warning(
            "tun",
            tun(),
            "VMs only have user networking, without taps or bridges",
            "run the daemon as root or with CAP_NET_ADMIN, and load the module tun",
        ),
        warning(
            "bridge-helper",
            bridge_helper(),
            "`network = \"bridge\"` only works if the daemon runs as root",
            "install QEMU's bridge helper, and allow the bridge in /etc/qemu/bridge.conf",
        ),
        warning(
            "pools",
            pools(),
            "no VM on this host can use the disks of the pool",
            "correct the file, and restart the daemon",
        ),
        warning(
            "cgroup",
            cgroup(),
            "VMs are in the daemon's cgroup, so they end if all processes of its unit are killed",
            "mount cgroup v2 and delegate a subtree to the daemon (systemd: Delegate=yes), or set KillMode=process",
        ),
        warning(
            "children",
            kernel_lists_children()
                .then(|| "the kernel lists the children of each process".into())
                .ok_or("/proc/thread-self/children does not exist".into()),
            "freezing VMs is slow, so a short outage of the network may restart them",
            "use a kernel with CONFIG_PROC_CHILDREN",
        ),
        warning(
            "systemd",
            systemd(),
            "the daemon does not start by itself after a reboot",
            "run the daemon under systemd or another service supervisor",
        ),
        warning(
            "watchdog",
            watchdog(),
            "if the kernel hangs, nothing resets this host, and its VMs may outlive their deadlines",
            "load the driver of the hardware watchdog, or softdog",
        ),
        warning(
            "space",
            space(data_dir),
            "new VMs go to other hosts, and VMs that fill the disk are paused",
            "free some space, or move --data-dir to a larger file system",
        ),
    ]
}

/// The pools in the default folder.
fn pools() -> Result<String, String> {
    let pools = Pools::new(Path::new(pools::FOLDER)).check();
    let names: Vec<_> = pools.keys().cloned().collect();
    pools.into_values().collect::<Result<(), _>>()?;
    Ok(if names.is_empty() { "none; VMs can do without them".into() } else { names.join(", ") })
}

fn pidfd() -> Result<String, String> {
    let opened = pidfd_open(getpid(), PidfdFlags::empty());
    opened.map(|_| format!("supported by Linux {}", kernel())).map_err(|error| error.to_string())
}

fn timerfd() -> Result<String, String> {
    let made = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC);
    made.map(|_| "counts the time while suspended".into()).map_err(|error| error.to_string())
}

fn kernel() -> String {
    fs::read_to_string("/proc/sys/kernel/osrelease")
        .map_or_else(|_| "?".into(), |text| text.trim().to_owned())
}

fn kvm() -> Result<String, String> {
    let Some(qemu) = tool::find(&qemu::program()) else {
        return Err(match OpenOptions::new().read(true).write(true).open("/dev/kvm") {
            Ok(_) => "/dev/kvm exists, but testing it needs QEMU".into(),
            Err(error) => format!("cannot open /dev/kvm: {error}"),
        });
    };
    qemu::probe_kvm(&qemu).map(|()| "a guest boots".into())
}

fn version(program: &str, arg: &str) -> Result<String, String> {
    let path = tool::find(program).ok_or("not installed")?;
    let outcome = tool::run(&path, &[arg], VERSION_MAX).map_err(|error| error.to_string())?;
    match outcome.out.lines().next() {
        Some(line) if outcome.is_ok() => Ok(line.trim().into()),
        _ => Err(format!("{}: {}", path.display(), outcome.complaint())),
    }
}

fn microvm_units() -> Result<String, String> {
    let units = microvm_nix::enabled_units();
    if units.is_empty() { Ok("no unit of microvm.nix is enabled".into()) } else { Err(units.join(", ")) }
}

fn virtiofsd() -> Result<String, String> {
    // Debian and Fedora install it outside of PATH.
    let usual = ["/usr/libexec/virtiofsd", "/usr/lib/qemu/virtiofsd"].map(PathBuf::from);
    let found = tool::find("virtiofsd").or_else(|| usual.into_iter().find(|path| path.exists()));
    found.map(|path| path.display().to_string()).ok_or_else(|| "not installed".into())
}

fn tun() -> Result<String, String> {
    let opened = OpenOptions::new().read(true).write(true).open("/dev/net/tun");
    opened.map_err(|error| format!("cannot open /dev/net/tun: {error}"))?;
    if has_net_admin() { Ok("VMs can have taps".into()) } else { Err("CAP_NET_ADMIN is missing".into()) }
}

/// Whether this process has `CAP_NET_ADMIN`, which is capability 12.
fn has_net_admin() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask >> 12 & 1 == 1)
}

fn bridge_helper() -> Result<String, String> {
    let usual = ["/usr/lib/qemu/qemu-bridge-helper", "/usr/libexec/qemu-bridge-helper"].map(PathBuf::from);
    let found = usual.into_iter().find(|path| path.exists()).or_else(|| tool::find("qemu-bridge-helper"));
    found.map(|path| path.display().to_string()).ok_or_else(|| "not installed".into())
}

fn cgroup() -> Result<String, String> {
    parent().map(|parent| format!("VMs get cgroups below {}", parent.display()))
}

fn systemd() -> Result<String, String> {
    if Path::new("/run/systemd/system").is_dir() {
        return Ok("runs this host".into());
    }
    let init = fs::read_to_string("/proc/1/comm").unwrap_or_default();
    Err(format!("the init process is {:?}", init.trim()))
}

fn watchdog() -> Result<String, String> {
    // Do not open the device: that would start the watchdog.
    match fs::metadata("/dev/watchdog") {
        Ok(_) => {
            let timeout = fs::read_to_string("/sys/class/watchdog/watchdog0/timeout").unwrap_or_default();
            let timeout = timeout.trim();
            let bound =
                if timeout.is_empty() { String::new() } else { format!(", resets after {timeout} s") };
            Ok(format!("/dev/watchdog exists{bound}; use it with \"blixard node --watchdog\""))
        }
        Err(error) => Err(format!("/dev/watchdog: {error}")),
    }
}

fn space(data_dir: &Path) -> Result<String, String> {
    // If the data directory does not exist yet, its nearest parent is on the same file system.
    let folder = data_dir.ancestors().find(|folder| folder.exists()).unwrap_or(Path::new("/"));
    let space = disks::space(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let found = format!("{space} for {}", data_dir.display());
    if space.is_low() { Err(found) } else { Ok(found) }
}
