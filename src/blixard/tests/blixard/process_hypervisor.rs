//! The `process` hypervisor with real processes: the conformance suite, and what needs real
//! processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration as StdDuration;

use crate::host::{self, Kind, RUN, Setup, eventually, processes, signal, spec};
use blixard::supervise::boot_time;
use blixard_node::config::Settings;
use blixard_node::hypervisor::{Done, Exit, HypervisorError, HypervisorRequest, Run, RunState, RunView};
use blixard_node::ids::{Epoch, OpId, VmId};
use blixard_node::input::Input;
use blixard_node::secrets::Secrets;
use blixard_node::spec::{Resources, VmSpec};
use blixard_node::time::{Duration, Time};
use blixard_runtime::Hypervisor;
use blixard_runtime::hypervisor_conformance::Guest;
use rustix::process::{Pid, Signal, WaitOptions, waitpid};

const NONE: [i32; 0] = [];

type Host = host::Host<Process>;

/// Shell scripts as VMs. Their environment contains the host's folder, by which the tests find
/// their processes.
struct Process;

impl Setup for Process {
    fn new(_: &Path) -> Self {
        Self
    }

    /// Too long for the path of a socket.
    fn state(folder: &Path) -> PathBuf {
        folder.join("a-folder-with-a-long-name".repeat(6))
    }
}

impl Kind for Process {
    const TICK: &'static str = "tick";

    fn guest(host: &Host, guest: Guest) -> Option<VmSpec> {
        Some(match guest {
            Guest::Obedient => host.shell("while sleep 0.1; do echo tick; done"),
            Guest::Deaf => host.shell("trap \"\" TERM; sleep 1000 & wait; sleep 1000"),
            Guest::PowersOff => host.shell("sleep 0.3"),
            Guest::Crashes => host.shell("sleep 0.3; exit 3"),
            Guest::Broken => VmSpec { payload: "command = ['/no/such/program']".into(), ..host.shell("") },
        })
    }

    fn words(guest: Guest) -> &'static str {
        match guest {
            Guest::PowersOff => "exit status 0",
            Guest::Crashes => "exit status 3",
            _ => "",
        }
    }

    fn is_vm(cmdline: &str) -> bool {
        let has = |word: &str| cmdline.split('\0').any(|arg| arg == word);
        // A supervisor that exits after its environment was read has no command line.
        has("--guest") || !cmdline.is_empty() && !has("supervise")
    }

    fn kept(_: &Host) -> Vec<String> {
        Vec::new()
    }
}

impl Host {
    fn shell(&self, script: &str) -> VmSpec {
        let folder = self.folder().display();
        let payload = format!("command = ['/bin/sh', '-c', '''{script}''']\n[env]\nBENCH = '{folder}'");
        VmSpec { resources: Resources { vcpus: 1, memory_mib: 1 }, ..spec("process", payload) }
    }

    fn run(&mut self, script: &str, lease: Duration) -> Result<Done, HypervisorError> {
        let spec = self.shell(script);
        self.start_for(RUN, &spec, lease)
    }

    /// Processes of VMs, including intermediate ones that will become a VM's process.
    fn guests(&self) -> Vec<i32> {
        self.processes(|_, cmdline| Process::is_vm(cmdline))
    }

    fn supervisors(&self) -> Vec<i32> {
        self.processes(|_, cmdline| !cmdline.is_empty() && !Process::is_vm(cmdline))
    }
}

fn kill(pid: i32) {
    signal(pid, Signal::KILL);
}

#[test]
fn conforms() {
    host::conforms::<Process>();
}

#[test]
fn secrets_are_readable_only_while_the_vm_runs() {
    let mut host = Host::new();
    let secrets = Secrets::Open([("password".into(), b"1234".to_vec().into())].into());
    let script = "cd $CREDENTIALS_DIRECTORY; pwd; cat password; sleep 1000";
    let spec = VmSpec { secrets, ..host.shell(script) };
    assert_eq!(host.start_for(RUN, &spec, Duration::from_secs(60)), Ok(Done::Started));
    eventually("it reads its secret", || host.printed().contains("\n1234"));
    let folder = PathBuf::from(host.printed().lines().next().unwrap());
    assert!(folder.is_dir());
    let record = fs::read_to_string(host.dir().join("record.json")).unwrap();
    assert!(!record.contains("1234"), "{record}");
    host.stop(RUN);
    assert!(!folder.exists());
    host.assert_nothing_left();
}

