//! Sends a running VM: first its disks, then its memory.

use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use blixard_node::spec::VmName;
use serde_json::{Value, json};
use tracing::{debug, info};

use super::memory_stream::{LAST_PART, MemoryStream};
use super::{Outgoing, Part, Shared, connect, cpu_features};
use crate::hypervisor::copies::paused_vm::PausedVm;
use crate::hypervisor::copies::qemu_monitor::QemuMonitor;
use crate::hypervisor::volume_lock::VolumeLock;
use crate::hypervisor::volumes;

pub(super) const ANSWER_MAX: Duration = Duration::from_secs(10);

/// How long the next host may take to prepare the VM. It may copy the images of its disks.
const READY_MAX: Duration = Duration::from_secs(600);

/// How often to ask the next host, and QEMU about its copies.
const POLL: Duration = Duration::from_millis(100);

/// The VM is paused as soon as its last part takes no longer than this.
const PAUSE_GOAL: f64 = 0.3;

/// If the guest writes too much for that, so many times is its memory sent. After that, the last part may
/// take longer.
const PASSES_MAX: u64 = 10;
const PAUSE_MAX: f64 = 5.0;

/// How long the last part may take in the end.
const LAST_PART_MAX: Duration = Duration::from_secs(60);

const STOPPED_EARLY: &str = "its memory was sent before it could be paused: try again";

const MIB: f64 = 1_048_576.0;

pub(super) struct Sender {
    pub(super) vm: Outgoing,
    pub(super) daemon: Option<PathBuf>,
    pub(super) shared: Arc<Shared>,
}

/// How far the memory is.
struct MemoryState {
    status: String,
    /// The bytes that were not sent in this pass.
    remaining: u64,
    pass: u64,
    error: String,
}

impl Sender {
    /// Returns when the next host has everything. Then the VM is paused here.
    pub(super) fn run(self) -> Result<(), String> {
        let state = self.vm.volumes.ancestors().nth(2).unwrap_or(&self.vm.volumes);
        let name = self.vm.volumes.file_name().and_then(|name| VmName::new(name.to_str()?).ok());
        let lock = name.ok_or("it has no name")?;
        let lock = VolumeLock::take(state, &lock).map_err(|error| error.to_string())?;
        let _lock = lock.ok_or("its volumes are being copied: try again when that has ended")?;
        self.send().map_err(|error| error.to_string())
    }

    fn send(&self) -> io::Result<()> {
        let record = self.vm.dir.record()?;
        self.check_no_unused_disk(&record.plan.command)?;
        let uses_host_cpu = record.plan.command.windows(2).any(|pair| pair == ["-cpu", "host"]);
        let to = self.reach(Part::Memory, if uses_host_cpu { cpu_features() } else { "-" })?;
        let monitor = QemuMonitor::connect(&self.vm.volumes).map_err(|error| {
            let reason =
                format!("its hypervisor cannot send it, or was started by an older version ({error})");
            io::Error::other(reason)
        })?;
        let (shared, disks, streams) = (Arc::clone(&self.shared), Vec::new(), vec![to.try_clone()?]);
        let mut qemu = Qemu { monitor, shared, disks, streams };
        // An earlier daemon may have left something.
        end_all(&mut qemu.monitor);
        self.mirror_disks(&mut qemu)?;
        self.send_memory(&mut qemu, to)
    }

    /// QEMU sends only the disks that it has opened. Another one would stay among old volumes, which a later move
    /// replaces.
    fn check_no_unused_disk(&self, command: &[String]) -> io::Result<()> {
        for (file, _) in volumes::kept_files(&self.vm.volumes)? {
            let file = file.to_string_lossy();
            let is_disk = file.ends_with(".raw") || file.ends_with(".qcow2");
            if is_disk && !command.iter().any(|argument| argument.contains(&format!("/{file},"))) {
                let disk = volumes::disk_name(&file);
                let reason = format!("the disk {disk:?} is not in the VM file: move the VM without --live");
                return Err(io::Error::other(reason));
            }
        }
        Ok(())
    }

