//! The supervisor's commands before, beside and after a VM, its shutdown programs, its console, and
//! its cgroups. The tests use a backend whose payload is a plan.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration as StdDuration;

use crate::host::{self, LEASE, RUN, Setup, eventually, signal, spec};
use blixard::hypervisor::backend::{Backend, Vm};
use blixard::hypervisor::run_dir::{Control, Plan};
use blixard::hypervisor::{Backends, Config, Sink};
use blixard::supervise::boot_time;
use blixard_node::config::Settings;
use blixard_node::hypervisor::{Done, Exit, HypervisorError, HypervisorRequest, Run, RunState, RunView};
use blixard_node::ids::{OpId, VmId};
use blixard_node::input::Input;
use blixard_node::spec::VmSpec;
use blixard_node::time::{Duration, Time};
use rustix::process::Signal;

const GRACE: Duration = Duration::from_secs(10);

type Host = host::Host<Plans>;

/// A backend whose payload is a plan.
struct PlanBackend;

impl Backend for PlanBackend {
    fn name(&self) -> &'static str {
        "plan"
    }

    fn probe(&self) -> Result<String, String> {
        Ok("for tests".into())
    }

    fn prepare(&self, _: Vm<'_>) -> Result<Option<String>, String> {
        Ok(None)
    }

    fn plan(&self, vm: Vm<'_>) -> Result<Plan, String> {
        Ok(serde_json::from_str(&vm.spec.payload).unwrap())
    }
}

struct Plans;

impl Setup for Plans {
    fn new(_: &Path) -> Self {
        Self
    }

    /// Too long for the path of a socket.
    fn state(folder: &Path) -> PathBuf {
        folder.join("a-folder-with-a-long-name".repeat(6))
    }

    fn open(&self, config: Config, sink: Sink) -> Backends {
        Backends::with(config, sink, vec![Box::new(PlanBackend)]).unwrap()
    }
}

impl Host {
    /// A plan that runs a shell script in the host's folder.
    fn plan(&self, script: &str) -> Plan {
        let folder = self.folder().display().to_string();
        let env = BTreeMap::from([("PATH".into(), "/usr/bin:/bin".into()), ("BENCH".into(), folder)]);
        Plan { command: shell(script), env, workdir: self.folder().into(), ..Plan::default() }
    }

    fn run(&mut self, plan: &Plan, lease: Duration) -> Result<Done, HypervisorError> {
        self.start_for(RUN, &planned(plan), lease)
    }

    /// The lines that the commands have written to the file `story`.
    fn story(&self) -> String {
        fs::read_to_string(self.folder().join("story")).unwrap_or_default().replace('\n', " ")
    }

    fn expect_story(&self, expected: &str) {
        eventually(expected, || self.story().trim_end() == expected);
    }

    fn console(&self) -> UnixStream {
        let dir = fs::File::open(self.dir()).unwrap();
        let console = UnixStream::connect(format!("/proc/self/fd/{}/console", dir.as_raw_fd())).unwrap();
        console.set_read_timeout(Some(StdDuration::from_secs(20))).unwrap();
        console
    }

    /// Living processes of runs, including supervisors.
    fn living(&self) -> Vec<i32> {
        self.processes(|_, _| true)
    }

    fn kill_supervisor(&self) {
        signal(self.processes(|_, cmdline| cmdline.contains("supervise"))[0], Signal::KILL);
    }
}

fn planned(plan: &Plan) -> VmSpec {
    spec("plan", serde_json::to_string(plan).unwrap())
}

fn shell(script: &str) -> Vec<String> {
    ["/bin/sh", "-c", script].map(String::from).to_vec()
}

/// Reads until the text contains `words`.
fn read_until(from: &mut UnixStream, words: &str) -> String {
    let mut text = String::new();
    let mut buffer = [0; 4096];
    while !text.contains(words) {
        let len = from.read(&mut buffer).unwrap_or_else(|error| panic!("{words:?} not in {text:?}: {error}"));
        assert!(len > 0, "{words:?} not in {text:?}");
        text += &String::from_utf8_lossy(&buffer[..len]);
    }
    text
}

// ---- before, beside, after

