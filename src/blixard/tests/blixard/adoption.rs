//! A daemon with supervisors of other versions. A stand-in sends the messages of a supervisor that
//! was built before pauses, consoles and identities existed.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration as StdDuration;

use crate::host::{self, RUN, Setup, eventually};
use blixard::hypervisor::{Backends, Config, Options, Sink};
use blixard::supervise::boot_time;
use blixard::watchdog::Vitals;
use blixard_node::config::Settings;
use blixard_node::hypervisor::{Done, Exit, HypervisorError, HypervisorRequest, RunState, RunView};
use blixard_node::time::{Duration, Time};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketAddrUnix, SocketFlags, SocketType, accept, bind, listen, recv,
    send, socket_with,
};
use serde_json::{Value, json};

const TOKEN: &str = "0123456789abcdef0123456789abcdef";
const SECOND: u64 = 1_000_000_000;
const KILL: HypervisorRequest = HypervisorRequest::Kill { run: RUN };

type Host = host::Host<Watched>;

/// A host whose signs of life the test reads.
#[derive(Default)]
struct Watched(Arc<Vitals>);

impl Setup for Watched {
    fn new(_: &Path) -> Self {
        Self::default()
    }

    fn open(&self, config: Config, sink: Sink) -> Backends {
        let options = Options { vitals: Arc::clone(&self.0), ..Options::default() };
        Backends::open_with(config, sink, options).unwrap()
    }
}

impl Host {
    fn list(&mut self) -> Vec<RunView> {
        match self.call(HypervisorRequest::List) {
            Ok(Done::Listed(runs)) => runs,
            other => panic!("{other:?}"),
        }
    }
}

/// A supervisor on a thread. It ends when it is asked to stop or to kill its VM.
struct StandIn {
    dir: PathBuf,
    lock_path: PathBuf,
    lock: Arc<Mutex<Option<File>>>,
    requests: Receiver<Value>,
}

impl StandIn {
    /// Creates a run that an earlier daemon has left. `more` is added to each status.
    fn start(deadline: u64, more: Value) -> (Self, Host) {
        let folder = tempfile::tempdir().unwrap();
        let state = Watched::state(folder.path());
        let (dir, lock_path) = (state.join("runs/vm7.e3.01234567"), state.join("locks/vm7.lock"));
        fs::create_dir_all(&dir).unwrap();
        fs::create_dir_all(state.join("locks")).unwrap();
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
        let record = json!({
            "format": 1,
            "run": { "vm": 7, "epoch": 3 },
            "name": "web",
            "token": TOKEN,
            "boot": boot.trim(),
            "deadline": deadline,
            "plan": { "command": ["sleep", "1000"], "env": {}, "workdir": "/" }
        });
        fs::write(dir.join("record.json"), record.to_string()).unwrap();
        let file = File::create(&lock_path).unwrap();
        file.try_lock().unwrap();
        let lock = Arc::new(Mutex::new(Some(file)));
        let listener =
            socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).unwrap();
        bind(&listener, &SocketAddrUnix::new(dir.join("socket")).unwrap()).unwrap();
        listen(&listener, 8).unwrap();
        let (sender, requests) = channel();
        let stand_in =
            Self { dir: dir.clone(), lock_path: lock_path.clone(), lock: Arc::clone(&lock), requests };
        std::thread::spawn(move || {
            while let Ok(connection) = accept(&listener) {
                if serve(&connection, deadline, &more, &sender) {
                    let ended = json!({ "how": "stopped", "detail": "exit status 0" });
                    fs::write(dir.join("exit.json"), ended.to_string()).unwrap();
                    fs::remove_file(dir.join("socket")).unwrap();
                    fs::remove_file(&lock_path).unwrap();
                    drop(lock.lock().unwrap().take());
                    reply(&connection, &json!({ "ended": ended }));
                    return;
                }
            }
        });
        (stand_in, Host::with(Watched::default(), folder))
    }

    fn next_request(&self) -> Value {
        self.requests.recv_timeout(StdDuration::from_secs(20)).unwrap()
    }
}

/// Serves one daemon. Returns whether the VM has to end.
fn serve(connection: &OwnedFd, deadline: u64, more: &Value, requests: &Sender<Value>) -> bool {
    let mut buffer = [0_u8; 4096];
    loop {
        let len = match recv(connection, &mut buffer[..], RecvFlags::empty()) {
            Ok((0, _)) | Err(_) => return false,
            Ok((len, _)) => len,
        };
        let request: Value = serde_json::from_slice(&buffer[..len]).unwrap();
        let _ = requests.send(request.clone());
        if request == json!("status") {
            let mut status = json!({ "token": TOKEN, "state": "running", "deadline": deadline });
            status.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            reply(connection, &json!({ "is": status }));
        }
        if request == json!("kill") || request.get("stop").is_some() {
            return true;
        }
    }
}

fn reply(connection: &OwnedFd, message: &Value) {
    let _ = send(connection, message.to_string().as_bytes(), SendFlags::NOSIGNAL);
}

