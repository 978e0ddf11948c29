//! Supervisors as systemd units. The tests start their own `systemd --user` and D-Bus, in a mount
//! namespace in which the host seems to run systemd.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration as StdDuration;

use crate::host::{self, LEASE, RUN, Setup, entries, eventually, is_missing, processes, signal, spec};
use blixard::hypervisor::{Backends, Config, Manager, Options, Sink};
use blixard::supervise::boot_time;
use blixard_node::hypervisor::{Done, Exit, HypervisorError, HypervisorRequest, RunState, RunView};
use blixard_node::input::Input;
use blixard_node::spec::VmSpec;
use blixard_node::time::Duration;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// Runs in the mount namespace. systemd needs the bus at its start.
const SCRIPT: &str = "
mkdir -p /run/systemd && mount -t tmpfs none /run/systemd && mkdir /run/systemd/system || exit 9
for root in /sys/fs/cgroup/unified /sys/fs/cgroup/systemd /sys/fs/cgroup; do
  if [ -e $root/cgroup.procs ]; then
    mkdir -p $root/blixard-test-$$ && echo $$ > $root/blixard-test-$$/cgroup.procs
  fi
done
dbus-daemon --session --nofork --address=$DBUS_SESSION_BUS_ADDRESS &
exec systemd --user --log-target=console
";

const MANAGER: [&str; 3] =
    ["org.freedesktop.systemd1", "/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager"];

type Host = host::Host<Units>;

/// A host whose supervisors are units of this systemd.
struct Units(Manager);

impl Setup for Units {
    fn new(_: &Path) -> Self {
        Self(Manager::At("unix:path=/no/such/bus".into()))
    }

    fn open(&self, config: Config, sink: Sink) -> Backends {
        let options = Options { units: Some(self.0.clone()), ..Options::default() };
        Backends::open_with(config, sink, options).unwrap()
    }
}

impl Host {
    fn sleeping_vm(&self) -> VmSpec {
        let folder = self.folder().display();
        spec("process", format!("command = ['sleep', '1000']\nenv = {{ BENCH = '{folder}' }}"))
    }
}

pub(crate) struct Systemd {
    folder: TempDir,
    process: Child,
}

impl Systemd {
    /// `None` if the host cannot run it.
    pub(crate) fn start() -> Option<Self> {
        if is_missing(&["systemd", "dbus-daemon", "unshare", "busctl", "sh"]) {
            return None;
        }
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: needs root");
            return None;
        }
        let folder = tempfile::tempdir().unwrap();
        let log = fs::File::create(folder.path().join("log")).unwrap();
        let process = Command::new("unshare")
            .args(["--mount", "--kill-child", "sh", "-c", SCRIPT])
            .env("XDG_RUNTIME_DIR", folder.path())
            .env("HOME", folder.path())
            .env("DBUS_SESSION_BUS_ADDRESS", address(folder.path()))
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let systemd = Self { folder, process };
        let until = boot_time() + 20_000_000_000;
        while boot_time() < until {
            if systemd.busctl(&["status", MANAGER[0]]).is_some() {
                return Some(systemd);
            }
            std::thread::sleep(StdDuration::from_millis(50));
        }
        let log = fs::read_to_string(systemd.folder.path().join("log")).unwrap();
        eprintln!("skipped: systemd --user does not run here: {}", log.lines().last().unwrap_or_default());
        None
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// A command that finds this systemd.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        let folder = self.folder.path();
        command.env("XDG_RUNTIME_DIR", folder).env("DBUS_SESSION_BUS_ADDRESS", address(folder));
        command
    }

    fn busctl(&self, args: &[&str]) -> Option<String> {
        let address = format!("--address={}", address(self.folder.path()));
        let output = Command::new("busctl").arg(address).args(args).output().unwrap();
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    pub(crate) fn call(&self, method: &[&str]) -> String {
        self.busctl(&[&["call"], &MANAGER[..], method].concat()).unwrap()
    }

    /// Names of the units of runs.
    fn units(&self) -> Vec<String> {
        let list = self.call(&["ListUnits"]);
        let names =
            list.split('"').filter(|word| word.starts_with("blixard-vm") && word.ends_with(".service"));
        names.map(String::from).collect()
    }
}

