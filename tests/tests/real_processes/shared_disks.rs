//! Guests with disks that several hosts reach.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use blixard_node::request::VmView;
use blixard_node::spec::Phase;
use blixard_tests::binary::blixard;
use serde_json::{Value, json};

use super::cluster::{Cluster, Place, all_well, draw};
use super::guest_output::build_guest;
use super::volume_copies::{run, until, volumes};

/// The usual port of NBD.
const PORT: u16 = 10809;

/// A network that can hold back what hosts send to the storage server.
#[derive(Debug, Default)]
struct Network {
    connections: AtomicUsize,
    /// How many connections are held, beginning with the oldest one.
    held: AtomicUsize,
    /// How often a held connection went on.
    late: AtomicUsize,
}

impl Network {
    fn start(from: &str, to: String) -> Arc<Self> {
        let (network, listener) = (Arc::new(Self::default()), TcpListener::bind((from, PORT)).unwrap());
        let shared = Arc::clone(&network);
        thread::spawn(move || {
            for client in listener.incoming() {
                let number = shared.connections.fetch_add(1, Ordering::SeqCst);
                let (client, Ok(server)) = (client.unwrap(), TcpStream::connect((&*to, PORT))) else {
                    continue;
                };
                let (answers, to_client) = (server.try_clone().unwrap(), client.try_clone().unwrap());
                let network = Arc::clone(&shared);
                thread::spawn(move || network.forward(client, server, number));
                thread::spawn(move || Self::default().forward(answers, to_client, 0));
            }
        });
        network
    }