#[test]
fn older_supervisor_is_adopted_extended_and_stopped() {
    let deadline = boot_time() + 60 * SECOND;
    let (supervisor, mut host) = StandIn::start(deadline, json!({}));
    let running = [RunView { run: RUN, state: RunState::Running }];
    assert_eq!(host.list(), running);
    assert_eq!(supervisor.next_request(), json!("status"));
    let later = deadline + 60 * SECOND;
    let kill_grace = Settings::KILL_GRACE;
    host.submit(HypervisorRequest::Extend { runs: vec![RUN], deadline: Time(later), kill_grace });
    assert_eq!(supervisor.next_request(), json!({ "extend": { "deadline": later } }));
    for (request, message) in [
        (HypervisorRequest::Pause { run: RUN }, json!("pause")),
        (HypervisorRequest::Resume { run: RUN }, json!("resume")),
    ] {
        let started_at = boot_time();
        let answer = host.call(request);
        assert!(matches!(answer, Err(HypervisorError::Unsupported { .. })), "{answer:?}");
        assert!(boot_time() < started_at + 10 * SECOND, "the wait for an answer is limited");
        assert_eq!(supervisor.next_request(), message);
    }
    assert_eq!(host.list(), running);
    host.reopen();
    assert_eq!(host.list(), running);
    assert_eq!(supervisor.next_request(), json!("status"));
    let stop = HypervisorRequest::Stop { run: RUN, grace: Duration::from_secs(5) };
    assert_eq!(host.call(stop), Ok(Done::Stopped));
    assert_eq!(supervisor.next_request(), json!({ "stop": { "grace": 5 * SECOND } }));
    assert_eq!(host.list(), []);
    assert!(!supervisor.lock_path.exists() && !supervisor.dir.join("socket").exists());
}

#[test]
fn vm_that_cannot_be_killed_is_reported_to_watchdog() {
    // The lock belongs to the test's own process, which the daemon never kills.
    let deadline = boot_time() + SECOND;
    let (_supervisor, mut host) = StandIn::start(deadline, json!({}));
    assert_eq!(host.list().len(), 1);
    let vitals = Arc::clone(&host.kind.0);
    let problem = || {
        vitals.node_loop_ran(boot_time());
        vitals.problem(boot_time())
    };
    while boot_time() < deadline + SECOND / 2 {
        assert_eq!(problem(), None, "supervisor and daemon have a second for the kill");
        std::thread::sleep(StdDuration::from_millis(100));
    }
    eventually("the VM is overdue", || problem().is_some());
    assert_eq!(host.call(KILL), Ok(Done::Stopped));
    eventually("no VM is overdue", || problem().is_none());
}

#[test]
fn unknown_fields_of_newer_supervisor_are_ignored() {
    let more = json!({ "paused": true, "mood": "good" });
    let (_supervisor, mut host) = StandIn::start(boot_time() + 60 * SECOND, more);
    assert_eq!(host.list(), [RunView { run: RUN, state: RunState::Paused }]);
    assert_eq!(host.call(KILL), Ok(Done::Stopped));
}

#[test]
fn supervisor_with_wrong_identity_is_refused() {
    let pid = std::process::id();
    let stat = fs::read_to_string("/proc/self/stat").unwrap();
    let born: u64 = stat.rsplit_once(')').unwrap().1.split_whitespace().nth(19).unwrap().parse().unwrap();
    let identity = |epoch: u64, born: u64| json!({ "who": { "run": { "vm": 7, "epoch": epoch }, "pid": pid, "born": born } });
    let deadline = boot_time() + 60 * SECOND;
    let (_supervisor, mut host) = StandIn::start(deadline, identity(3, born));
    assert_eq!(host.list(), [RunView { run: RUN, state: RunState::Running }]);
    assert_eq!(host.call(KILL), Ok(Done::Stopped));
    // Another run, and an earlier process with the same ID.
    for wrong in [identity(2, born), identity(3, born - 1)] {
        let (supervisor, mut host) = StandIn::start(deadline, wrong.clone());
        assert_eq!(supervisor.next_request(), json!("status"));
        let starting = [RunView { run: RUN, state: RunState::Starting }];
        assert_eq!(host.list(), starting, "the lock is held, so the run counts as alive: {wrong}");
        std::thread::sleep(StdDuration::from_millis(300));
        assert_eq!(host.list(), starting);
        drop(supervisor.lock.lock().unwrap().take());
        host.expect_exit(Exit::Crashed, "");
    }
}

#[test]
fn watchdog_is_fed_after_the_first_deadline_of_an_extended_vm() {
    let mut host = Host::with(Watched::default(), tempfile::tempdir().unwrap());
    let vm = crate::host::spec("process", "command = ['sleep', '60']".to_owned());
    assert_eq!(host.start_for(RUN, &vm, Duration::from_secs(3)), Ok(Done::Started));
    let (deadline, kill_grace) = (Time(boot_time() + 60 * SECOND), Settings::KILL_GRACE);
    host.submit(HypervisorRequest::Extend { runs: vec![RUN], deadline, kill_grace });
    std::thread::sleep(StdDuration::from_secs(6));
    host.kind.0.node_loop_ran(boot_time());
    assert_eq!(host.kind.0.problem(boot_time()), None);
    assert_eq!(host.call(KILL), Ok(Done::Stopped));
}