    /// Connects to the next host as soon as that is ready.
    fn reach(&self, part: Part, cpu: &str) -> io::Result<UnixStream> {
        let daemon =
            self.daemon.as_ref().ok_or_else(|| io::Error::other("the daemon has no local socket"))?;
        let until = Instant::now() + READY_MAX;
        loop {
            self.shared.check()?;
            match connect(daemon, &self.vm, part, cpu)? {
                Ok(stream) => return Ok(stream),
                Err(reason) if Instant::now() >= until => return Err(io::Error::other(reason)),
                Err(_) => thread::sleep(POLL),
            }
        }
    }

    /// Copies all disks. From then on, QEMU copies what the guest writes.
    fn mirror_disks(&self, qemu: &mut Qemu) -> io::Result<()> {
        for device in qemu.monitor.written_disks()?.into_values().map(|device| device.name) {
            let stream = self.reach(Part::Disk, "-")?;
            let copy = format!("move-{device}");
            qemu.monitor.give(&copy, &stream)?;
            qemu.streams.push(stream);
            qemu.disks.push(copy.clone());
            let server = json!({ "type": "fd", "str": copy });
            let target = json!({ "driver": "nbd", "node-name": copy, "server": server, "export": device });
            qemu.ask("blockdev-add", target)?;
            qemu.ask(
                "blockdev-mirror",
                json!({
                    "job-id": copy, "device": device, "target": copy, "sync": "full", "auto-dismiss": false,
                }),
            )?;
        }
        while !qemu.jobs_are("ready")? {
            self.shared.check()?;
            thread::sleep(POLL);
        }
        Ok(())
    }

    fn send_memory(&self, qemu: &mut Qemu, to: UnixStream) -> io::Result<()> {
        let mut stream = MemoryStream::new(to)?;
        let capabilities = ["pause-before-switchover", "auto-converge"];
        let capabilities = capabilities.map(|name| json!({ "capability": name, "state": true }));
        qemu.ask("migrate-set-capabilities", json!({ "capabilities": capabilities }))?;
        // QEMU must not find that so little is left that it can stop the VM itself.
        qemu.ask("migrate-set-parameters", json!({ "downtime-limit": 1, "max-bandwidth": 1_u64 << 40 }))?;
        qemu.monitor.give("memory", stream.qemu())?;
        let is_small = qemu.memory_len()? <= LAST_PART;
        let mut began = Instant::now();
        if is_small {
            self.pause()?;
        }
        qemu.ask("migrate", json!({ "uri": "fd:memory" }))?;
        if !is_small {
            self.send_running(qemu, &mut stream)?;
            began = Instant::now();
            self.pause()?;
            // Otherwise, QEMU would let the VM continue if it thinks that the rest was not sent.
            if qemu.memory()?.status != "active" {
                return Err(io::Error::other(STOPPED_EARLY));
            }
        }
        let rest = thread::spawn(move || stream.forward_rest());
        let until = Instant::now() + LAST_PART_MAX;
        qemu.wait_for("pre-switchover", until)?;
        qemu.finish_disks(until)?;
        qemu.ask("migrate-continue", json!({ "state": "pre-switchover" }))?;
        qemu.wait_for("completed", until)?;
        let Outgoing { run, to, .. } = &self.vm;
        info!(vm = %run.vm, %to, last_part = ?began.elapsed(), "sent a running VM");
        rest.join().unwrap_or_else(|_| Err(io::Error::other("the stream failed")))
    }

    fn pause(&self) -> io::Result<()> {
        let paused = PausedVm::pause(&self.vm.dir).map_err(io::Error::other)?;
        if paused.leave() { Ok(()) } else { Err(io::Error::other("it is paused already")) }
    }

