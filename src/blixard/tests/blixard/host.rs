//! A host for hypervisor tests: a state folder, its hypervisors, and checks from outside that do
//! not rely on what the hypervisors report. Each test file implements [`Setup`] for its hypervisor.
//! With [`Kind`] it can also run the conformance suite.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration as StdDuration;

use blixard::hypervisor::{Backends, Config, Sink, tool};
use blixard::supervise::boot_time;
use blixard_node::hypervisor::{
    Done, Exit, HypervisorError, HypervisorRequest, Run, RunState, RunView, VmEvent,
};
use blixard_node::ids::{Epoch, OpId, VmId};
use blixard_node::input::Input;
use blixard_node::spec::{Resources, VmName, VmSpec};
use blixard_node::time::{Duration, Time};
use blixard_runtime::Hypervisor;
use blixard_runtime::hypervisor_conformance::{Bench, Guest, conformance_part};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

pub(crate) const RUN: Run = Run { vm: VmId(7), epoch: Epoch(3) };
pub(crate) const LEASE: Duration = Duration::from_secs(120);
pub(crate) const GRACE: Duration = Duration::from_secs(20);

/// Time limit for [`eventually`].
const TIMEOUT: StdDuration = StdDuration::from_secs(20);
/// Number of parts of the conformance suite that run in parallel.
const PARTS: usize = 4;

/// Setup of a hypervisor.
pub(crate) trait Setup: Sized + Send + 'static {
    /// Time limit for a completion or an exit.
    const TIMEOUT: StdDuration = StdDuration::from_secs(30);

    /// Creates the files that VMs need.
    fn new(folder: &Path) -> Self;

    /// The state folder.
    fn state(folder: &Path) -> PathBuf {
        folder.join("state")
    }

    fn open(&self, config: Config, sink: Sink) -> Backends {
        Backends::open(config, sink).unwrap()
    }
}

/// Guests of a hypervisor, for the conformance suite.
pub(crate) trait Kind: Setup {
    /// Beginning of the lines that a working guest prints.
    const TICK: &'static str;

    fn guest(host: &Host<Self>, guest: Guest) -> Option<VmSpec>;

    /// Part of the reason that is reported when such a guest ends.
    fn words(guest: Guest) -> &'static str {
        match guest {
            Guest::PowersOff => "the guest powered itself off",
            Guest::Crashes => "the guest panicked",
            _ => "",
        }
    }

    /// Whether a process of a run is the VM itself.
    fn is_vm(cmdline: &str) -> bool;

    /// Files that VMs keep between runs.
    fn kept(host: &Host<Self>) -> Vec<String>;
}

pub(crate) struct Host<K> {
    pub(crate) kind: K,
    /// Whether the next daemon accepts new `process` VMs.
    pub(crate) allows_process: bool,
    /// Folders with images that the next daemon permits.
    pub(crate) image_dirs: Vec<PathBuf>,
    folder: TempDir,
    state: PathBuf,
    backends: Option<Backends>,
    inputs: Receiver<Input>,
    op: u64,
}