#[test]
fn stop_has_full_grace_while_lease_is_extended() {
    let mut host = Host::new();
    let deaf = "trap \"\" TERM; echo deaf; sleep 1000 & wait; sleep 1000";
    assert_eq!(host.run(deaf, Duration::from_secs(2)), Ok(Done::Started));
    eventually("the guest ignores SIGTERM", || {
        fs::read_to_string(host.dir().join("output")).is_ok_and(|output| output.contains("deaf"))
    });
    let (stopped_at, grace) = (boot_time(), Duration::from_secs(4));
    let op = host.submit(HypervisorRequest::Stop { run: RUN, grace });
    let deadline = Time(stopped_at) + Duration::from_secs(60);
    host.submit(HypervisorRequest::Extend { runs: vec![RUN], deadline, kill_grace: Settings::KILL_GRACE });
    assert_eq!(host.next(), Input::HypervisorDone { op, result: Ok(Done::Stopped) });
    assert!(boot_time() - stopped_at >= grace.0, "the VM was killed too early");
    let end = fs::read_to_string(host.dir().join("exit.json")).unwrap();
    assert!(end.contains("grace"), "the supervisor killed it: {end}");
    host.assert_nothing_left();
}

#[test]
fn kill_reaches_descendants_in_other_sessions() {
    let mut host = Host::new();
    let script = "setsid sh -c \"sleep 1000 & sleep 1000\" & (setsid env -i /bin/sleep 1000 &) ; sleep 1000";
    assert_eq!(host.run(script, Duration::from_secs(60)), Ok(Done::Started));
    eventually("all processes run", || host.guests().len() >= 4);
    assert_eq!(host.call(HypervisorRequest::Kill { run: RUN }), Ok(Done::Stopped));
    assert_eq!(host.guests(), NONE);
    let bare = processes(|environ, cmdline| environ.is_empty() && cmdline.starts_with("/bin/sleep\x001000"));
    assert_eq!(bare, NONE, "a process without environment");
    host.assert_nothing_left();
}

#[test]
fn pause_stops_all_descendants() {
    let mut host = Host::new();
    let script = "count() { while :; do echo x >> \"$BENCH/$1\"; sleep 0.01; done; }; count a & setsid sh -c \"while :; do echo x >> $BENCH/b; sleep 0.01; done\" & wait";
    assert_eq!(host.run(script, Duration::from_secs(60)), Ok(Done::Started));
    let folder = host.folder().to_owned();
    let counts = || ["a", "b"].map(|name| fs::metadata(folder.join(name)).map_or(0, |file| file.len()));
    eventually("both count", || counts().into_iter().all(|count| count > 4));
    assert_eq!(host.call(HypervisorRequest::Pause { run: RUN }), Ok(Done::Paused));
    std::thread::sleep(StdDuration::from_millis(100));
    let before = counts();
    std::thread::sleep(StdDuration::from_millis(300));
    assert_eq!(counts(), before);
    assert_eq!(host.call(HypervisorRequest::Resume { run: RUN }), Ok(Done::Resumed));
    eventually("both count again", || counts().iter().zip(before).all(|(now, before)| *now > before + 2));
    host.stop(RUN);
    host.assert_nothing_left();
}

#[test]
fn vm_dies_with_killed_supervisor() {
    let mut host = Host::new();
    assert_eq!(host.run("sleep 1000 & sleep 1000", Duration::from_secs(60)), Ok(Done::Started));
    eventually("all processes run", || host.guests().len() == 3);
    kill(host.supervisors()[0]);
    host.expect_exit(Exit::Crashed, "");
    host.assert_nothing_left();
    assert_eq!(host.run("sleep 1000", Duration::from_secs(60)), Ok(Done::Started));
}

#[test]
fn next_daemon_kills_descendants_of_killed_supervisor() {
    let mut host = Host::new();
    assert_eq!(host.run("sleep 1000 & sleep 1000", Duration::from_secs(60)), Ok(Done::Started));
    eventually("all processes run", || host.guests().len() == 3);
    host.close();
    kill(host.supervisors()[0]);
    eventually("the first process is dead", || host.guests().len() < 3);
    assert!(!host.guests().is_empty(), "otherwise, this tests nothing");
    host.reopen();
    host.expect_exit(Exit::Crashed, "");
    assert_eq!(host.guests(), NONE);
    host.assert_nothing_left();
}

#[test]
fn daemon_kills_vm_of_suspended_supervisor_at_deadline() {
    let mut host = Host::new();
    assert_eq!(host.run("sleep 1000", Duration::from_secs(2)), Ok(Done::Started));
    signal(host.supervisors()[0], Signal::STOP);
    host.expect_exit(Exit::Crashed, "");
    host.assert_nothing_left();
}