#[test]
fn commands_run_in_order() {
    let mut host = Host::new();
    let plan = Plan {
        before: vec![shell("sleep 0.1; echo first >> story"), shell("echo second >> story")],
        beside: vec![shell("echo beside > beside; exec sleep 1000")],
        after: vec![shell("echo third >> story; exit 1"), shell("sleep 0.1; echo last >> story")],
        ..host.plan("echo vm >> story; exec sleep 1000")
    };
    assert_eq!(host.run(&plan, LEASE), Ok(Done::Started));
    host.expect_story("first second vm");
    eventually("the command beside the VM runs", || host.folder().join("beside").exists());
    host.stop(RUN);
    assert_eq!(host.story(), "first second vm third last ", "a stop includes the cleanup");
    let said = fs::read_to_string(host.dir().join("supervisor")).unwrap();
    assert!(said.contains("exit status 1"), "{said}");
    host.assert_nothing_left();
}

#[test]
fn cleanup_runs_after_every_kind_of_end() {
    let mut host = Host::new();
    let after = vec![shell("echo after >> story")];
    let plan = Plan { after: after.clone(), ..host.plan("exit 3") };
    assert_eq!(host.run(&plan, LEASE), Ok(Done::Started));
    host.expect_exit(Exit::Crashed, "exit status 3");
    let plan = Plan { after: after.clone(), ..host.plan("exec sleep 1000") };
    assert_eq!(host.run(&plan, Duration::from_secs(2)), Ok(Done::Started));
    host.until_frozen();
    host.stop(RUN);
    let plan = Plan { command: vec!["/no/such/program".into()], after, ..host.plan("") };
    let failed = host.run(&plan, LEASE);
    assert!(matches!(failed, Err(HypervisorError::Start { .. })), "{failed:?}");
    assert_eq!(host.story(), "after after after ");
    host.assert_nothing_left();
}

#[test]
fn vm_without_a_deadline_ends_with_the_data_of_its_node() {
    for is_pinned in [false, true] {
        let mut host = Host::new();
        let lease = if is_pinned { Duration(u64::MAX) } else { Duration::from_secs(2) };
        assert_eq!(host.run(&host.plan("exec sleep 1000"), lease), Ok(Done::Started));
        if !is_pinned {
            host.until_frozen();
        }
        host.close();
        std::thread::sleep(std::time::Duration::from_secs(6));
        assert_ne!(host.living(), Vec::<i32>::new());
        fs::remove_dir_all(host.state()).unwrap();
        eventually("the VM is dead", || host.living().is_empty());
    }
}

#[test]
fn cleanup_runs_after_killed_supervisor() {
    let mut host = Host::new();
    let after = vec![shell("echo after >> story"), shell("exit 3")];
    let plan = Plan { after, ..host.plan("exec sleep 1000") };
    for daemon_lives in [true, false] {
        let _ = fs::remove_file(host.folder().join("story"));
        assert_eq!(host.run(&plan, LEASE), Ok(Done::Started));
        if !daemon_lives {
            host.close();
        }
        host.kill_supervisor();
        if !daemon_lives {
            eventually("the VM is dead", || host.living().is_empty());
            host.reopen();
        }
        host.expect_exit(Exit::Crashed, "supervisor was killed");
        assert_eq!(host.story(), "after ");
        host.assert_nothing_left();
    }
    assert_eq!(host.run(&host.plan("exec sleep 1000"), LEASE), Ok(Done::Started));
}

#[test]
fn cleanup_command_is_killed_after_its_time_limit() {
    let mut host = Host::new();
    let plan = Plan {
        after: vec![shell("sleep 2; echo slow >> story"), shell("sleep 1000"), shell("echo last >> story")],
        ..host.plan("exec sleep 1000")
    };
    assert_eq!(host.run(&plan, Duration::from_secs(2)), Ok(Done::Started));
    host.until_frozen();
    host.stop(RUN);
    assert_eq!(host.story(), "slow last ", "cleanup may run after the deadline");
    host.assert_nothing_left();
}

