//! QEMU's machine protocol (QMP), for everything that concerns the disks of a running VM.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::json_socket::JsonSocket;
use crate::hypervisor::run_dir::RunDir;
use crate::hypervisor::volumes::MONITOR_SOCKET;

const ANSWER_MAX: Duration = Duration::from_secs(10);
/// How long QEMU may take from its start until it listens.
const CONNECT_MAX: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(5);
/// The most values in an answer. A storage server lists five for each disk.
const VALUES_MAX: usize = 65_536;

/// A connection to QEMU, which accepts one at a time. Needs the lock of the volumes.
#[derive(Debug)]
pub(in crate::hypervisor) struct QemuMonitor(JsonSocket);

/// A disk as QEMU names it.
#[derive(Debug)]
pub(in crate::hypervisor) struct Device {
    pub(in crate::hypervisor) name: String,
    pub(in crate::hypervisor) format: String,
}

impl QemuMonitor {
    /// Connects to the VM with this folder. Fails if it is no QEMU, or if an older version has started it.
    pub(in crate::hypervisor) fn connect(folder: &Path) -> io::Result<Self> {
        Self::at(&folder.join(MONITOR_SOCKET))
    }

    /// Connects to a run that may still be starting. `None` if it is no QEMU, or if an older version has started it.
    pub(super) fn of_run(run: &RunDir, folder: &Path) -> io::Result<Option<Self>> {
        let has_monitor = run.record()?.plan.command.iter().any(|argument| argument.contains(MONITOR_SOCKET));
        has_monitor.then(|| Self::wait_at(&folder.join(MONITOR_SOCKET))).transpose()
    }

    /// Connects to a program that may still be starting. Its socket appears before it listens there.
    pub(in crate::hypervisor) fn wait_at(socket: &Path) -> io::Result<Self> {
        let (until, mut was_silent) = (Instant::now() + CONNECT_MAX, false);
        loop {
            match Self::at(socket) {
                // A program that is starting may accept a connection and not answer on it.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && !was_silent => was_silent = true,
                Err(_) if Instant::now() < until => sleep(RETRY),
                result => return result,
            }
        }
    }

    pub(in crate::hypervisor) fn at(socket: &Path) -> io::Result<Self> {
        let mut monitor = Self(JsonSocket::connect(socket, VALUES_MAX)?);
        monitor.ask("qmp_capabilities", &json!({}))?;
        Ok(monitor)
    }

    pub(in crate::hypervisor) fn ask(&mut self, command: &str, arguments: &Value) -> io::Result<Value> {
        self.0.ask(command, arguments, ANSWER_MAX)
    }

    /// Gives QEMU an open file, which later commands can name.
    pub(in crate::hypervisor) fn give(&mut self, name: &str, file: &impl AsFd) -> io::Result<()> {
        self.0.give(name, file.as_fd(), ANSWER_MAX)
    }

    /// The disks to which the guest can write, by the names of their files.
    pub(in crate::hypervisor) fn written_disks(&mut self) -> io::Result<BTreeMap<String, Device>> {
        let blocks = self.ask("query-block", &json!({}))?;
        let disk = |block: &Value| {
            let inserted = block.get("inserted").filter(|inserted| inserted["ro"] == false)?;
            let file = Path::new(inserted["file"].as_str()?).file_name()?.to_str()?;
            let (name, format) = (block["device"].as_str()?.into(), inserted["drv"].as_str()?.into());
            Some((file.to_owned(), Device { name, format }))
        };
        Ok(blocks.as_array().into_iter().flatten().filter_map(disk).collect())
    }
}
