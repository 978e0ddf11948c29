//! The `qemu` hypervisor with real QEMU processes and the tiny guest of `tests/guest`: the
//! conformance suite, and what only QEMU can show. The tests are skipped if QEMU or binutils is
//! missing.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration as StdDuration;

use crate::host::{self, Kind, LEASE, RUN, Setup, entries, eventually, is_skipped, name, signal, spec};
use blixard::hypervisor::{qemu, tool};
use blixard::supervise::boot_time;
use blixard_node::hypervisor::{Done, Exit, HypervisorError, HypervisorRequest};
use blixard_node::input::Input;
use blixard_node::secrets::Secrets;
use blixard_node::spec::{Port, Protocol, VmSpec};
use blixard_node::time::{Duration, Time};
use blixard_runtime::hypervisor_conformance::Guest;
use rustix::process::Signal;
use serde_json::json;

const PROGRAMS: [&str; 3] = ["qemu-system-x86_64", "as", "ld"];

type Host = host::Host<Qemu>;

/// `None` if the test has to be skipped.
fn new_host() -> Option<Host> {
    (!is_skipped(&PROGRAMS)).then(Host::new)
}

/// QEMU with the tiny guest.
struct Qemu {
    kernel: PathBuf,
}

impl Setup for Qemu {
    fn new(folder: &Path) -> Self {
        let kernel = folder.join("guest.elf");
        let build = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/guest/build.sh");
        let built = Command::new("/bin/sh").arg(build).arg(&kernel).output().unwrap();
        assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
        Self { kernel }
    }
}

impl Kind for Qemu {
    const TICK: &'static str = "GUEST-TICK";

    fn guest(host: &Host, guest: Guest) -> Option<VmSpec> {
        Some(match guest {
            Guest::Obedient => host.vm("", "disks = [{ volume = 'data', size = '1MiB' }]"),
            Guest::PowersOff => host.vm("do=p", ""),
            Guest::Broken => host.vm("", "initrd = '/no/such/initrd'"),
            Guest::Crashes => host.vm("do=k", ""),
            Guest::Deaf => host.vm("do=h", ""),
        })
    }

    fn is_vm(cmdline: &str) -> bool {
        cmdline.contains("qemu-system")
    }

    fn kept(host: &Host) -> Vec<String> {
        let volumes = entries(&host.state().join("volumes"));
        volumes.iter().flat_map(|vm| entries(vm)).map(|file| file.display().to_string()).collect()
    }
}

impl Host {
    /// A VM with this kernel command line, which controls the tiny guest.
    fn vm(&self, cmdline: &str, more: &str) -> VmSpec {
        let kernel = self.kind.kernel.display();
        spec("qemu", format!("kernel = '{kernel}'\ncmdline = '{cmdline}'\naccel = 'tcg'\n{more}"))
    }

    fn qemus(&self) -> Vec<i32> {
        self.processes(|_, cmdline| cmdline.starts_with("/usr") && cmdline.contains("qemu-system"))
    }
}

#[test]
fn conforms() {
    if !is_skipped(&PROGRAMS) {
        host::conforms::<Qemu>();
    }
}

#[test]
fn stop_presses_power_button_and_then_kills() {
    let Some(mut host) = new_host() else { return };
    let obedient = host.vm("", "");
    assert_eq!(host.start(RUN, &obedient), Ok(Done::Started));
    eventually("the guest counts", || host.printed().contains("GUEST-TICK 00000002"));
    assert_eq!(host.call(HypervisorRequest::Pause { run: RUN }), Ok(Done::Paused));
    assert_eq!(host.call(HypervisorRequest::Pause { run: RUN }), Ok(Done::Paused), "no effect");
    let stopped_at = boot_time();
    host.stop(RUN);
    assert!(boot_time() - stopped_at < 5_000_000_000, "the guest reacted, although it was paused");
    let printed = host.printed();
    assert!(printed.contains("GUEST-POWERBUTTON\nGUEST-POWEROFF"), "{printed}");
    let deaf = host.vm("do=h", "");
    assert_eq!(host.start(RUN, &deaf), Ok(Done::Started));
    let stopped_at = boot_time();
    let grace = Duration::from_millis(400);
    assert_eq!(host.call(HypervisorRequest::Stop { run: RUN, grace }), Ok(Done::Stopped));
    let took = (boot_time() - stopped_at) / 1_000_000;
    assert!((400..1_500).contains(&took), "{took} ms: QEMU quits after the grace period");
    host.assert_nothing_left();
}