#[test]
fn two_daemons_on_one_folder_run_vm_only_once() {
    let mut host = Host::new();
    let (mut second, inputs) = host.another();
    assert_eq!(host.run("exec sleep 1000", Duration::from_secs(60)), Ok(Done::Started));
    let run = Run { epoch: Epoch(4), ..RUN };
    let start = host.start_request(run, &host.shell("exec sleep 1000"), Duration::from_secs(60));
    second.submit(OpId(1), start);
    let refused = inputs.recv_timeout(StdDuration::from_secs(20)).unwrap();
    assert!(
        matches!(
            refused,
            Input::HypervisorDone { op: OpId(1), result: Err(HypervisorError::Uncertain { .. }) }
        ),
        "{refused:?}"
    );
    // During its `exec`, a process has neither environment nor arguments for a moment.
    eventually("one supervisor and one VM run", || (host.guests().len(), host.supervisors().len()) == (1, 1));
}

#[test]
fn exit_is_reported_again_until_agent_acts_on_it() {
    let mut host = Host::new();
    assert_eq!(host.run("exit 0", Duration::from_secs(60)), Ok(Done::Started));
    host.expect_exit(Exit::PoweredOff, "");
    for _ in 0..2 {
        host.reopen();
        host.expect_exit(Exit::PoweredOff, "");
    }
    assert_eq!(host.call(HypervisorRequest::Kill { run: RUN }), Ok(Done::Stopped));
    host.reopen();
    assert_eq!(host.call(HypervisorRequest::List), Ok(Done::Listed(vec![])), "no exit is reported");
}

#[test]
fn run_before_reboot_is_not_adopted() {
    let mut host = Host::new();
    assert_eq!(host.run("exec sleep 1000", Duration::from_secs(60)), Ok(Done::Started));
    host.close();
    let pid = host.supervisors()[0];
    kill(pid);
    let _ = waitpid(Pid::from_raw(pid), WaitOptions::empty());
    eventually("the VM is dead", || host.guests().is_empty());
    let record = host.dir().join("record.json");
    let text = fs::read_to_string(&record).unwrap();
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    assert!(text.contains(boot.trim()));
    fs::write(&record, text.replace(boot.trim(), "an-earlier-boot")).unwrap();
    host.reopen();
    host.expect_exit(Exit::Crashed, "");
    assert!(fs::read_to_string(host.dir().join("exit.json")).unwrap().contains("restarted"));
    host.assert_nothing_left();
}

#[test]
fn incomplete_record_is_removed() {
    let mut host = Host::new();
    host.close();
    let dir = host.state().join("runs/vm7.e3.0123abcd");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("record.json"), "{\"form").unwrap();
    host.reopen();
    assert_eq!(host.call(HypervisorRequest::List), Ok(Done::Listed(vec![])));
    assert!(!dir.exists());
    assert_eq!(host.run("sleep 1000", Duration::from_secs(60)), Ok(Done::Started));
}

/// Otherwise the daemon would confirm its stop, and it could run twice.
#[test]
fn run_with_a_damaged_record_is_killed_before_the_first_list() {
    let mut host = Host::new();
    assert_eq!(host.run("exec sleep 1000", Duration::from_secs(600)), Ok(Done::Started));
    eventually("the VM runs", || !host.guests().is_empty());
    let guests = host.guests();
    host.close();
    fs::write(host.dir().join("record.json"), "{\"form").unwrap();
    host.reopen();
    host.expect_exit(Exit::Crashed, "could not read its record");
    let alive = crate::host::processes(|_, cmdline| !cmdline.is_empty());
    assert!(guests.iter().all(|guest| !alive.contains(guest)));
    assert_eq!(host.call(HypervisorRequest::List), Ok(Done::Listed(vec![])));
    assert_eq!(host.run("sleep 1000", Duration::from_secs(60)), Ok(Done::Started));
}

#[test]
fn daemon_without_permission_keeps_earlier_vms_and_refuses_new_ones() {
    let mut host = Host::new();
    assert_eq!(host.run("exec sleep 1000", Duration::from_secs(60)), Ok(Done::Started));
    host.allows_process = false;
    host.reopen();
    let running = RunView { run: RUN, state: RunState::Running };
    assert_eq!(host.call(HypervisorRequest::List), Ok(Done::Listed(vec![running])), "it was adopted");
    host.stop(RUN);
    let spec = host.shell("exec sleep 1000");
    for epoch in 4..6 {
        let again = Run { epoch: Epoch(epoch), ..RUN };
        assert_eq!(host.start(again, &spec), Ok(Done::Started), "it may start again");
        host.stop(again);
    }
    let changed = host.shell("exec sleep 1001");
    let again = Run { epoch: Epoch(6), ..RUN };
    for (run, spec) in [(Run { vm: VmId(8), ..RUN }, &spec), (again, &changed)] {
        match host.start(run, spec) {
            Err(HypervisorError::Prepare { reason }) => {
                assert!(reason.contains("--allow-process"), "{reason}");
            }
            other => panic!("{other:?}"),
        }
    }
    host.assert_nothing_left();
}