    /// Sends the memory until so little is left that the VM can be paused for it.
    fn send_running(&self, qemu: &mut Qemu, stream: &mut MemoryStream) -> io::Result<()> {
        let mut pass = Pass::begin(qemu, 0)?;
        loop {
            self.shared.check()?;
            let memory = qemu.memory()?;
            match memory.status.as_str() {
                "setup" => {
                    stream.forward_first()?;
                    continue;
                }
                "active" => {}
                "pre-switchover" => return Err(io::Error::other(STOPPED_EARLY)),
                other => return Err(io::Error::other(format!("QEMU: {other} {}", memory.error))),
            }
            if memory.pass > pass.number {
                pass = Pass::begin(qemu, memory.pass)?;
                pass.remaining = memory.remaining;
            }
            if pass.lets_through {
                stream.forward_any()?;
            } else if !stream.forward_most(memory.remaining)? {
                if pass.is_last(qemu)? {
                    return Ok(());
                }
                pass.lets_through = true;
            }
        }
    }
}

/// A pass over the memory that the guest has changed since the pass before.
struct Pass {
    number: u64,
    began: Instant,
    remaining: u64,
    /// Another pass follows, so the end of this one may be sent while the VM runs.
    lets_through: bool,
}

impl Pass {
    fn begin(qemu: &mut Qemu, number: u64) -> io::Result<Self> {
        // Fails while an earlier measurement is in progress, which will do as well.
        let _ = qemu.ask("calc-dirty-rate", json!({ "calc-time": 1 }));
        Ok(Self { number, began: Instant::now(), remaining: 0, lets_through: false })
    }

    /// Whether the memory that the guest has changed meanwhile can be sent in a short pause.
    fn is_last(&self, qemu: &mut Qemu) -> io::Result<bool> {
        let took = self.began.elapsed().as_secs_f64();
        // The memory that was sent in this time can be sent again in the same time.
        if took <= PAUSE_GOAL {
            return Ok(true);
        }
        let rate = qemu.dirty_rate()?;
        let speed = self.remaining as f64 / took;
        let changed = rate * self.began.elapsed().as_secs_f64();
        let pause = changed.min(self.remaining as f64) / speed.max(MIB);
        debug!(pass = self.number, rate = rate / MIB, speed = speed / MIB, pause, "sent most of the memory");
        if pause <= PAUSE_GOAL {
            return Ok(true);
        }
        if self.number < PASSES_MAX {
            return Ok(false);
        }
        if pause <= PAUSE_MAX {
            return Ok(true);
        }
        let reason = format!(
            "the guest changes {:.0} MiB of its memory per second, and only {:.0} MiB/s reach the other host",
            rate / MIB,
            speed / MIB
        );
        Err(io::Error::other(reason))
    }
}

/// QEMU's monitor. Copies that are not complete end when it is dropped.
struct Qemu {
    monitor: QemuMonitor,
    shared: Arc<Shared>,
    /// The copies of disks: each is the name of a job, and of its target.
    disks: Vec<String>,
    /// All connections to the next host.
    streams: Vec<UnixStream>,
}

impl Qemu {
    fn ask(&mut self, command: &str, arguments: Value) -> io::Result<Value> {
        let answer = self.monitor.ask(command, &arguments);
        answer.map_err(|error| io::Error::new(error.kind(), format!("QEMU, {command}: {error}")))
    }

    /// Whether all copies have this status. Fails if one of them has failed.
    fn jobs_are(&mut self, status: &str) -> io::Result<bool> {
        let jobs = self.ask("query-jobs", json!({}))?;
        let jobs = jobs.as_array().map_or(&[][..], Vec::as_slice);
        if let Some(error) = jobs.iter().find_map(|job| job["error"].as_str()) {
            return Err(io::Error::other(format!("the copy of a disk failed: {error}")));
        }
        if jobs.len() < self.disks.len() {
            return Err(io::Error::other("the copy of a disk was ended"));
        }
        Ok(jobs.iter().all(|job| job["status"] == status))
    }

    /// Ends the copies, which are complete because the VM is paused.
    fn finish_disks(&mut self, until: Instant) -> io::Result<()> {
        for copy in &self.disks.clone() {
            self.ask("block-job-cancel", json!({ "device": copy, "force": false }))?;
        }
        while !self.jobs_are("concluded")? {
            self.shared.check()?;
            if Instant::now() >= until {
                return Err(io::Error::other("the last writes to the disks did not arrive in time"));
            }
            thread::sleep(Duration::from_millis(1));
        }
        for copy in std::mem::take(&mut self.disks) {
            self.ask("job-dismiss", json!({ "id": copy }))?;
            self.ask("blockdev-del", json!({ "node-name": copy }))?;
        }
        Ok(())
    }

