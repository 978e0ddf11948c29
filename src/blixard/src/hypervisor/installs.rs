//! Notices hypervisors that are installed while the daemon runs.

use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;
use std::{io, thread};

use blixard_node::input::Input;
use blixard_node::spec::Labels;
use blixard_node::state::scheduler::backend_label;

use super::backend::Backend;
use super::{Backends, Config, Sink, qemu, tool};

/// The time between two searches. A search starts no process.
const INTERVAL: Duration = Duration::from_secs(3);

/// A backend that this host does not offer.
struct Missing {
    backend: Box<dyn Backend>,
    program: String,
    /// The inode of the program, and the time of its last change.
    file: Option<(u64, i64, i64)>,
    /// The number of searches that have found the same file again.
    unchanged: u64,
}

/// Searches for the backends that a host with these labels does not offer, until all of them work.
pub fn monitor(config: &Config, labels: &Labels, sink: Sink) -> io::Result<()> {
    let backends = Backends::all(config).into_iter();
    let backends = backends.filter(|backend| !labels.contains_key(&backend_label(backend.name())));
    let mut missing: Vec<Missing> = backends.filter_map(Missing::new).collect();
    let search = move || {
        while !missing.is_empty() {
            for found in missing.extract_if(.., Missing::works) {
                let name = found.backend.name();
                tracing::info!(name, "found a hypervisor");
                sink(Input::HypervisorFound { name: name.into() });
            }
            thread::sleep(INTERVAL);
        }
    };
    thread::Builder::new().name("installs".into()).spawn(search).map(drop)
}

impl Missing {
    fn new(backend: Box<dyn Backend>) -> Option<Self> {
        let program = match backend.name() {
            "qemu" => qemu::program(),
            "microvm-nix" => "nix".into(),
            name @ "cloud-hypervisor" => name.into(),
            _ => return None,
        };
        Some(Self { backend, program, file: None, unchanged: 0 })
    }

    /// Probes a program once its installation has had time to end, and then at doubling intervals.
    fn works(&mut self) -> bool {
        let file = tool::find(&self.program).and_then(|path| path.metadata().ok());
        let file = file.map(|file| (file.ino(), file.ctime(), file.ctime_nsec()));
        self.unchanged = if file.is_some() && file == self.file { self.unchanged + 1 } else { 0 };
        self.file = file;
        self.unchanged.is_power_of_two() && self.backend.probe().is_ok()
    }
}
