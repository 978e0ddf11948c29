//! `vm logs` and `vm console` with daemons on real sockets, in one process. A stand-in for the
//! hypervisor creates the same files as a real one, and a console that answers.

mod real;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::member_channel::{self, invite, transport};
use blixard::daemon::{self, Config, End, HostClock, Parts};
use blixard::hypervisor::Sink;
use blixard::hypervisor::run_dir::{FORMAT, Plan, Record, RunDir, StateDir};
use blixard::hypervisor::supervisor_protocol::{EndKind, Ended};
use blixard_node::command::HostSpec;
use blixard_node::config::{NodeConfig, Settings};
use blixard_node::hypervisor::{
    Done, Exit, HypervisorError, HypervisorRequest, Run, RunState, RunView, VmEvent,
};
use blixard_node::ids::{NodeId, OpId};
use blixard_node::input::Input;
use blixard_node::spec::Resources;
use blixard_proto::error::{GuestError, error_detail, guest_error};
use blixard_proto::v1;
use blixard_proto::v1::guest_service_client::GuestServiceClient;
use blixard_runtime::MemoryDisk;
use rustix::termios::tcgetattr;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::transport::Channel;

const TIMEOUT: Duration = Duration::from_secs(30);

static SEEDS: AtomicU64 = AtomicU64::new(1);

/// The stand-in for the hypervisor of one host. A VM is a folder with files.
#[derive(Clone)]
struct Guests {
    state: StateDir,
    alive: Arc<Mutex<BTreeMap<Run, RunDir>>>,
    sink: Arc<Mutex<Option<Sink>>>,
    attempts: Arc<AtomicU64>,
    has_console: bool,
    /// Input of all consoles.
    console_input: Arc<Mutex<Vec<u8>>>,
}

impl Guests {
    fn start(&self, run: Run, name: &str) -> RunDir {
        for dir in self.state.attempts().unwrap().into_iter().filter(|dir| dir.run().unwrap().vm == run.vm) {
            dir.remove().unwrap();
        }
        let token = format!("{:08}", self.attempts.fetch_add(1, Ordering::Relaxed));
        let dir = self.state.attempt(run, &token);
        let record = Record {
            format: FORMAT,
            run: run.into(),
            name: name.into(),
            token,
            boot: "b".into(),
            deadline: 0,
            plan: Plan::default(),
        };
        dir.create(&record).unwrap();
        File::create(dir.output()).unwrap();
        if self.has_console {
            let listener = UnixListener::bind(dir.console()).unwrap();
            let input = Arc::clone(&self.console_input);
            std::thread::spawn(move || {
                for client in listener.incoming() {
                    serve_console(client.unwrap(), &input);
                }
            });
        }
        dir
    }

    fn end(&self, run: Run, kind: EndKind) {
        if let Some(dir) = self.alive.lock().unwrap().remove(&run) {
            dir.write_end(&Ended::new(kind, "")).unwrap();
        }
    }

    /// Adds output to the only VM on this host.
    fn print(&self, text: &str) {
        let alive = self.alive.lock().unwrap();
        let dir = alive.values().next().expect("a VM runs on this host");
        let mut file = File::options().append(true).open(dir.output()).unwrap();
        file.write_all(text.as_bytes()).unwrap();
    }

    /// Starts a new output file, as a supervisor does when the current one is full.
    fn rotate_output(&self) {
        let alive = self.alive.lock().unwrap();
        let dir = alive.values().next().expect("a VM runs on this host");
        fs::rename(dir.output(), dir.older_output()).unwrap();
        File::create(dir.output()).unwrap();
    }

    fn has_vm(&self) -> bool {
        !self.alive.lock().unwrap().is_empty()
    }

    /// Ends the only VM on this host.
    fn crash(&self) {
        let run = *self.alive.lock().unwrap().keys().next().expect("a VM runs on this host");
        self.end(run, EndKind::Crashed);
        let event = VmEvent::Exited { exit: Exit::Crashed, reason: "it crashed".into() };
        (self.sink.lock().unwrap().as_ref().unwrap())(Input::HypervisorEvent { run, event });
    }
}

/// A console that repeats its input in capitals, and disconnects after "bye".
fn serve_console(mut client: UnixStream, input: &Mutex<Vec<u8>>) {
    client.write_all(b"login: ").unwrap();
    let mut buffer = [0; 64];
    while let Ok(count @ 1..) = client.read(&mut buffer) {
        input.lock().unwrap().extend_from_slice(&buffer[..count]);
        let reply = buffer[..count].to_ascii_uppercase();
        if client.write_all(&reply).is_err() || reply.ends_with(b"BYE\n") {
            return;
        }
    }
}

struct Hypervisor(Guests, Sink);

