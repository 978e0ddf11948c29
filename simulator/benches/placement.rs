//! The speed of the scheduler: `cargo bench -p blixard-sim --bench placement`, on one core.
//!
//! Prints how many hosts it chooses per second in clusters of different sizes, with 100 VMs on each
//! host. 64 VMs wait at a time, which is the most that one command assigns. Also prints how long the leader
//! looks for VMs that are in the way of a more important one.
//!
//! The last lines show how long the leader is busy if 5,000 VMs wait that none of 1,000 hosts can take.

use std::hint::black_box;
use std::sync::Arc;

use blixard_node::command::{Action, Command, HostSpec, Placement};
use blixard_node::config::Settings;
use blixard_node::ids::{ClientId, ClusterId, Incarnation, NodeId, RequestId, Revision};
use blixard_node::level::Level;
use blixard_node::request::Write;
use blixard_node::space::VolumeList;
use blixard_node::spec::{Labels, Resources, Scheduling, VmName, VmSpec};
use blixard_node::state::State;
use blixard_node::state::scheduler::backend_label;
use blixard_node::time::WallMs;
use blixard_sim::runner::Stopwatch;

const VMS_PER_HOST: u64 = 100;
const WAITING: u64 = 64;
const ROUNDS: u64 = 200;

struct Cluster {
    state: State,
    requests: u64,
}

impl Cluster {
    /// `spec` gets the number of a VM on its host.
    fn new(hosts: u64, spec: fn(u64) -> VmSpec) -> Self {
        let settings = Settings { vms_max: u64::MAX, specs_bytes_max: u64::MAX, ..Settings::default() };
        let mut cluster = Self { state: State::new(ClusterId(1), settings, Revision(0)), requests: 0 };
        for node in (1..=hosts).map(NodeId) {
            let host = HostSpec {
                address: format!("host-{}:7001", node.0),
                capacity: Resources { vcpus: 1_024, memory_mib: 1 << 20 },
                labels: [(backend_label("qemu"), "true".to_owned())].into(),
            };
            let host = host.announcing(Level::NEWEST);
            cluster.apply(Action::AddHost { node, incarnation: Incarnation(node.0), host });
            let volumes = VolumeList::new(Vec::new()).expect("it is short");
            cluster.apply(Action::RecordVolumes { node, volumes });
        }
        cluster.apply(Action::RaiseLevel { to: Level::NEWEST });
        for vm in 0..hosts * VMS_PER_HOST {
            cluster.start(&format!("vm-{vm}"), spec(vm / hosts), Placement::On(NodeId(1 + vm % hosts)));
        }
        cluster
    }

    fn with_waiting(mut self, count: u64, spec: fn(u64) -> VmSpec) -> Self {
        (0..count).for_each(|vm| self.start(&format!("waits-{vm}"), spec(vm), Placement::NoHost(Vec::new())));
        self
    }

    fn apply(&mut self, action: Action) {
        let revision = Revision(self.state.revision.0 + 1);
        self.state.apply(revision, &Command { at: WallMs(1), by: None, action });
    }

    fn start(&mut self, name: &str, spec: VmSpec, placement: Placement) {
        let name = VmName::new(name).expect("a name");
        let spec = Arc::new(spec);
        let start = Write::StartVm { name: name.clone(), generation: None };
        for (write, placement) in [(Write::CreateVm { name, spec }, Placement::Unneeded), (start, placement)]
        {
            self.requests += 1;
            let id = RequestId { client: ClientId(1), sequence: self.requests, born: Revision(0) };
            self.apply(Action::Client { id, write, placement });
        }
    }
}

fn plain(_: u64) -> VmSpec {
    VmSpec::new("qemu", Resources { vcpus: 2, memory_mib: 512 })
}

/// The first 50 VMs of each host are of groups that allow one VM on a host. The others are less important.
fn apart(vm: u64) -> VmSpec {
    if vm >= 50 {
        return plain(vm);
    }
    let (labels, anti_affinity) = (Labels::from([("app".into(), vm.to_string())]), Scheduling::HOST.into());
    VmSpec {
        scheduling: Scheduling { labels, anti_affinity, priority: 1, ..Scheduling::default() },
        ..plain(vm)
    }
}

fn with_own_label(vm: u64) -> VmSpec {
    VmSpec { requires: [("rack".into(), vm.to_string())].into(), ..plain(vm) }
}

fn search_in_vain(reason: &str, Cluster { state, .. }: &Cluster) {
    let watch = Stopwatch::start();
    assert!(state.place_unplaced(WAITING as usize, &mut 0).is_empty());
    let (search, watch) = (watch.elapsed_us() / 1_000, Stopwatch::start());
    assert!(state.in_the_way_of(state.unplaced().next().expect("a VM"), &[].into()).is_empty());
    println!("{reason}: {search} ms for one search, {} ms to look for room", watch.elapsed_us() / 1_000);
}

fn main() {
    for hosts in [10, 100, 1_000] {
        let cluster = Cluster::new(hosts, plain).with_waiting(WAITING, plain);
        let watch = Stopwatch::start();
        for _ in 0..ROUNDS {
            assert_eq!(
                black_box(cluster.state.place_unplaced(WAITING as usize, &mut 0)).len() as u64,
                WAITING
            );
        }
        let speed = ROUNDS * WAITING * 1_000_000 / watch.elapsed_us().max(1);
        let mut vm = cluster.state.vms.values().next().expect("a VM").as_ref().clone();
        let spec = Arc::make_mut(&mut vm.spec);
        (spec.resources.vcpus, spec.scheduling.priority) = (1_000, 1);
        let watch = Stopwatch::start();
        assert!(!cluster.state.in_the_way_of(&vm, &[].into()).is_empty());
        let room = watch.elapsed_us();
        println!("{hosts:>5} hosts: {speed:>7} placements per second, room found in {room} µs");
    }
    search_in_vain("anti-affinity", &Cluster::new(1_000, apart).with_waiting(5_000, |vm| apart(vm % 50)));
    search_in_vain("missing labels", &Cluster::new(1_000, plain).with_waiting(5_000, with_own_label));
}