#[test]
fn failed_command_before_vm_fails_the_start() {
    let mut host = Host::new();
    let after = vec![shell("echo after >> story")];
    let plan = |host: &Host, before: Vec<String>| Plan {
        before: vec![before, shell("echo second >> story")],
        after: after.clone(),
        ..host.plan("echo vm >> story; exec sleep 1000")
    };
    for (before, expected) in [
        (
            shell("echo one; echo 'tap0: no such device' >&2; exit 7"),
            "/bin/sh: exit status 7: tap0: no such device",
        ),
        (
            vec!["/no/such".into()],
            "/no/such: \"/no/such\" cannot be run: No such file or directory (os error 2)",
        ),
        (Vec::new(), ": the command is empty"),
    ] {
        let plan = plan(&host, before);
        assert_eq!(host.run(&plan, LEASE), Err(HypervisorError::Start { reason: expected.into() }));
    }
    assert_eq!(host.story(), "after after after ");
    host.assert_nothing_left();
}

#[test]
fn stop_kill_and_deadline_end_commands_before_vm() {
    let mut host = Host::new();
    let plan =
        Plan { before: vec![shell("setsid sleep 1000 & sleep 1000")], ..host.plan("echo vm >> story") };
    assert_eq!(host.run(&plan, Duration::from_secs(1)), Err(HypervisorError::DeadlinePassed));
    for end in [HypervisorRequest::Kill { run: RUN }, HypervisorRequest::Stop { run: RUN, grace: GRACE }] {
        let start = host.start_request(RUN, &planned(&plan), LEASE);
        let start_op = host.submit(start);
        eventually("the command runs", || host.living().len() >= 4);
        let end_op = host.submit(end);
        let mut done: Vec<OpId> = Vec::new();
        for _ in 0..2 {
            match host.next() {
                Input::HypervisorDone { op, result: Err(HypervisorError::Start { .. }) }
                    if op == start_op =>
                {
                    done.push(op);
                }
                Input::HypervisorDone { op, result: Ok(Done::Stopped) } if op == end_op => done.push(op),
                other => panic!("{other:?}"),
            }
        }
    }
    assert_eq!(host.story(), "");
    host.assert_nothing_left();
}

#[test]
fn deadline_is_extended_during_command_before_vm() {
    let mut host = Host::new();
    let plan = Plan { before: vec![shell("sleep 2")], ..host.plan("echo vm >> story; exec sleep 1000") };
    let start = host.start_request(RUN, &planned(&plan), Duration::from_secs(1));
    let op = host.submit(start);
    let deadline = Time(boot_time()) + LEASE;
    host.submit(HypervisorRequest::Extend { runs: vec![RUN], deadline, kill_grace: Settings::KILL_GRACE });
    assert_eq!(host.next(), Input::HypervisorDone { op, result: Ok(Done::Started) });
    host.expect_story("vm");
}

#[test]
fn command_beside_vm_dies_with_supervisor() {
    let mut host = Host::new();
    let plan = Plan { beside: vec![shell("exec sleep 1000")], ..host.plan("exec sleep 1000") };
    assert_eq!(host.run(&plan, LEASE), Ok(Done::Started));
    eventually("all processes run", || host.living().len() == 3);
    host.close();
    host.kill_supervisor();
    eventually("all processes are dead", || host.living().is_empty());
    host.reopen();
    host.expect_exit(Exit::Crashed, "supervisor was killed");
    host.assert_nothing_left();
    let plan = Plan { beside: vec![vec!["/no/such".into()]], ..host.plan("exec sleep 1000") };
    match host.run(&plan, LEASE) {
        Err(HypervisorError::Start { reason }) => assert!(reason.contains("/no/such"), "{reason}"),
        other => panic!("{other:?}"),
    }
    host.assert_nothing_left();
}

// ---- shutdown programs

const OBEDIENT: &str = "trap 'echo off >> story; exit 0' USR1; trap 'echo term >> story' TERM; echo up >> story; while :; do sleep 0.05; done";

#[test]
fn shutdown_program_ends_vm() {
    let mut host = Host::new();
    let control = |script: &str| Control::Command { shutdown: shell(script) };
    let plan = Plan { control: control("kill -USR1 $MAINPID"), ..host.plan(OBEDIENT) };
    assert_eq!(host.run(&plan, LEASE), Ok(Done::Started));
    host.expect_story("up");
    host.stop(RUN);
    assert_eq!(host.story(), "up off ");
    host.assert_nothing_left();
}