impl<K: Setup> Host<K> {
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        Self::with(K::new(folder.path()), folder)
    }

    pub(crate) fn with(kind: K, folder: TempDir) -> Self {
        let state = K::state(folder.path());
        let (_, inputs) = channel();
        let image_dirs = vec![folder.path().into()];
        let mut host =
            Self { kind, allows_process: true, image_dirs, folder, state, backends: None, inputs, op: 0 };
        host.reopen();
        host
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) fn state(&self) -> &Path {
        &self.state
    }

    /// Stops the daemon.
    pub(crate) fn close(&mut self) {
        self.backends = None;
    }

    /// Starts the next daemon.
    pub(crate) fn reopen(&mut self) {
        self.backends = None;
        let (backends, inputs) = self.another();
        (self.backends, self.inputs) = (Some(backends), inputs);
    }

    /// Starts another daemon on the same folder.
    pub(crate) fn another(&self) -> (Backends, Receiver<Input>) {
        let (sender, inputs) = channel();
        let sink: Sink = Arc::new(move |input| {
            let _ = sender.send(input);
        });
        let program = PathBuf::from(env!("CARGO_BIN_EXE_blixard"));
        let config = Config {
            program,
            allow_process: self.allows_process,
            image_dirs: self.image_dirs.clone(),
            ..Config::new(&self.state)
        };
        (self.kind.open(config, sink), inputs)
    }

    // ---- operations

    pub(crate) fn submit(&mut self, request: HypervisorRequest) -> OpId {
        self.op += 1;
        self.backends.as_mut().unwrap().submit(OpId(self.op), request);
        OpId(self.op)
    }

    pub(crate) fn next(&self) -> Input {
        self.inputs.recv_timeout(K::TIMEOUT).expect("an input in time")
    }

    pub(crate) fn call(&mut self, request: HypervisorRequest) -> Result<Done, HypervisorError> {
        let op = self.submit(request);
        match self.next() {
            Input::HypervisorDone { op: done, result } if done == op => result,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn prepare(&mut self, run: Run, spec: &VmSpec) -> Result<Done, HypervisorError> {
        let spec = Arc::new(spec.clone());
        self.call(HypervisorRequest::Prepare { run, name: name(run), spec, artifact: None })
    }

    /// Prepares and starts a VM, as an agent does.
    pub(crate) fn start(&mut self, run: Run, spec: &VmSpec) -> Result<Done, HypervisorError> {
        self.start_for(run, spec, LEASE)
    }

    pub(crate) fn start_for(
        &mut self,
        run: Run,
        spec: &VmSpec,
        lease: Duration,
    ) -> Result<Done, HypervisorError> {
        let artifact = match self.prepare(run, spec)? {
            Done::Prepared { artifact, .. } => artifact,
            other => panic!("{other:?}"),
        };
        let request = self.start_request(run, spec, lease);
        let HypervisorRequest::Start { run, name, spec, deadline, .. } = request else { unreachable!() };
        self.call(HypervisorRequest::Start { run, name, spec, artifact, deadline })
    }

    pub(crate) fn start_request(&self, run: Run, spec: &VmSpec, lease: Duration) -> HypervisorRequest {
        let (spec, deadline) = (Arc::new(spec.clone()), Time(boot_time()) + lease);
        HypervisorRequest::Start { run, name: name(run), spec, artifact: None, deadline }
    }

    pub(crate) fn stop(&mut self, run: Run) {
        assert_eq!(self.call(HypervisorRequest::Stop { run, grace: GRACE }), Ok(Done::Stopped));
    }

    /// Waits until the only VM is frozen, because its deadline has passed.
    pub(crate) fn until_frozen(&mut self) {
        let frozen = Done::Listed(vec![RunView { run: RUN, state: RunState::Frozen }]);
        eventually("the VM is frozen", || self.call(HypervisorRequest::List).as_ref() == Ok(&frozen));
    }

    pub(crate) fn expect_exit(&self, exit: Exit, words: &str) {
        match self.next() {
            Input::HypervisorEvent { run: RUN, event: VmEvent::Exited { exit: reported, reason } } => {
                assert_eq!(reported, exit, "{reason}");
                assert!(!reason.is_empty() && reason.contains(words), "{reason}");
            }
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn assert_nothing_left(&self) {
        eventually("no process, socket, lock or cgroup is left", || self.leftovers().is_empty());
    }

    /// Starts and stops a VM `count` times, and checks that nothing is left.
    pub(crate) fn start_and_stop(&mut self, spec: &VmSpec, count: u64) {
        let files = || fs::read_dir("/proc/self/fd").unwrap().count();
        let (before, started_at) = (files(), boot_time());
        for epoch in 1..=count {
            let run = Run { vm: RUN.vm, epoch: Epoch(epoch) };
            assert_eq!(self.start(run, spec), Ok(Done::Started), "start {epoch}");
            self.stop(run);
        }
        let ms = (boot_time() - started_at) / 1_000_000;
        self.assert_nothing_left();
        eventually("no file is left open", || files() <= before);
        assert!(self.attempts("").len() <= 1, "only the last ended run is kept");
        println!("{count} starts and stops took {ms} ms");
    }
}

impl<K> Host<K> {
    /// Folders of the runs whose names begin with `prefix`.
    fn attempts(&self, prefix: &str) -> Vec<PathBuf> {
        let of_run = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().starts_with(prefix);
        entries(&self.state.join("runs")).into_iter().filter(of_run).collect()
    }

    fn tokens(&self, prefix: &str) -> Vec<String> {
        let records = self.attempts(prefix).into_iter().map(|dir| dir.join("record.json"));
        records
            .filter_map(|path| fs::read_to_string(path).ok())
            .filter_map(|text| Some(text.split_once("\"token\": \"")?.1.split_once('"')?.0.to_owned()))
            .collect()
    }

    /// Folder of the only run.
    pub(crate) fn dir(&self) -> PathBuf {
        let dirs = self.attempts("");
        assert_eq!(dirs.len(), 1, "{dirs:?}");
        dirs[0].clone()
    }

    /// Output of the only run.
    pub(crate) fn printed(&self) -> String {
        let dirs = self.attempts("").into_iter();
        dirs.filter_map(|dir| fs::read_to_string(dir.join("output")).ok()).collect()
    }

    /// Living processes of this host's VMs, including supervisors. They contain the folder's name
    /// or a run's token. `filter` gets their environment and their command line.
    pub(crate) fn processes(&self, filter: impl Fn(&str, &str) -> bool) -> Vec<i32> {
        let (folder, tokens) = (self.folder.path().display().to_string(), self.tokens(""));
        let has_token = |environ: &str| tokens.iter().any(|token| environ.contains(token.as_str()));
        processes(|environ, cmdline| {
            (environ.contains(&folder) || cmdline.contains(&folder) || has_token(environ))
                && filter(environ, cmdline)
        })
    }

    /// Processes, sockets, locks and cgroups of VMs.
    pub(crate) fn leftovers(&self) -> Vec<String> {
        let living = self.processes(|_, _| true).into_iter().map(|pid| format!("process {pid}"));
        let folders = ["runs", "volumes"].map(|folder| entries(&self.state.join(folder)));
        let files = folders.iter().flatten().flat_map(|folder| entries(folder));
        let files = files.filter(|path| is_socket(path)).chain(entries(&self.state.join("locks")));
        let dirs = self.attempts("").into_iter();
        let cgroups = dirs.filter_map(|dir| fs::read_to_string(dir.join("cgroup")).ok());
        let cgroups = cgroups.map(|cgroup| PathBuf::from(cgroup.trim())).filter(|cgroup| cgroup.exists());
        living.chain(files.chain(cgroups).map(|path| path.display().to_string())).collect()
    }
}

impl<K> Drop for Host<K> {
    fn drop(&mut self) {
        self.backends = None;
        // The second search finds the children that were created during the first.
        for pid in (0..2).flat_map(|_| self.processes(|_, _| true)) {
            signal(pid, Signal::KILL);
        }
    }
}

impl<K: Kind> Bench for Host<K> {
    fn hypervisor(&mut self) -> &mut dyn Hypervisor {
        self.backends.as_mut().unwrap()
    }

    fn now(&self) -> Time {
        Time(boot_time())
    }

    fn pass(&mut self, span: Duration) -> Vec<Input> {
        let span = StdDuration::from_nanos(span.as_nanos());
        match self.inputs.recv_timeout(span) {
            Ok(input) => vec![input],
            Err(RecvTimeoutError::Timeout) => Vec::new(),
            Err(RecvTimeoutError::Disconnected) => {
                std::thread::sleep(span);
                Vec::new()
            }
        }
    }

    fn spec(&self, guest: Guest) -> Option<VmSpec> {
        K::guest(self, guest)
    }

    fn can_pause(&self) -> bool {
        true
    }

    fn words(&self, guest: Guest) -> &'static str {
        K::words(guest)
    }

    fn agent_dies(&mut self) {
        self.close();
    }

    fn agent_comes(&mut self) {
        self.reopen();
    }

    fn is_alive(&mut self, run: Run) -> bool {
        let tokens = self.tokens(&format!("{}.{}.", run.vm, run.epoch));
        let of_run = |environ: &str| tokens.iter().any(|token| environ.contains(token.as_str()));
        let is_seen = || !processes(|environ, cmdline| K::is_vm(cmdline) && of_run(environ)).is_empty();
        // A process shows no environment in the middle of an `exec`.
        is_seen() || {
            std::thread::sleep(StdDuration::from_millis(50));
            is_seen()
        }
    }

    fn work_done(&mut self, run: Run) -> Option<u64> {
        let dirs = self.attempts(&format!("{}.{}.", run.vm, run.epoch));
        let output = fs::read_to_string(dirs.first()?.join("output")).ok()?;
        Some(output.lines().filter(|line| line.starts_with(K::TICK)).count() as u64)
    }

    fn left(&mut self) -> Vec<String> {
        self.leftovers()
    }

    fn kept(&mut self) -> Vec<String> {
        K::kept(self)
    }
}

/// Runs the conformance suite.
pub(crate) fn conforms<K: Kind>() {
    std::thread::scope(|scope| {
        for part in 0..PARTS {
            scope.spawn(move || conformance_part(part, PARTS, |_| Host::<K>::new()));
        }
    });
}

pub(crate) fn name(run: Run) -> VmName {
    VmName::new(format!("web-{}", run.vm.0)).unwrap()
}

pub(crate) fn spec(hypervisor: &str, payload: String) -> VmSpec {
    VmSpec { payload, ..VmSpec::new(hypervisor, Resources { vcpus: 1, memory_mib: 32 }) }
}

pub(crate) fn entries(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

pub(crate) fn is_socket(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|data| data.file_type().is_socket())
}

/// Whether a test has to be skipped because programs are missing.
pub(crate) fn is_missing(programs: &[&str]) -> bool {
    let missing: Vec<&str> = programs.iter().copied().filter(|name| tool::find(name).is_none()).collect();
    if !missing.is_empty() {
        eprintln!("skipped: needs {}", missing.join(", "));
    }
    !missing.is_empty()
}

/// Like [`is_missing`], for tests that also need an x86-64 host.
pub(crate) fn is_skipped(programs: &[&str]) -> bool {
    let is_foreign = std::env::consts::ARCH != "x86_64";
    if is_foreign {
        eprintln!("skipped: needs x86_64");
    }
    is_foreign || is_missing(programs)
}

/// Living processes whose environment and command line match. Both are separated by NUL bytes.
/// Zombies have neither.
pub(crate) fn processes(filter: impl Fn(&str, &str) -> bool) -> Vec<i32> {
    let read = |path: PathBuf| fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        if let (Ok(environ), Ok(cmdline)) =
            (read(entry.path().join("environ")), read(entry.path().join("cmdline")))
            && filter(&environ, &cmdline)
        {
            found.push(pid);
        }
    }
    found
}

pub(crate) fn signal(pid: i32, signal: Signal) {
    let _ = kill_process(Pid::from_raw(pid).unwrap(), signal);
}

pub(crate) fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let until = boot_time() + TIMEOUT.as_nanos() as u64;
    while !condition() {
        assert!(boot_time() < until, "timeout: {what}");
        std::thread::sleep(StdDuration::from_millis(10));
    }
}
