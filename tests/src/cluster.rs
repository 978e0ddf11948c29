//! The members of a cluster, each on a simulated host.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use blixard::daemon::{self, Config, DaemonError, End, Parts};
use blixard::net::{Connect, Invite, Transport};
use blixard_node::command::HostSpec;
use blixard_node::config::{NodeConfig, RaftConfig, Settings};
use blixard_node::ids::NodeId;
use blixard_node::member::Member;
use blixard_node::spec::Resources;
use blixard_node::time::Time;
use blixard_runtime::store::RedbDisk;
use blixard_runtime::{Clock, DiskError};

use crate::client::Client;
use crate::disk::MemoryHome;
use crate::hypervisor::{HYPERVISOR, TableHypervisor, VmTable, ran_twice};

/// The port of every daemon.
pub const PORT: u16 = 7001;

/// A cluster of three members, in the hands of a test.
///
/// All hosts and all their daemons have the same clock. The simulator of `simulator/` tests clocks
/// that differ.
pub trait Cluster {
    /// The members' hosts, ordered by ID.
    fn hosts(&self) -> &[Arc<Host>];

    /// Connects clients.
    fn connect(&self) -> Connect;

    /// The clock of all hosts.
    fn now(&self) -> Time;

    /// Kills a daemon, as with `kill -9`. Its disk and its VMs remain.
    fn kill(&self, member: u64);

    /// Starts a killed daemon again.
    fn restart(&self, member: u64);

    /// Cuts a member off from the other members. Clients still reach it.
    fn isolate(&self, member: u64);

    /// Ends [`Cluster::isolate`].
    fn reconnect(&self, member: u64);

    /// Drops everything that a member sends to clients.
    fn mute(&self, member: u64);

    /// Ends [`Cluster::mute`].
    fn unmute(&self, member: u64);

    /// A client that first tries one of the members, and then the others. `id` must be unique.
    fn client(&self, id: u64) -> Client {
        let mut servers: Vec<_> = self.hosts().iter().map(|host| host.address.clone()).collect();
        let first = id as usize % servers.len();
        servers.rotate_left(first);
        Client::new(id, self.connect(), servers)
    }

    /// A client that only uses one member.
    fn client_of(&self, id: u64, member: u64) -> Client {
        Client::new(id, self.connect(), vec![self.host(member).address.clone()])
    }

    /// The host of a member.
    fn host(&self, member: u64) -> &Host {
        self.hosts().iter().find(|host| host.id == member).expect("a member")
    }

    /// The other members.
    fn others(&self, member: u64) -> Vec<u64> {
        self.hosts().iter().map(|host| host.id).filter(|other| *other != member).collect()
    }

    /// The member that a client will ask next.
    fn server_of(&self, client: &Client) -> u64 {
        self.hosts().iter().find(|host| host.address == client.server()).expect("a member").id
    }

    /// Number of VMs that are alive on a host.
    fn alive_on(&self, member: u64) -> usize {
        self.host(member).vms.alive(self.now())
    }

    /// Panics if a VM has ever run on two hosts at once.
    fn assert_none_ran_twice(&self) {
        let tables: Vec<_> = self.hosts().iter().map(|host| &host.vms).collect();
        assert_eq!(ran_twice(&tables, self.now()), []);
    }
}

/// A host, with everything that survives its daemons: the file of the store, and the VMs.
#[derive(Debug)]
pub struct Host {
    /// ID of the member.
    pub id: u64,
    /// Address of its daemon.
    pub address: String,
    vms: VmTable,
    disk: MemoryHome,
    seed: u64,
    starts: AtomicU64,
}

impl Host {
    /// A host with an empty disk and no VMs.
    #[must_use]
    pub fn new(id: u64, address: String, seed: u64) -> Arc<Self> {
        let disk = MemoryHome::new(format!("store of member {id}"));
        Arc::new(Self { id, address, vms: VmTable::default(), disk, seed, starts: AtomicU64::new(0) })
    }

    /// Whether no daemon has run here.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.starts.load(Ordering::Relaxed) == 0
    }

    /// Runs a daemon until it ends or is dropped. It joins the cluster of `peer`, or starts a new
    /// cluster if there is no peer. Networks with keys need an invite.
    ///
    /// # Errors
    /// When the daemon fails.
    pub async fn run<C>(
        &self,
        (peer, invite): (Option<&Self>, Option<Invite>),
        clock: C,
        transport: Transport,
    ) -> Result<End, DaemonError>
    where
        C: Clock + Clone + Send + 'static,
    {
        let start = self.starts.fetch_add(1, Ordering::Relaxed);
        let peers: Vec<_> = peer.iter().map(|peer| Member::at(NodeId(peer.id), &peer.address)).collect();
        let host = HostSpec {
            address: self.address.clone(),
            capacity: Resources { vcpus: 8, memory_mib: 4_096 },
            labels: [(format!("hypervisor.{HYPERVISOR}"), "true".to_owned())].into(),
        };
        let mut node = NodeConfig::new(NodeId(self.id), host, peers);
        // The log is truncated during a test, so a member that was away needs a snapshot.
        node.raft = RaftConfig { snapshot_every: 64, keep_entries: 16, ..node.raft };
        let config = Config {
            bootstrap: peer.is_none(),
            node,
            settings: Settings { voters_max: 3, ..Settings::default() },
            invite,
            seed: self.seed ^ (self.id << 48) ^ (start << 32),
            disk_thread: false,
        };
        let (mut disk, vms, vm_clock) = (self.disk.clone(), self.vms.clone(), clock.clone());
        let parts = Parts {
            recorder: None,
            clock,
            open_disk: move || -> Result<_, DiskError> { RedbDisk::open(&mut disk) },
            open_hypervisor: move |sink| Ok(TableHypervisor::open(vms, vm_clock, sink)),
            transport,
            runs: None,
            images: None,
        };
        daemon::run(config, parts, std::future::pending()).await
    }
}