#[test]
fn failed_shutdown_program_is_followed_by_signal_and_kill() {
    let mut host = Host::new();
    for shutdown in [shell("exit 1"), vec!["/no/such".into()]] {
        let _ = fs::remove_file(host.folder().join("story"));
        let plan = Plan { control: Control::Command { shutdown }, ..host.plan(OBEDIENT) };
        assert_eq!(host.run(&plan, LEASE), Ok(Done::Started));
        host.expect_story("up");
        let (stopped_at, grace) = (boot_time(), Duration::from_millis(500));
        assert_eq!(host.call(HypervisorRequest::Stop { run: RUN, grace }), Ok(Done::Stopped));
        let took = (boot_time() - stopped_at) / 1_000_000;
        assert!((500..1_600).contains(&took), "{took} ms");
        assert_eq!(host.story(), "up term ");
    }
    host.assert_nothing_left();
}

// ---- the console

#[test]
fn console_has_several_clients() {
    let mut host = Host::new();
    let plan = host.plan("echo hello; while read line; do echo \"got $line\"; done; echo eof");
    assert_eq!(host.run(&plan, LEASE), Ok(Done::Started));
    let socket = fs::metadata(host.dir().join("console")).unwrap().permissions().mode();
    assert_eq!(socket & 0o077, 0, "only this user may connect: {socket:o}");
    let (mut one, mut two) = (host.console(), host.console());
    read_until(&mut one, "hello\n");
    read_until(&mut two, "hello\n");
    one.write_all(b"one\n").unwrap();
    assert_eq!(read_until(&mut two, "\n"), "got one\n");
    two.write_all(b"two\n").unwrap();
    read_until(&mut two, "got two\n");
    read_until(&mut one, "got two\n");
    let mut late = host.console();
    assert_eq!(read_until(&mut late, "two\n"), "hello\ngot one\ngot two\n", "the newest output comes first");
    // The input of a client that leaves at once is used. A client can close only its sending half.
    let mut short = host.console();
    short.write_all(b"short\n").unwrap();
    drop(short);
    late.shutdown(Shutdown::Write).unwrap();
    read_until(&mut late, "got short\n");
    drop((one, two));
    host.reopen();
    let mut next = host.console();
    next.write_all(b"later\n").unwrap();
    read_until(&mut late, "got later\n");
    host.stop(RUN);
    let mut rest = String::new();
    late.read_to_string(&mut rest).unwrap();
    let output = fs::read_to_string(host.dir().join("output")).unwrap();
    assert_eq!(output, "hello\ngot one\ngot two\ngot short\ngot later\n");
    host.assert_nothing_left();
}

#[test]
fn console_starts_with_newest_16_kib() {
    let mut host = Host::new();
    let plan =
        host.plan("i=0; while [ $i -lt 5000 ]; do i=$((i+1)); echo \"line $i\"; done; exec sleep 1000");
    assert_eq!(host.run(&plan, LEASE), Ok(Done::Started));
    eventually("all is printed", || {
        fs::read_to_string(host.dir().join("output")).is_ok_and(|output| output.ends_with("line 5000\n"))
    });
    let text = read_until(&mut host.console(), "line 5000\n");
    assert_eq!(text.len(), 16 << 10);
    host.stop(RUN);
}

#[test]
fn client_that_does_not_read_is_disconnected() {
    let mut host = Host::new();
    let chunk = "head -c 100000 /dev/zero | tr '\\0' x; sleep 0.02; i=$((i+1))";
    let plan =
        host.plan(&format!("read go; i=0; while [ $i -lt 40 ]; do {chunk}; done; read again; echo more"));
    assert_eq!(host.run(&plan, LEASE), Ok(Done::Started));
    let (mut idle, mut reading) = (host.console(), host.console());
    reading.write_all(b"go\n").unwrap();
    let (mut count, mut buffer) = (0, vec![0; 64 << 10]);
    while count < 4_000_000 {
        let len = reading.read(&mut buffer).unwrap();
        assert!(len > 0, "disconnected after {count} bytes");
        count += buffer[..len].iter().filter(|byte| **byte == b'x').count();
    }
    reading.write_all(b"again\n").unwrap();
    host.expect_exit(Exit::PoweredOff, "status 0");
    let mut all = Vec::new();
    let _ = idle.read_to_end(&mut all);
    assert!(all.len() < 3_000_000, "{} bytes", all.len());
    host.assert_nothing_left();
}

