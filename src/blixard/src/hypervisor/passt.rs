//! The network of VMs with `network = "user"`. The program `passt` translates between the frames of
//! a VM and sockets of this host.
//!
//! A guest must not reach the host's loopback, on which other programs expect no strangers:
//!
//! - `passt` itself drops frames to loopback addresses. Versions that do not are older than the
//!   option `--map-host-loopback`, so they refuse to start.
//! - Without `--ipv4-only`, UDP to `::ffff:127.0.0.1` would reach the loopback.

use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use blixard_node::spec::Port;
use rustix::io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};

use super::run_dir::TOKEN_VAR;
use super::tool;

/// File descriptor of the connection in the VM's process. High, because the process has other open
/// files at low numbers.
pub const VM_FD: i32 = 100;

/// Address of the guest.
pub const GUEST: &str = "10.0.2.15";

/// The addresses are those of QEMU's own user network: guest, router and name server.
const OPTIONS: &str = "--quiet --ipv4-only --map-host-loopback none --address 10.0.2.15 --netmask 24 \
                       --gateway 10.0.2.2 --dns-forward 10.0.2.3";

/// Runs its arguments with its standard input as file descriptor 3.
const WITH_CONNECTION: &str = "exec \"$0\" \"$@\" --fd 3 3<&0 </dev/null";

/// Time that `passt` has to open its ports. It takes 30 ms.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

/// Why this host cannot use `passt`, if so. The test runs only once in this process, when `passt` is
/// installed.
pub fn cached() -> &'static Result<(), String> {
    static FOUND: OnceLock<Result<(), String>> = OnceLock::new();
    static MISSING: OnceLock<Result<(), String>> = OnceLock::new();
    if FOUND.get().is_none() && tool::find("passt").is_none() {
        return MISSING.get_or_init(|| Err("passt is not installed".into()));
    }
    FOUND.get_or_init(|| start(&command([])?, "").map(drop))
}

/// Program and arguments for a VM with these forwarded ports, each with its address on the host.
pub fn command(ports: impl IntoIterator<Item = (IpAddr, Port)>) -> Result<Vec<String>, String> {
    let program = tool::find("passt").ok_or("passt is not installed")?;
    let mut command = vec![program.display().to_string()];
    command.extend(OPTIONS.split_whitespace().map(String::from));
    for (listen, Port { protocol, host, guest }) in ports {
        command.extend([format!("--{protocol}-ports"), format!("{listen}/{host}:{guest}")]);
    }
    Ok(command)
}

/// Starts `passt`, and returns the VM's end of the connection once all ports are open. `passt` ends
/// when that end is closed.
pub fn start(command: &[String], token: &str) -> Result<OwnedFd, String> {
    let pair = socketpair(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None);
    let (vm, network) = pair.map_err(|error| format!("cannot connect passt: {error}"))?;
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", WITH_CONNECTION]).args(command).stdin(Stdio::from(network));
    shell.env_clear().env("PATH", tool::PATH).env(TOKEN_VAR, token).current_dir("/");
    // It goes into the background when it is ready.
    let outcome = tool::run_command(&mut shell, Instant::now() + READY_TIMEOUT, Duration::ZERO);
    let outcome = outcome.map_err(|error| format!("passt cannot be run: {error}"))?;
    if outcome.is_ok() {
        Ok(vm)
    } else if outcome.err.contains("unrecognized option") {
        Err("this version of passt does not protect the host's loopback".into())
    } else {
        Err(format!("passt: {}", outcome.complaint()))
    }
}

/// Ensures that the next program of this process inherits the connection as `fd`.
pub fn pass_on(vm: OwnedFd, fd: i32) -> Result<OwnedFd, String> {
    let vm = fcntl_dupfd_cloexec(vm, fd).and_then(|vm| fcntl_setfd(&vm, FdFlags::empty()).map(|()| vm));
    let vm = vm.map_err(|error| format!("cannot pass on its network: {error}"))?;
    if vm.as_raw_fd() == fd { Ok(vm) } else { Err(format!("file descriptor {fd} is in use")) }
}