/// The cluster may have completed the move, although the agent does not know that yet.
#[test]
fn repeated_receive_keeps_the_disks_that_have_arrived() {
    let (Some(mut old), Some(mut new)) = (new_host(), new_host()) else { return };
    let [sent, spec] = [&old, &new].map(|host| host.vm("", "disks = [{ volume = 'data', size = '1MiB' }]"));
    let [from, to] = [&old, &new].map(|host| host.state().join("volumes").join(name(RUN).as_str()));
    let receive = || {
        let (spec, deadline) = (Arc::new(spec.clone()), Time(boot_time()) + LEASE);
        HypervisorRequest::Receive { run: RUN, name: name(RUN), spec, artifact: None, deadline }
    };
    assert_eq!(old.start(RUN, &sent), Ok(Done::Started));
    new.prepare(RUN, &spec).unwrap();
    new.submit(receive());
    let socket = to.join("memory.sock");
    eventually("QEMU waits for the memory", || socket.exists());
    let migrate =
        json!({ "execute": "migrate", "arguments": { "uri": format!("unix:{}", socket.display()) } });
    let mut monitor = UnixStream::connect(from.join("monitor.sock")).unwrap();
    writeln!(monitor, "{}\n{migrate}", json!({ "execute": "qmp_capabilities" })).unwrap();
    assert!(matches!(new.next(), Input::HypervisorDone { result: Ok(Done::Received), .. }));
    assert_eq!(new.call(HypervisorRequest::Kill { run: RUN }), Ok(Done::Stopped));
    let data = vec![7; 1 << 20];
    fs::write(to.join("data.raw"), &data).unwrap();

    new.reopen();
    let refused = new.call(receive()).unwrap_err().to_string();
    assert!(refused.contains("has arrived before"), "{refused}");
    assert_eq!(new.start(RUN, &spec), Ok(Done::Started));
    assert!(fs::read(to.join("data.raw")).unwrap() == data);
}

#[test]
fn console_reaches_guest() {
    let Some(mut host) = new_host() else { return };
    let secrets = Secrets::Open([("password".into(), b"1234".to_vec().into())].into());
    let spec = VmSpec { secrets, ..host.vm("hello=world", "") };
    assert_eq!(host.start(RUN, &spec), Ok(Done::Started));
    let console = host.dir().join("console");
    let mut consoles = [(); 2].map(|()| UnixStream::connect(&console).unwrap());
    consoles[0].write_all(b".").unwrap();
    for console in &mut consoles {
        console.set_read_timeout(Some(StdDuration::from_secs(20))).unwrap();
        let (mut text, mut buffer) = (String::new(), [0; 512]);
        while !text.contains("!\n") {
            let len = console.read(&mut buffer).unwrap();
            text += &String::from_utf8_lossy(&buffer[..len]);
        }
        assert!(text.starts_with("GUEST-CMDLINE hello=world\nGUEST-READY\n"), "{text}");
    }
    consoles[1].write_all(b"p").unwrap();
    host.expect_exit(Exit::PoweredOff, "powered itself off");
    host.assert_nothing_left();
}

#[test]
fn end_has_reason_of_guest() {
    let Some(mut host) = new_host() else { return };
    for (cmdline, exit, words) in [
        ("do=p", Exit::PoweredOff, "the guest powered itself off"),
        ("do=r", Exit::Crashed, "the guest reset itself"),
        ("do=c", Exit::Crashed, "the guest reset itself"),
        ("do=k", Exit::Crashed, "the guest panicked"),
    ] {
        let spec = host.vm(cmdline, "");
        assert_eq!(host.start(RUN, &spec), Ok(Done::Started), "{cmdline}");
        host.expect_exit(exit, words);
    }
    for (sent, reason) in [(Signal::TERM, "a signal told QEMU to end"), (Signal::KILL, "signal 9")] {
        let spec = host.vm("", "");
        assert_eq!(host.start(RUN, &spec), Ok(Done::Started));
        eventually("QEMU runs", || host.qemus().len() == 1);
        signal(host.qemus()[0], sent);
        host.expect_exit(Exit::Crashed, reason);
    }
    host.assert_nothing_left();
}