    fn forward(&self, mut from: TcpStream, mut to: TcpStream, connection: usize) {
        let mut data = vec![0; 1 << 20];
        while let Ok(len @ 1..) = from.read(&mut data) {
            let is_held = || connection < self.held.load(Ordering::SeqCst);
            let was_held = is_held();
            while is_held() {
                thread::sleep(Duration::from_millis(5));
            }
            let sent = to.write_all(&data[..len]);
            self.late.fetch_add(was_held.into(), Ordering::SeqCst);
            if sent.is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    }
}

/// The storage server. Ends with the test.
struct Storage {
    command: Command,
    process: Child,
}

impl Drop for Storage {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Storage {
    fn restart(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
        self.process = self.command.spawn().unwrap();
    }
}

/// `blixard disk-server` in a folder with [`serve`].
fn disk_server(folder: &Path) -> Vec<String> {
    let [disks, monitor] = ["disks", "monitor.sock"].map(|name| folder.join(name).display().to_string());
    let program = blixard().display().to_string();
    vec![program, "disk-server".into(), "--folder".into(), disks, "--monitor".into(), monitor]
}

/// The command of the systemd unit in the docs, with another folder and address.
fn documented_server(folder: &Path, address: &str) -> Command {
    let page = include_str!("../../../docs/operate/shared-storage.md").replace("\\\n", "");
    let line = page.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    assert!(line.contains("wait=on"), "an early connection could hang or crash this server: {line}");
    let folder = folder.to_str().unwrap();
    let mut words = line.split_whitespace().map(|word| {
        word.replace("10.0.0.9", address)
            .replace("/etc/blixard-disks", folder)
            .replace("/run/blixard-disks", folder)
    });
    let mut command = Command::new(words.next().unwrap());
    command.args(words).stdin(Stdio::null());
    command
}

/// Starts a storage server in a folder, with a pool file for all hosts. They reach it through the network.
fn serve(folder: &Path) -> Option<(Storage, Arc<Network>)> {
    let pools = folder.join("pools");
    [&folder.join("disks"), &pools].into_iter().for_each(|folder| fs::create_dir(folder).unwrap());
    let [a, b, ..] = draw().to_le_bytes();
    let [near, far] = [1, 2].map(|host| format!("127.{}.{b}.{host}", 1 + a % 250));
    fs::write(folder.join("keys.psk"), "blixard:00112233445566778899aabbccddeeff\n").unwrap();
    // The group of RFC 7919. Without the file, the server searches for a prime before it answers.
    fs::write(folder.join("dh-params.pem"), include_str!("ffdhe2048.pem")).unwrap();
    let mut command = documented_server(folder, &far);
    let Ok(process) = command.spawn() else {
        eprintln!("skipped: qemu-storage-daemon is not installed");
        return None;
    };
    let mut fence = disk_server(folder);
    fence.push("open".into());
    let disk = format!(
        "[disk]\ndriver = 'nbd'\nexport = '{{disk}}.{{run}}'\ntls-creds = 'fast'\nreconnect-delay = 60\n\
         server = {{ type = 'inet', host = '{near}', port = '{PORT}' }}\n[[objects]]\nid = 'fast'\n\
         qom-type = 'tls-creds-psk'\nendpoint = 'client'\ndir = {folder:?}\nusername = 'blixard'\n"
    );
    fs::write(pools.join("fast.toml"), format!("fence = {fence:?}\n{disk}")).unwrap();
    Some((Storage { command, process }, Network::start(&near, far)))
}

/// Fills the beginning of the guest's disk, as if the guest did it. `None` if QEMU ends meanwhile.
fn guest_write(folder: &Path, byte: u8, len: &str) -> Option<()> {
    let mut qemu = UnixStream::connect(folder.join("monitor.sock")).ok()?;
    let mut answers = BufReader::new(qemu.try_clone().ok()?).lines();
    let mut ask = |command: &str, arguments: Value| -> Option<Value> {
        writeln!(qemu, "{}", json!({ "execute": command, "arguments": arguments })).ok()?;
        let answers = answers.by_ref().map_while(|line| serde_json::from_str::<Value>(&line.ok()?).ok());
        answers.into_iter().find_map(|answer| answer.get("return").cloned())
    };
    ask("qmp_capabilities", json!({}))?;
    let device = ask("query-block", json!({}))?[0]["qdev"].as_str()?.to_owned();
    let line = format!("qemu-io -d {device} \"write -P {byte} 0 {len}\"");
    ask("human-monitor-command", json!({ "command-line": line })).map(drop)
}

/// The first bytes of the disk's blocks 0 and 1, as the storage server has them.
fn content(folder: &Path) -> [u8; 2] {
    let disk = fs::File::open(folder.join("disks/db.data.raw")).unwrap();
    [0, 1 << 16].map(|at| {
        let mut byte = [0];
        disk.read_exact_at(&mut byte, at).unwrap();
        byte[0]
    })
}

/// Waits until the only VM runs on another host.
async fn host_other_than(cluster: &Cluster, node: u64) -> u64 {
    let runs =
        |vm: &VmView| vm.phase == Phase::Running && vm.assigned.is_some_and(|(host, _)| host.0 != node);
    let vms = cluster.until_vms("the guest runs", |vms| vms.iter().all(runs)).await;
    vms[0].assigned.unwrap().0.0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_writes_of_a_lost_host_do_not_reach_a_shared_disk() {
    let folder = tempfile::tempdir().unwrap();
    let Some((mut storage, network)) = serve(folder.path()) else { return };
    let env = vec![("BLIXARD_POOL_DIR".to_owned(), folder.path().join("pools").display().to_string())];
    let place = Place { folder: Some(folder.path().into()), env, ..Place::default() };
    let mut cluster = Cluster::three_at(place).await;
    let Some(kernel) = build_guest(cluster.folder()) else { return };
    let file = folder.path().join("db.toml");
    let disks = "shared_disks = [{ volume = 'data', pool = 'fast', size = '1MiB' }]";
    let text =
        format!("memory = 64\n[qemu]\nkernel = {kernel:?}\ncmdline = 'name=db'\naccel = 'tcg'\n{disks}\n");
    fs::write(&file, text).unwrap();
    run(&cluster, &["vm", "create", "db", "--config", file.to_str().unwrap()]).unwrap();
    run(&cluster, &["cluster", "cordon", "2"]).unwrap();
    run(&cluster, &["vm", "start", "db"]).unwrap();
    let first = host_other_than(&cluster, 0).await;
    let on_first = volumes(&cluster, first, "db");
    guest_write(&on_first, 1, "128k").unwrap();
    assert_eq!(content(folder.path()), [1, 1]);

    // A write of the first run is still under way when its host is lost.
    network.held.store(network.connections.load(Ordering::SeqCst), Ordering::SeqCst);
    thread::spawn(move || guest_write(&on_first, 2, "128k"));
    thread::sleep(Duration::from_millis(200));
    assert_eq!(content(folder.path()), [1, 1]);
    run(&cluster, &["cluster", "uncordon", "2"]).unwrap();
    cluster.kill(first);
    let second = host_other_than(&cluster, first).await;
    let on_second = volumes(&cluster, second, "db");
    guest_write(&on_second, 3, "64k").unwrap();
    assert_eq!(content(folder.path()), [3, 1]);
    network.held.store(0, Ordering::SeqCst);
    until("the late write arrives", || network.late.load(Ordering::SeqCst) > 0).await;
    thread::sleep(Duration::from_millis(300));
    assert_eq!(content(folder.path()), [3, 1], "the late write has changed the disk");

    cluster.start(first);
    cluster.until("all members are healthy", all_well).await;
    let target = first.to_string();
    let refused = run(&cluster, &["vm", "move", "db", "--to", &target, "--live"]).unwrap_err();
    assert!(refused.contains("the disk \"data\" is in a pool: move the VM without --live"), "{refused}");
    run(&cluster, &["vm", "move", "db", "--to", &target]).unwrap();
    guest_write(&volumes(&cluster, first, "db"), 4, "64k").unwrap();
    assert_eq!(content(folder.path()), [4, 1]);

    storage.restart();
    let [program, args @ ..] = &disk_server(folder.path())[..] else { panic!() };
    assert!(Command::new(program).args(args).arg("reopen").status().unwrap().success());
    guest_write(&volumes(&cluster, first, "db"), 5, "64k").unwrap();
    assert_eq!(content(folder.path()), [5, 1]);
}