    /// The size of the VM's memory, in bytes.
    fn memory_len(&mut self) -> io::Result<u64> {
        let sizes = self.ask("query-memory-size-summary", json!({}))?;
        Ok(sizes["base-memory"].as_u64().unwrap_or(0))
    }

    fn memory(&mut self) -> io::Result<MemoryState> {
        let state = self.ask("query-migrate", json!({}))?;
        Ok(MemoryState {
            status: state["status"].as_str().unwrap_or("setup").to_owned(),
            remaining: state["ram"]["remaining"].as_u64().unwrap_or(0),
            pass: state["ram"]["dirty-sync-count"].as_u64().unwrap_or(0),
            error: state["error-desc"].as_str().unwrap_or_default().to_owned(),
        })
    }

    fn wait_for(&mut self, status: &str, until: Instant) -> io::Result<()> {
        loop {
            self.shared.check()?;
            let memory = self.memory()?;
            if memory.status == status {
                return Ok(());
            }
            if matches!(memory.status.as_str(), "failed" | "cancelled") || Instant::now() >= until {
                let reason = format!("the last part did not arrive ({} {})", memory.status, memory.error);
                return Err(io::Error::other(reason));
            }
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// The bytes of memory that the guest changes in a second.
    fn dirty_rate(&mut self) -> io::Result<f64> {
        let until = Instant::now() + ANSWER_MAX;
        while Instant::now() < until {
            let rate = self.ask("query-dirty-rate", json!({}))?;
            if let Some(rate) = rate["dirty-rate"].as_f64().filter(|_| rate["status"] == "measured") {
                return Ok(rate * MIB);
            }
            thread::sleep(Duration::from_millis(20));
        }
        Err(io::Error::other("QEMU does not say how much memory the guest changes"))
    }

    /// Ends everything that is in progress. A VM that was not paused continues.
    fn clean_up(&mut self) {
        // Nothing waits for a host that does not answer.
        for stream in self.streams.drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
        end_all(&mut self.monitor);
    }
}

impl Drop for Qemu {
    fn drop(&mut self) {
        // After a complete move, there is nothing to end.
        self.clean_up();
    }
}

/// Ends a move that an earlier daemon has left. QEMU refuses to resume its guest until then.
pub(in crate::hypervisor) fn end_abandoned(state_dir: PathBuf, vm: VmName) {
    thread::spawn(move || {
        // A sender or a copy of this daemon has the lock.
        let Ok(Some(_lock)) = VolumeLock::take(&state_dir, &vm) else { return };
        if let Ok(mut monitor) = QemuMonitor::connect(&volumes::folder(&state_dir, &vm)) {
            end_all(&mut monitor);
        }
    });
}

fn end_all(monitor: &mut QemuMonitor) {
    let _ = monitor.ask("migrate_cancel", &json!({}));
    let until = Instant::now() + ANSWER_MAX;
    while Instant::now() < until {
        let Ok(jobs) = monitor.ask("query-jobs", &json!({})) else { return };
        let jobs = jobs.as_array().cloned().unwrap_or_default();
        if jobs.is_empty() {
            break;
        }
        for job in &jobs {
            let ended = job["status"] == "concluded";
            // It may have ended in between.
            let _ = match ended {
                true => monitor.ask("job-dismiss", &json!({ "id": job["id"] })),
                false => monitor.ask("block-job-cancel", &json!({ "device": job["id"], "force": true })),
            };
        }
        thread::sleep(Duration::from_millis(10));
    }
    let nodes = monitor.ask("query-named-block-nodes", &json!({ "flat": true })).unwrap_or_default();
    for node in nodes.as_array().into_iter().flatten() {
        if let Some(name) = node["node-name"].as_str().filter(|name| name.starts_with("move-")) {
            let _ = monitor.ask("blockdev-del", &json!({ "node-name": name }));
        }
    }
}