#[test]
fn suspended_qemu_is_killed_at_deadline() {
    let Some(mut host) = new_host() else { return };
    let spec = host.vm("", "");
    host.prepare(RUN, &spec).unwrap();
    let start = host.start_request(RUN, &spec, Duration::from_secs(2));
    let HypervisorRequest::Start { deadline, .. } = start else { unreachable!() };
    assert_eq!(host.call(start), Ok(Done::Started));
    eventually("QEMU runs", || host.qemus().len() == 1);
    signal(host.qemus()[0], Signal::STOP);
    host.expect_exit(Exit::DeadlinePassed, "deadline");
    assert!(boot_time() >= deadline.0);
    host.assert_nothing_left();
}

#[test]
fn disk_survives_runs_until_purge() {
    let Some(mut host) = new_host() else { return };
    let disks = |size: &str| format!("disks = [{{ volume = 'data', size = '{size}' }}]");
    let spec = host.vm("", &disks("1MiB"));
    assert_eq!(host.start(RUN, &spec), Ok(Done::Started));
    let file = host.state().join("volumes/web-7/data.raw");
    let purge =
        |spec: &VmSpec| HypervisorRequest::Purge { run: RUN, name: name(RUN), spec: Arc::new(spec.clone()) };
    assert_eq!(host.call(purge(&spec)), Err(HypervisorError::AlreadyRunning { epoch: RUN.epoch }));
    host.stop(RUN);
    let mut content = b"what the guest wrote".to_vec();
    content.resize(1 << 20, 7);
    fs::write(&file, &content).unwrap();
    let grown = host.vm("", &disks("2MiB"));
    assert_eq!(host.start(RUN, &grown), Ok(Done::Started));
    host.stop(RUN);
    content.resize(2 << 20, 0);
    assert!(fs::read(&file).unwrap() == content, "the disk has grown and keeps its content");
    let other = host.vm("", "disks = [{ volume = 'data', size = '2MiB', format = 'qcow2' }]");
    match host.start(RUN, &other) {
        Err(HypervisorError::Prepare { reason }) => {
            assert!(reason.contains("is a raw disk already"), "{reason}");
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(host.call(purge(&grown)), Ok(Done::Purged));
    assert!(!file.exists() && !file.parent().unwrap().exists());
    assert_eq!(host.call(purge(&grown)), Ok(Done::Purged), "a second purge has no effect");
    host.assert_nothing_left();
}

#[test]
fn ports_are_forwarded_while_vm_runs() {
    let Some(mut host) = new_host() else { return };
    let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let ports = vec![Port { protocol: Protocol::Tcp, host: free.port(), guest: 80 }];
    let spec = VmSpec { ports, ..host.vm("", "network = 'user'") };
    assert_eq!(host.start(RUN, &spec), Ok(Done::Started));
    eventually("the port accepts connections", || TcpStream::connect(free).is_ok());
    host.stop(RUN);
    assert!(TcpStream::connect(free).is_err(), "the port is closed");
    let without = VmSpec { payload: spec.payload.replace("'user'", "'none'"), ..spec };
    match host.start(RUN, &without) {
        Err(HypervisorError::Prepare { reason }) => {
            assert!(reason.contains("network = \"user\""), "{reason}");
        }
        other => panic!("{other:?}"),
    }
    host.assert_nothing_left();
}

#[test]
fn vm_keeps_its_kernel_after_upgrade_and_new_ones_need_permission() {
    let Some(mut host) = new_host() else { return };
    let spec = host.vm("", "");
    assert_eq!(host.start(RUN, &spec), Ok(Done::Started));
    host.image_dirs = vec!["/var/lib/blixard/images".into()];
    host.reopen();
    host.stop(RUN);
    assert_eq!(host.start(RUN, &spec), Ok(Done::Started), "it may start again");
    host.stop(RUN);
    for more in ["initrd = '/etc/passwd'", "disks = [{ volume = 'a', size = '1MiB', base = '/etc/passwd' }]"]
    {
        match host.start(RUN, &host.vm("", more)) {
            Err(HypervisorError::Prepare { reason }) => assert!(reason.contains("--image-dir"), "{reason}"),
            other => panic!("{other:?}"),
        }
    }
    host.assert_nothing_left();
}

/// Runs `ip`, and returns whether it succeeded.
fn ip(args: &str) -> bool {
    let output = Command::new("ip").args(args.split(' ')).output();
    output.is_ok_and(|output| output.status.success())
}

#[test]
fn tap_is_in_use_only_while_vm_runs() {
    if is_skipped(&PROGRAMS) {
        return;
    }
    let tap = format!("bxt{}", std::process::id());
    if !ip(&format!("tuntap add {tap} mode tap")) {
        eprintln!("skipped: creating a tap needs root and iproute2");
        return;
    }
    assert!(ip(&format!("link set {tap} up")));
    let taps = || entries(Path::new("/sys/class/net")).len();
    let carrier = || fs::read_to_string(format!("/sys/class/net/{tap}/carrier")).unwrap_or_default();
    let before = taps();
    let mut host = Host::new();
    let spec = host.vm("", &format!("network = 'tap'\ninterface = '{tap}'"));
    for _ in 0..3 {
        assert_eq!(host.start(RUN, &spec), Ok(Done::Started));
        eventually("QEMU uses the tap", || carrier() == "1\n");
        host.stop(RUN);
        assert_eq!(carrier(), "0\n", "the tap is free");
    }
    host.assert_nothing_left();
    assert_eq!(taps(), before, "no other tap was created");
    assert!(ip(&format!("link delete {tap}")));
}

#[test]
fn refused_vm_has_reason() {
    let Some(mut host) = new_host() else { return };
    for (more, expected) in [
        ("network = 'tap'\ninterface = 'no-such-tap'", "there is no tap \"no-such-tap\" on this host"),
        ("network = 'bridge'\ninterface = 'no-such-br'", "there is no bridge \"no-such-br\" on this host"),
        ("initrd = '/no/such/initrd'", "initrd /no/such/initrd: No such file"),
        ("kernal = '/k'", "unknown field `kernal`"),
    ] {
        let spec = host.vm("", more);
        match host.start(RUN, &spec) {
            Err(HypervisorError::Prepare { reason }) => assert!(reason.contains(expected), "{reason}"),
            other => panic!("{other:?}"),
        }
    }
    host.assert_nothing_left();
    assert!(!Path::new("/sys/class/net/no-such-tap").exists(), "no tap was created");
}

#[test]
fn missing_kvm_is_explained_and_auto_works_without() {
    let Some(mut host) = new_host() else { return };
    let with_accel = |host: &Host, accel: &str| {
        let spec = host.vm("", "");
        VmSpec { payload: spec.payload.replace("'tcg'", &format!("'{accel}'")), ..spec }
    };
    let auto = with_accel(&host, "auto");
    assert_eq!(host.start(RUN, &auto), Ok(Done::Started));
    eventually("the guest counts", || host.printed().contains("GUEST-TICK 00000002"));
    host.stop(RUN);
    let kvm = with_accel(&host, "kvm");
    let program = tool::find(&qemu::program()).unwrap();
    match (qemu::probe_kvm(&program), host.prepare(RUN, &kvm)) {
        (Ok(()), prepared) => {
            assert_eq!(prepared, Ok(Done::Prepared { artifact: None, keeps_volumes: false }));
        }
        (Err(error), Err(HypervisorError::Prepare { reason })) => {
            assert!(reason.contains(&error), "{reason}");
        }
        other => panic!("{other:?}"),
    }
}

fn start_and_stop(count: u64) {
    let Some(mut host) = new_host() else { return };
    let spec = host.vm("", "");
    host.start_and_stop(&spec, count);
}

#[test]
fn nothing_is_left_after_20_starts() {
    start_and_stop(20);
}

#[test]
#[ignore = "takes minutes: run it alone, with --nocapture"]
fn nothing_is_left_after_1000_starts() {
    start_and_stop(1_000);
}