impl blixard_runtime::Hypervisor for Hypervisor {
    fn submit(&mut self, op: OpId, request: HypervisorRequest) {
        let Self(guests, sink) = self;
        let result = match request {
            HypervisorRequest::Extend { .. } => return,
            HypervisorRequest::Prepare { .. } => Ok(Done::Prepared { artifact: None, keeps_volumes: false }),
            HypervisorRequest::Start { run, name, .. } => {
                let dir = guests.start(run, name.as_str());
                guests.alive.lock().unwrap().insert(run, dir);
                Ok(Done::Started)
            }
            HypervisorRequest::Stop { run, .. } | HypervisorRequest::Kill { run } => {
                guests.end(run, EndKind::Stopped);
                Ok(Done::Stopped)
            }
            HypervisorRequest::Purge { .. } => Ok(Done::Purged),
            HypervisorRequest::List => {
                let alive = guests.alive.lock().unwrap();
                let view = |run: &Run| RunView { run: *run, state: RunState::Running };
                Ok(Done::Listed(alive.keys().map(view).collect()))
            }
            _ => Err(HypervisorError::Unsupported { what: "do that".into() }),
        };
        sink(Input::HypervisorDone { op, result });
    }
}

struct Member {
    id: u64,
    address: String,
    guests: Guests,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<Result<End, daemon::DaemonError>>,
    folder: tempfile::TempDir,
}

impl Member {
    /// Starts a member with the label `host = ID`. It joins through `peer`, or starts a cluster.
    async fn start(id: u64, peer: Option<&Member>, has_console: bool) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let host = HostSpec {
            address: address.clone(),
            capacity: Resources { vcpus: 4, memory_mib: 1_024 },
            labels: [
                ("hypervisor.process".to_owned(), "true".to_owned()),
                ("host".to_owned(), id.to_string()),
            ]
            .into(),
        };
        let peers: Vec<_> = peer
            .iter()
            .map(|peer| blixard_node::member::Member::at(NodeId(peer.id), &peer.address))
            .collect();
        let config = Config {
            bootstrap: peers.is_empty(),
            node: NodeConfig::new(NodeId(id), host, peers),
            settings: Settings::default(),
            invite: invite(id, peer.map(|peer| &*peer.address)).await,
            seed: SEEDS.fetch_add(1, Ordering::Relaxed),
            disk_thread: true,
        };
        let guests = Guests {
            state: StateDir::open(folder.path()).unwrap(),
            alive: Arc::default(),
            sink: Arc::default(),
            attempts: Arc::default(),
            has_console,
            console_input: Arc::default(),
        };
        let stand_in = guests.clone();
        let parts = Parts {
            recorder: None,
            clock: HostClock,
            open_disk: || Ok(MemoryDisk::default()),
            open_hypervisor: move |sink: Sink| {
                *stand_in.sink.lock().unwrap() = Some(Arc::clone(&sink));
                Ok(Hypervisor(stand_in, sink))
            },
            transport: transport(listener),
            runs: Some(guests.state.clone()),
            images: None,
        };
        let (stop, stopped) = oneshot::channel();
        let shutdown = async move {
            let _ = stopped.await;
        };
        let task = tokio::spawn(daemon::run(config, parts, shutdown));
        Self { id, address, guests, stop: Some(stop), task, folder }
    }

    fn command(&self, args: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_blixard"));
        command.args(args.split_whitespace()).env_clear().env("BLIXARD_SERVER", &self.address);
        command.current_dir(self.folder.path()).stdin(Stdio::null());
        command
    }

    fn run(&self, args: &str) -> Output {
        self.command(args).output().unwrap()
    }

    fn ok(&self, args: &str) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{args}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Creates and starts a VM on the host with this ID.
    fn start_vm(&self, name: &str, host: u64) {
        let text = format!(
            "memory = 64\nhypervisor = 'process'\n[requires]\nhost = '{host}'\n[process]\ncommand = ['x']\n"
        );
        let file = self.folder.path().join("vm.toml");
        fs::write(&file, text).unwrap();
        self.ok(&format!("vm create {name} --config vm.toml"));
        self.ok(&format!("vm start {name}"));
    }

    async fn client(&self) -> GuestServiceClient<Channel> {
        GuestServiceClient::new(member_channel::connect(&self.address).await)
    }

    async fn shut_down(mut self) {
        let _ = self.stop.take().unwrap().send(());
        tokio::time::timeout(TIMEOUT, self.task).await.unwrap().unwrap().unwrap();
    }
}

/// A cluster with two members.
async fn two_members(has_console: bool) -> [Member; 2] {
    let first = Member::start(1, None, has_console).await;
    let second = Member::start(2, Some(&first), has_console).await;
    eventually("both are members", || {
        first.ok("cluster status --format json").matches("\"address\"").count() == 2
    });
    [first, second]
}

fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let started_at = Instant::now();
    while !condition() {
        assert!(started_at.elapsed() < TIMEOUT, "timeout: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A running command, with its output so far.
struct Running {
    child: Child,
    out: Arc<Mutex<Vec<u8>>>,
    err: Arc<Mutex<Vec<u8>>>,
}

impl Running {
    fn start(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let out = collect(child.stdout.take().unwrap());
        let err = collect(child.stderr.take().unwrap());
        Self { child, out, err }
    }

    fn out(&self) -> String {
        text(&self.out.lock().unwrap())
    }

    fn err(&self) -> String {
        text(&self.err.lock().unwrap())
    }

    fn expect_out(&self, expected: &str) {
        let started_at = Instant::now();
        while self.out() != expected {
            assert!(
                started_at.elapsed() < TIMEOUT,
                "{:?} instead of {expected:?}; {}",
                self.out(),
                self.err()
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn exit(&mut self) -> Option<i32> {
        let mut ended = None;
        eventually("the command ends", || {
            ended = self.child.try_wait().unwrap();
            ended.is_some()
        });
        // Each reader drops its reference at the end of its pipe.
        eventually("all output is read", || [&self.out, &self.err].map(Arc::strong_count) == [1, 1]);
        ended.unwrap().code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn collect(mut from: impl Read + Send + 'static) -> Arc<Mutex<Vec<u8>>> {
    let all = Arc::new(Mutex::new(Vec::new()));
    let into = Arc::clone(&all);
    std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            into.lock().unwrap().extend_from_slice(&buffer[..count]);
        }
    });
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_are_served_by_any_member() {
    let [first, second] = two_members(true).await;
    second.start_vm("web", 2);
    second.guests.print("one\ntwo\nthree\n");
    for member in [&first, &second] {
        assert_eq!(member.ok("vm logs web"), "one\ntwo\nthree\n");
        assert_eq!(member.ok("vm logs --name web -n 2"), "two\nthree\n");
        assert_eq!(member.ok("vm logs web --tail 0 --stale"), "");
    }
    second.guests.rotate_output();
    let odd = "x".repeat(100_000) + "\n\u{1b}[31mred\n";
    second.guests.print(&odd);
    assert_eq!(first.ok("vm logs web"), "one\ntwo\nthree\n".to_owned() + &odd);

    // The output comes in limited pieces. A request that names a VM ID is never forwarded.
    let mut client = first.client().await;
    let request = v1::LogsRequest { name: "web".into(), ..v1::LogsRequest::default() };
    let mut stream = client.logs(request.clone()).await.unwrap().into_inner();
    let mut len = 0;
    while let Some(chunk) = stream.message().await.unwrap() {
        assert!(chunk.data.len() <= 32 << 10);
        len += chunk.data.len();
    }
    assert_eq!(len, odd.len() + 14);
    let status = client.logs(v1::LogsRequest { vm: Some(1), ..request }).await.unwrap_err();
    assert!(
        matches!(guest_error(&status), Some(GuestError::NoOutput { node: Some(NodeId(1)), .. })),
        "{status:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follow_continues_after_rotation_and_restart_until_deletion() {
    let [first, second] = two_members(true).await;
    second.start_vm("web", 2);
    second.guests.print("zero\none\n");
    let mut follower = Running::start(&mut first.command("vm logs web -f -n 1"));
    follower.expect_out("one\n");
    second.guests.print("two\n");
    second.guests.rotate_output();
    second.guests.print("three\n");
    follower.expect_out("one\ntwo\nthree\n");
    second.guests.print("last words\n");
    second.guests.crash();
    eventually("the VM runs again", || second.guests.has_vm());
    second.guests.print("again\n");
    follower.expect_out("one\ntwo\nthree\nlast words\nagain\n");
    assert!(follower.err().contains("web: restarted"), "{}", follower.err());
    first.ok("vm delete web");
    assert_eq!(follower.exit(), Some(0));
    assert!(follower.err().contains("web: was deleted"), "{}", follower.err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follow_waits_for_first_start() {
    let [first, second] = two_members(true).await;
    second.start_vm("other", 1);
    second.ok("vm create web --config vm.toml");
    let follower = Running::start(&mut second.command("vm logs web -f"));
    eventually("the message appears", || follower.err().contains("web: stopped"));
    first.ok("vm delete other");
    first.ok("vm start web");
    first.guests.print("up\n");
    follower.expect_out("up\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn console_is_served_by_any_member() {
    let [first, second] = two_members(true).await;
    second.start_vm("web", 2);
    for member in [&first, &second] {
        let mut console =
            Running::start(member.command("vm console web --linger 300ms").stdin(Stdio::piped()));
        console.expect_out("login: ");
        // Without a terminal, the key for detaching is normal input.
        console.child.stdin.as_mut().unwrap().write_all(b"hello\x1d\n").unwrap();
        console.expect_out("login: HELLO\x1d\n");
        drop(console.child.stdin.take());
        assert_eq!(console.exit(), Some(0));
        assert_eq!(console.err(), "");
    }
    let mut console = Running::start(first.command("vm console web --linger 1h").stdin(Stdio::piped()));
    console.child.stdin.as_mut().unwrap().write_all(b"bye\n").unwrap();
    assert_eq!(console.exit(), Some(0));
    console.expect_out("login: BYE\n");
    assert!(console.err().contains("the console of web was closed"), "{}", console.err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn console_waits_for_a_busy_supervisor() {
    let member = Member::start(1, None, false).await;
    member.start_vm("web", 1);
    let path = member.guests.alive.lock().unwrap().values().next().unwrap().console();
    let supervisor = UnixListener::bind(&path).unwrap();
    // With this backlog, one waiting client fills the queue.
    rustix::net::listen(&supervisor, 0).unwrap();
    let _waiting = UnixStream::connect(&path).unwrap();

    // Not through the command, which tries again by itself.
    let open = v1::ConsoleOpen { name: "web".into(), ..v1::ConsoleOpen::default() };
    let input = || tokio_stream::once(v1::ConsoleInput { open: Some(open.clone()), ..Default::default() });
    let (mut client, began) = (member.client().await, Instant::now());
    let refusal = client.console(input()).await.unwrap_err();
    assert!(began.elapsed() >= Duration::from_secs(1), "{refusal}");
    assert_eq!(error_detail(&refusal).unwrap().code, "BLX-REQ-005");
    supervisor.accept().unwrap();
    client.console(input()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn detaching_restores_the_terminal() {
    use rustix::fs::{Mode, OFlags, open};
    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

    let [first, second] = two_members(true).await;
    second.start_vm("web", 2);
    let ours = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&ours).unwrap();
    unlockpt(&ours).unwrap();
    let name = ptsname(&ours, Vec::new()).unwrap();
    let theirs = open(name, OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).unwrap();
    let before = format!("{:?}", tcgetattr(&theirs).unwrap());
    for end in ["key", "signal"] {
        let stdin = Stdio::from(theirs.try_clone().unwrap());
        let mut console = Running::start(first.command("vm console web").stdin(stdin));
        console.expect_out("login: ");
        assert!(console.err().contains("attached to web; Ctrl-] detaches"), "{}", console.err());
        rustix::io::write(&ours, b"ls\x03\r").unwrap();
        console.expect_out("login: LS\x03\r");
        assert_ne!(format!("{:?}", tcgetattr(&theirs).unwrap()), before, "the terminal is in raw mode");
        if end == "key" {
            rustix::io::write(&ours, b"x\x1dnever sent").unwrap();
            assert_eq!(console.exit(), Some(0));
            eventually("the console received all input", || {
                text(&second.guests.console_input.lock().unwrap()) == "ls\u{3}\rx"
            });
            assert!(console.err().contains("detached from web"), "{}", console.err());
        } else {
            let pid = rustix::process::Pid::from_child(&console.child);
            rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
            assert_eq!(console.exit(), Some(0));
        }
        assert_eq!(format!("{:?}", tcgetattr(&theirs).unwrap()), before);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_output_or_console_has_error_code() {
    let [first, second] = two_members(false).await;
    second.start_vm("web", 2);
    let refused = |member: &Member, args: &str, code: &str, exit: i32| {
        let output = member.run(args);
        let stderr = text(&output.stderr);
        assert!(stderr.contains(&format!("error[{code}]")), "{args}: {stderr}");
        assert_eq!(output.status.code(), Some(exit), "{args}");
        assert_eq!(text(&output.stdout), "");
    };
    refused(&first, "vm console web", "BLX-VM-013", 4);
    refused(&first, "vm logs none", "BLX-VM-002", 3);
    refused(&first, "vm console none", "BLX-VM-002", 3);
    second.ok("vm create idle --config vm.toml");
    refused(&first, "vm logs idle", "BLX-VM-011", 3);
    refused(&first, "vm console idle", "BLX-VM-010", 4);
    second.guests.print("on the lost host\n");
    second.shut_down().await;
    refused(&first, "vm logs web", "BLX-VM-012", 6);
    refused(&first, "vm console web", "BLX-VM-012", 6);
    // With -f, the command waits for the host.
    let follower = Running::start(&mut first.command("vm logs web -f"));
    eventually("the message appears", || follower.err().contains("cannot be reached"));
}
