//! The private network between real daemons. The test sends and receives frames in the place of QEMU.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::time::Duration;

use blixard::hypervisor::private_nic::{Files, GUEST_MAC};
use blixard::net::{KeyPair, Tls};
use blixard::private_network::frames::{HOST_MAC, udp};
use blixard_node::hypervisor::Run;
use blixard_node::request::{MemberView, Role, VmView};
use blixard_node::spec::{FailoverPolicy, Phase, VmSpec};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::client::spec;
use super::cluster::{Cluster, TIMEOUT, draw};
use super::volume_copies::{run, until};

/// The interface of a pinned VM.
pub(crate) struct Interface {
    pub(crate) socket: UnixDatagram,
    daemon: PathBuf,
    address: Ipv4Addr,
    run: Run,
    host: u64,
}

impl Interface {
    /// Starts a VM on a host that has none.
    pub(crate) async fn start(cluster: &Cluster, name: &str) -> Self {
        let mut spec = VmSpec { private_network: true, ..spec("command = ['/bin/sleep', '600']") };
        spec.failover = FailoverPolicy::Wait;
        spec.resources.vcpus = 200;
        cluster.caller().create_and_start(name, spec).await;
        let runs = |vm: &VmView| vm.name.as_str() == name && vm.phase == Phase::Running;
        let vm =
            cluster.until_vms("it runs", |vms| vms.iter().any(runs)).await.into_iter().find(runs).unwrap();
        let (host, epoch) = vm.assigned.unwrap();
        let run = Run { vm: vm.id, epoch };
        let Files { guest, daemon, .. } = Files::of(&cluster.data_dir(host.0).join("vms"), run);
        until("the daemon has its socket", || daemon.exists()).await;
        let socket = UnixDatagram::bind(guest).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
        Self { socket, daemon, address: vm.address.unwrap(), run, host: host.0 }
    }

    pub(crate) fn frame(&self, to: &Self, content: &[u8]) -> Vec<u8> {
        let packet = udp(SocketAddrV4::new(self.address, 7), SocketAddrV4::new(to.address, 7), content);
        [&HOST_MAC[..], &GUEST_MAC, &[8, 0], &packet].concat()
    }

    pub(crate) fn send(&self, frame: &[u8]) {
        // Fails while the daemon is down.
        let _ = self.socket.send_to(frame, &self.daemon);
    }

    fn receives(&self, content: &[u8]) -> bool {
        let mut frame = [0; 128];
        let next = || self.socket.recv(&mut frame).ok().map(|len| frame[..len].ends_with(content));
        std::iter::from_fn(next).any(|is_meant| is_meant)
    }

    pub(crate) fn reaches(&self, to: &Self) -> bool {
        let content = draw().to_be_bytes();
        self.send(&self.frame(to, &content));
        to.receives(&content)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pinned_vms_talk_without_a_leader_even_after_a_restart_of_their_daemon() {
    let mut cluster = Cluster::new(5);
    cluster.start(1);
    cluster.leader().await;
    (2..=5).for_each(|id| cluster.start(id));
    let votes = |member: &&MemberView| matches!(member.role, Role::Leader | Role::Voter);
    cluster.until("all members vote", |view| view.members.iter().filter(votes).count() == 5).await;
    let (web, db) = (Interface::start(&cluster, "web").await, Interface::start(&cluster, "db").await);
    until("they reach each other", || web.reaches(&db) && db.reaches(&web)).await;
    (1..=5).filter(|id| ![web.host, db.host].contains(id)).for_each(|id| cluster.kill(id));
    // Longer than a lease.
    sleep(Duration::from_secs(4)).await;
    until("they reach each other without a lease", || web.reaches(&db) && db.reaches(&web)).await;
    let saved = || std::fs::read_to_string(db.daemon.with_file_name("routes.json")).unwrap_or_default();
    until("the routes are saved", || saved().contains("web") && saved().contains("db")).await;
    cluster.kill(db.host);
    cluster.start(db.host);
    until("the next daemon serves its VM", || web.reaches(&db) && db.reaches(&web)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_of_strangers_and_of_removed_members_are_closed() {
    let cluster = Cluster::three().await;
    run(&cluster, &["cluster", "cordon", "3"]).unwrap();
    let (web, db) = (Interface::start(&cluster, "web").await, Interface::start(&cluster, "db").await);
    until("they reach each other", || web.reaches(&db)).await;
    let packet = |content: &[u8]| {
        let bytes = &web.frame(&db, content)[14..];
        let header = [web.run.vm.0, web.run.epoch.0, db.run.vm.0, db.run.epoch.0, bytes.len() as u64];
        [header.map(u64::to_be_bytes).as_flattened(), bytes].concat()
    };
    let connect = async |key: KeyPair| {
        let stream = TcpStream::connect(cluster.address(db.host)).await.unwrap();
        Tls::new(&key).unwrap().for_protocol(b"blixard-net").connect(stream, |_| true).await.unwrap()
    };
    let key_of = |host| KeyPair::open(cluster.data_dir(host)).unwrap();
    let mut stranger = connect(KeyPair::generate().unwrap()).await;
    assert!(timeout(TIMEOUT, stranger.read_u8()).await.unwrap().is_err());

    let (mut owner, mut other) = (connect(key_of(web.host)).await, connect(key_of(3)).await);
    owner.write_all(&packet(b"true")).await.unwrap();
    until("the VM's own host is believed", || db.receives(b"true")).await;
    other.write_all(&packet(b"forged")).await.unwrap();
    assert!(!db.receives(b"forged"), "a member has sent as a VM of another host");
    assert!(timeout(Duration::from_millis(10), other.read_u8()).await.is_err(), "the stream is open");
    run(&cluster, &["cluster", "leave", "3"]).unwrap();
    let closed = async {
        while other.write_all(&packet(b"forged")).await.is_ok() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, closed).await.unwrap();
}