#[test]
fn input_waits_until_vm_reads_it() {
    let mut host = Host::new();
    let plan = host.plan("read go < go; head -c 1000000 | wc -c; exec sleep 1000");
    let fifo = host.folder().join("go");
    rustix::fs::mknodat(rustix::fs::CWD, &fifo, rustix::fs::FileType::Fifo, 0o600.into(), 0).unwrap();
    assert_eq!(host.run(&plan, LEASE), Ok(Done::Started));
    let mut console = host.console();
    let mut writer = console.try_clone().unwrap();
    let writing = std::thread::spawn(move || writer.write_all(&vec![b'x'; 1_000_000]));
    std::thread::sleep(StdDuration::from_millis(300));
    assert!(!writing.is_finished(), "the VM has not read the input");
    host.call(HypervisorRequest::List).unwrap();
    fs::write(&fifo, "go\n").unwrap();
    writing.join().unwrap().unwrap();
    read_until(&mut console, "1000000\n");
    host.stop(RUN);
}

/// Some hypervisors write each character separately.
#[test]
fn single_characters_are_read_together() {
    let mut host = Host::new();
    let plan = host.plan("while :; do printf x; done");
    assert_eq!(host.run(&plan, LEASE), Ok(Done::Started));
    let supervisor = host.processes(|_, cmdline| cmdline.contains("supervise"))[0];
    // Read calls, and the characters that they returned. The size of the output file would not do,
    // because the supervisor starts a new file when it is full.
    let reads = || -> (u64, u64) {
        let io = fs::read_to_string(format!("/proc/{supervisor}/io")).unwrap();
        let value = |name: &str| io.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        (value("syscr: ").parse().unwrap(), value("rchar: ").parse().unwrap())
    };
    let begin = reads();
    eventually("the VM prints", || reads().1 > begin.1 + 1_000);
    let before = reads();
    std::thread::sleep(StdDuration::from_secs(1));
    let after = reads();
    let (reads, characters) = (after.0 - before.0, after.1 - before.1);
    assert!(characters > 5_000, "otherwise, this tests nothing: {characters}");
    assert!(reads < characters / 4, "{reads} reads for {characters} characters");
    host.stop(RUN);
    host.assert_nothing_left();
}

// ---- cgroups

/// Runs a VM with a process that drops everything by which it could be found, except its cgroup: its
/// environment, lock and parent. Returns the cgroup once it contains all processes of the run.
/// `None` if this machine has no cgroups for VMs.
fn run_hidden_process(host: &mut Host) -> Option<PathBuf> {
    if !Path::new("/bin/bash").exists() {
        eprintln!("skipped: needs /bin/bash, whose scripts can close any open file");
        return None;
    }
    let script = "(setsid env -i /bin/bash -c 'for fd in /proc/self/fd/*; do eval \"exec ${fd##*/}>&-\"; done; exec env -i /bin/sleep 997' &); exec sleep 1000";
    let plan = host.plan(script);
    assert_eq!(host.run(&plan, LEASE), Ok(Done::Started));
    let file = host.dir().join("cgroup");
    let until = boot_time() + 20_000_000_000;
    while !file.exists() && boot_time() < until {
        std::thread::sleep(StdDuration::from_millis(50));
    }
    let Ok(cgroup) = fs::read_to_string(&file).map(PathBuf::from) else {
        let report = blixard::doctor::examine(host.folder());
        let check = report.checks.iter().find(|check| check.name == "cgroup").unwrap();
        assert_ne!(check.status, blixard::doctor::Status::Ok, "this host supports cgroups: {}", check.found);
        eprintln!("skipped: {}", check.found);
        return None;
    };
    eventually("supervisor, VM and the hidden process are in the cgroup", || {
        let all = members(&cgroup);
        all.len() == 3 && all.iter().any(is_hidden)
    });
    Some(cgroup)
}

