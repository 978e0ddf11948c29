//! The speed of the scheduler: `cargo bench -p blixard-sim --bench placement`, on one core.
//!
//! Prints how many hosts it chooses per second in clusters of different sizes, with 100 VMs on each
//! host. 64 VMs wait at a time, which is the most that one command assigns. Also prints how long the leader
//! looks for VMs that are in the way of a more important one.

use std::hint::black_box;
use std::sync::Arc;

use blixard_node::command::{Action, Command, HostSpec, Placement};
use blixard_node::config::Settings;
use blixard_node::ids::{ClientId, ClusterId, Incarnation, NodeId, RequestId, Revision};
use blixard_node::level::Level;
use blixard_node::request::Write;
use blixard_node::space::VolumeList;
use blixard_node::spec::{Resources, VmName, VmSpec};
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
    fn new(hosts: u64) -> Self {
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
            cluster.start(&format!("vm-{vm}"), Placement::On(NodeId(1 + vm % hosts)));
        }
        (0..WAITING).for_each(|vm| cluster.start(&format!("waits-{vm}"), Placement::NoHost(Vec::new())));
        cluster
    }

    fn apply(&mut self, action: Action) {
        let revision = Revision(self.state.revision.0 + 1);
        self.state.apply(revision, &Command { at: WallMs(1), by: None, action });
    }

    fn start(&mut self, name: &str, placement: Placement) {
        let name = VmName::new(name).expect("a name");
        let spec = VmSpec::new("qemu", Resources { vcpus: 2, memory_mib: 512 }).into();
        let start = Write::StartVm { name: name.clone(), generation: None };
        for (write, placement) in [(Write::CreateVm { name, spec }, Placement::Unneeded), (start, placement)]
        {
            self.requests += 1;
            let id = RequestId { client: ClientId(1), sequence: self.requests, born: Revision(0) };
            self.apply(Action::Client { id, write, placement });
        }
    }
}

fn main() {
    for hosts in [10, 100, 1_000] {
        let cluster = Cluster::new(hosts);
        let watch = Stopwatch::start();
        for _ in 0..ROUNDS {
            assert_eq!(black_box(cluster.state.place_unplaced(WAITING as usize)).len() as u64, WAITING);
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
}