#[test]
fn output_and_exit_status_are_stored() {
    let mut host = Host::new();
    let script = "echo \"$BLIXARD_VM in $PWD\"; echo oops >&2; exit 3";
    assert_eq!(host.run(script, Duration::from_secs(60)), Ok(Done::Started));
    host.expect_exit(Exit::Crashed, "");
    assert_eq!(fs::read_to_string(host.dir().join("output")).unwrap(), "web-7 in /\noops\n");
    assert!(fs::read_to_string(host.dir().join("exit.json")).unwrap().contains("exit status 3"));
}

#[test]
fn failed_exec_is_explained() {
    let mut host = Host::new();
    for (payload, expected) in [
        (
            "command = ['/no/such/program']",
            "\"/no/such/program\" cannot be run: No such file or directory (os error 2)",
        ),
        ("command = ['/etc/passwd']", "\"/etc/passwd\" cannot be run: Permission denied (os error 13)"),
        (
            "command = ['true']\nworkdir = '/no/such'",
            "the working directory /no/such cannot be used: No such file or directory (os error 2)",
        ),
    ] {
        let spec = VmSpec { payload: payload.into(), ..host.shell("") };
        assert_eq!(host.start(RUN, &spec), Err(HypervisorError::Start { reason: expected.into() }));
    }
    host.assert_nothing_left();
}

/// Memory of a process in KiB. `key` is a line of `smaps_rollup`.
fn memory(pid: i32, key: &str) -> u64 {
    let rollup = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
    let line = rollup.lines().find(|line| line.starts_with(key)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[test]
fn supervisor_needs_little_memory() {
    // Parts of a program that was just built would count as written.
    fs::File::open(env!("CARGO_BIN_EXE_blixard")).unwrap().sync_all().unwrap();
    let mut host = Host::new();
    assert_eq!(host.run("sleep 1000", Duration::from_secs(60)), Ok(Done::Started));
    // The other memory is the program's file, which all processes share.
    let written = memory(host.supervisors()[0], "Private_Dirty:");
    // Most of it is tables that the loader relocates: 2.3 MiB in a debug build, a fifth in a release build.
    assert!(written < 3 * 1024, "{written} KiB");
}

fn start_and_stop(count: u64) {
    let mut host = Host::new();
    let spec = host.shell("exec sleep 1000");
    host.start_and_stop(&spec, count);
}

#[test]
fn nothing_is_left_after_50_starts() {
    start_and_stop(50);
}

#[test]
#[ignore = "takes a minute: run it alone, with --nocapture"]
fn nothing_is_left_after_1000_starts() {
    start_and_stop(1_000);
}

#[test]
#[ignore = "a measurement: run it alone, with --nocapture"]
fn measure_memory_of_100_supervisors() {
    let mut host = Host::new();
    let spec = host.shell("exec sleep 1000");
    for vm in 1..=100 {
        assert_eq!(host.start(Run { vm: VmId(vm), epoch: Epoch(1) }, &spec), Ok(Done::Started));
    }
    for key in ["Rss:", "Pss:", "Private_Dirty:"] {
        let sizes: Vec<u64> = host.supervisors().into_iter().map(|pid| memory(pid, key)).collect();
        let (sum, max) = (sizes.iter().sum::<u64>(), sizes.iter().max().unwrap());
        println!("{key} {} KiB on average, {max} KiB at most", sum / sizes.len() as u64);
    }
}

/// Shells start each command with `vfork`. Here, the child waits for a pipe before it executes its program.
#[test]
fn vm_is_frozen_while_a_process_waits_in_vfork() {
    if host::is_missing(&["python3"]) {
        return;
    }
    let mut host = Host::new();
    let (script, pipe) = (host.folder().join("spawn.py"), host.folder().join("pipe"));
    let spawn = format!(
        "os.posix_spawn('/bin/true', ['true'], {{}}, file_actions=[(os.POSIX_SPAWN_OPEN, 0, {pipe:?}, 0, 0)])"
    );
    fs::write(&script, format!("import os\nos.mkfifo({pipe:?})\n{spawn}\n")).unwrap();
    let vm = host.shell(&format!("exec python3 {}", script.display()));
    assert_eq!(host.start_for(RUN, &vm, Duration::from_secs(3)), Ok(Done::Started));
    host.until_frozen();
    host.stop(RUN);
}