impl Drop for Systemd {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let folder = self.folder.path().display().to_string();
        for pid in processes(|environ, cmdline| environ.contains(&folder) || cmdline.contains(&folder)) {
            signal(pid, Signal::KILL);
        }
        std::thread::sleep(StdDuration::from_millis(200));
        for root in ["/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd", "/sys/fs/cgroup"] {
            let cgroups = entries(Path::new(root)).into_iter();
            let is_own =
                |path: &Path| path.file_name().unwrap().to_string_lossy().starts_with("blixard-test-");
            cgroups.filter(|path| is_own(path)).for_each(|path| remove_cgroups(&path));
        }
    }
}

fn remove_cgroups(path: &Path) {
    for child in entries(path).into_iter().filter(|child| child.is_dir()) {
        remove_cgroups(&child);
    }
    let _ = fs::remove_dir(path);
}

fn address(folder: &Path) -> String {
    format!("unix:path={}/bus", folder.display())
}

#[test]
fn supervisor_runs_as_unit() {
    let Some(systemd) = Systemd::start() else { return };
    let units = Units(Manager::At(address(systemd.folder.path())));
    let mut host = Host::with(units, tempfile::tempdir().unwrap());
    let vm = host.sleeping_vm();
    assert_eq!(host.start(RUN, &vm), Ok(Done::Started));
    let names = systemd.units();
    assert!(names.len() == 1 && names[0].starts_with("blixard-vm7.e3."), "{names:?}");
    assert_eq!(host.processes(|_, _| true).len(), 2, "supervisor and VM");
    host.reopen();
    let running = Done::Listed(vec![RunView { run: RUN, state: RunState::Running }]);
    assert_eq!(host.call(HypervisorRequest::List), Ok(running));
    host.stop(RUN);
    eventually("the unit is gone", || systemd.units().is_empty());

    assert_eq!(host.start_for(RUN, &vm, Duration::from_secs(2)), Ok(Done::Started));
    host.until_frozen();
    host.stop(RUN);

    assert_eq!(host.start_for(RUN, &vm, LEASE), Ok(Done::Started));
    systemd.call(&["StopUnit", "ss", &systemd.units()[0], "fail"]);
    host.expect_exit(Exit::Crashed, "");
    host.assert_nothing_left();
}

#[test]
fn start_without_systemd_fails_with_reason() {
    let mut host = Host::new();
    match host.start(RUN, &host.sleeping_vm()) {
        Err(HypervisorError::Start { reason }) => assert!(reason.contains("systemd"), "{reason}"),
        other => panic!("{other:?}"),
    }
    assert_eq!(host.call(HypervisorRequest::List), Ok(Done::Listed(vec![])));
    host.assert_nothing_left();
}

/// Otherwise, the next daemon would start the VM a second time.
#[test]
fn run_that_systemd_starts_after_a_timeout_is_adopted() {
    let Some(systemd) = Systemd::start() else { return };
    let mut host = Host::with(Units(Manager::At(address(systemd.folder()))), tempfile::tempdir().unwrap());
    let (vm, status) = (host.sleeping_vm(), systemd.busctl(&["status", MANAGER[0]]).unwrap());
    let pid =
        status.lines().find_map(|line| Pid::from_raw(line.strip_prefix("PID=")?.parse().ok()?)).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    host.submit(host.start_request(RUN, &vm, Duration::from_secs(60)));
    // Longer than both attempts of the daemon.
    std::thread::sleep(StdDuration::from_secs(23));
    kill_process(pid, Signal::CONT).unwrap();
    let started = host.next();
    assert!(matches!(started, Input::HypervisorDone { result: Ok(Done::Started), .. }), "{started:?}");
    host.reopen();
    let running = Done::Listed(vec![RunView { run: RUN, state: RunState::Running }]);
    assert_eq!(host.call(HypervisorRequest::List), Ok(running));
    host.stop(RUN);
}