/// Whether this is the hidden process after its last `exec`. During one, its command line is empty.
fn is_hidden(pid: &i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line == "/bin/sleep\x00997\0")
}

fn members(cgroup: &Path) -> Vec<i32> {
    let processes = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    processes.lines().map(|pid| pid.parse().unwrap()).collect()
}

#[test]
fn hidden_process_ends_when_its_vm_is_stopped() {
    let mut host = Host::new();
    let Some(cgroup) = run_hidden_process(&mut host) else { return };
    host.stop(RUN);
    eventually("the cgroup is removed", || !cgroup.exists());
    host.assert_nothing_left();
}

#[test]
fn hidden_process_of_a_killed_supervisor_ends_when_the_daemon_returns() {
    let mut host = Host::new();
    let Some(cgroup) = run_hidden_process(&mut host) else { return };
    host.close();
    let cmdline = |pid: &i32| fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let all = members(&cgroup);
    let supervisor = *all.iter().find(|pid| cmdline(pid).contains("supervise")).unwrap();
    let hidden = *all.iter().find(|pid| is_hidden(pid)).unwrap();
    signal(supervisor, Signal::KILL);
    eventually("the kernel kills the first process", || host.living().is_empty());
    assert!(is_hidden(&hidden), "otherwise, this tests nothing");
    host.reopen();
    host.expect_exit(Exit::Crashed, "supervisor was killed");
    assert_eq!(cmdline(&hidden), "");
    assert!(!cgroup.exists());
    host.assert_nothing_left();
}

// ---- many VMs

/// Starts many VMs, and returns their runs and their deadline. It is the same for all VMs of a host.
fn start_many(host: &mut Host) -> (Vec<Run>, Time) {
    let count = std::env::var("BLIXARD_TEST_VMS").map_or(60, |count| count.parse().unwrap());
    let spec = planned(&host.plan("exec sleep 1000"));
    let Settings { lease_ttl, kill_grace, .. } = Settings::default();
    let runs: Vec<_> = (1..=count).map(|vm| Run { vm: VmId(vm), ..RUN }).collect();
    for run in &runs {
        assert_eq!(host.start_for(*run, &spec, lease_ttl), Ok(Done::Started));
    }
    let deadline = Time(boot_time()) + lease_ttl;
    host.submit(HypervisorRequest::Extend { runs: runs.clone(), deadline, kill_grace });
    until_all_are(host, &runs, RunState::Running);
    (runs, deadline)
}

fn until_all_are(host: &mut Host, runs: &[Run], state: RunState) {
    let all = Done::Listed(runs.iter().map(|&run| RunView { run, state }).collect());
    eventually(&format!("all VMs are {state:?}"), || host.call(HypervisorRequest::List).as_ref() == Ok(&all));
}

#[test]
fn many_vms_are_frozen_at_once_and_none_is_killed() {
    let mut host = Host::new();
    let (runs, deadline) = start_many(&mut host);
    until_all_are(&mut host, &runs, RunState::Frozen);
    println!("{} VMs were frozen {} after their deadline", runs.len(), Time(boot_time()).since(deadline));
    runs.into_iter().for_each(|run| host.stop(run));
    host.assert_nothing_left();
}

#[test]
fn many_vms_whose_supervisors_hang_are_killed_in_time() {
    let mut host = Host::new();
    let (runs, deadline) = start_many(&mut host);
    let mut vms = Vec::new();
    eventually("all VMs are found", || {
        vms = host.processes(|_, cmdline| cmdline.starts_with("sleep"));
        vms.len() == runs.len()
    });
    for supervisor in host.processes(|_, cmdline| cmdline.contains("supervise")) {
        signal(supervisor, Signal::STOP);
    }
    // On a slow machine, supervisors may have frozen their VMs before they were stopped.
    let executes = |pid: &i32| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
        stat.is_ok_and(|stat| !stat.contains(") Z ") && !stat.contains(") T "))
    };
    eventually("no VM executes", || !vms.iter().any(executes));
    let late = Time(boot_time()).since(deadline);
    println!("{} VMs were dead {late} after their deadline", runs.len());
    assert!(late < Settings::default().kill_grace, "other hosts may have started them");
}
