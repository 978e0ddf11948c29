//! An upgrade of a cluster from an older version, host by host, while VMs run and clients change
//! them.
//!
//! `scripts/upgrade_test.sh` builds the older version and runs this test.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::adoption::pids;
use super::churn::work;
use super::client::{Client, spec};
use super::cluster::{Cluster, all_well, draw};
use super::history::{History, check};
use super::journal::Run;
use blixard_node::level::Level;
use blixard_node::request::{Response, VmView, Write};
use blixard_node::rng::Rng;
use blixard_node::spec::{Phase, RestartPolicy, VmName, VmSpec};
use blixard_sim::workload::history::Outcome;
use blixard_tests::binary::blixard;

/// Environment variable with the path of the older version.
const OLD_BINARY: &str = "BLIXARD_OLD_BINARY";

/// The longest time that a client may wait for an answer. Leadership transfers take milliseconds,
/// but this machine may be busy.
const ANSWER_MAX: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an older binary: run scripts/upgrade_test.sh"]
async fn rolling_upgrade_ends_no_vm_and_raises_the_feature_level() {
    let old = std::env::var_os(OLD_BINARY).map(PathBuf::from);
    let old = old.unwrap_or_else(|| panic!("{OLD_BINARY} is not set: run scripts/upgrade_test.sh"));
    let mut cluster = Cluster::new(3);
    for id in cluster.ids() {
        cluster.install(id, &old);
    }
    cluster.begin().await;
    let from = cluster.until("the cluster has a level", all_well).await.level;
    let names = cluster.run_both(6, 3).await;
    let before = cluster.living(&names);
    let once = run_once(&cluster).await;
    let clients = Clients::start(&cluster);

    let order = order();
    eprintln!("upgrades the hosts {order:?} from feature level {from} to {}", Level::NEWEST);
    for (upgraded, id) in order.iter().enumerate() {
        restart_with(&mut cluster, *id, blixard(), &before).await;
        if upgraded == 0 {
            // Hosts can go back to the older version until the last one is upgraded.
            restart_with(&mut cluster, *id, &old, &before).await;
            restart_with(&mut cluster, *id, blixard(), &before).await;
        }
        // The older client has no key, which upgraded members ask for.
        let older = order.get(upgraded + 1).map(|other| (old.as_path(), *other));
        for (client, member) in [(blixard(), *id)].into_iter().chain(older) {
            let shown = run(client, &cluster, member, &["cluster", "status"]);
            assert!(shown.status.success(), "{}", String::from_utf8_lossy(&shown.stderr));
        }
        let level = if upgraded + 1 < order.len() { from } else { Level::NEWEST };
        cluster.until("the level is right", |view| view.level == level && all_well(view)).await;
    }
    clients.stop().await;
    go_back(&mut cluster, order[0], &old, from, &before).await;
    restart_vms(&cluster, &names).await;
    cluster.journals.assert_never_twice();
    assert_eq!(fs::read_to_string(once).unwrap(), "ran\n", "a VM that had ended was started again");
}

/// Runs a VM that exits by itself and must not be restarted. Returns a file to which each run adds
/// a line.
async fn run_once(cluster: &Cluster) -> PathBuf {
    let file = cluster.folder().join("once");
    let payload = format!("command = [\"sh\", \"-c\", \"echo ran >> {}\"]\n", file.display());
    let spec = VmSpec { restart: RestartPolicy::Never, ..spec(&payload) };
    cluster.caller().create_and_start("once", spec).await;
    let ended = |vm: &VmView| vm.name.as_str() != "once" || vm.phase == Phase::Exited;
    cluster.until_vms("the VM has ended", |vms| vms.iter().all(ended)).await;
    file
}

/// The hosts in random order.
fn order() -> Vec<u64> {
    let mut rng = Rng::new(draw(), 0);
    let mut left = vec![1, 2, 3];
    let mut order = Vec::new();
    while !left.is_empty() {
        order.push(left.swap_remove(usize::try_from(rng.below(left.len() as u64)).unwrap()));
    }
    order
}

/// Runs a client command against one member.
fn run(binary: &Path, cluster: &Cluster, id: u64, args: &[&str]) -> Output {
    let mut command = Command::new(binary);
    command.env_clear().args(args).args(["--server", cluster.address(id)]).output().unwrap()
}

/// Stops a member and starts it with another version. All VMs must keep running.
async fn restart_with(cluster: &mut Cluster, id: u64, binary: &Path, before: &BTreeMap<String, Run>) {
    cluster.stop(id);
    cluster.install(id, binary);
    cluster.start(id);
    cluster.until("the restarted member is healthy", all_well).await;
    assert_untouched(cluster, before).await;
}

/// Checks the VMs when every deadline has passed that the previous process can have set.
async fn assert_untouched(cluster: &Cluster, before: &BTreeMap<String, Run>) {
    // Older versions have a lease of 8 seconds, and a kill grace of 2.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let names: Vec<String> = before.keys().cloned().collect();
    assert_eq!(pids(&cluster.living(&names)), pids(before), "a VM ended or moved");
    cluster.journals.assert_never_twice();
}

/// Starts the older version with an upgraded data directory. It must exit if the cluster's feature
/// level has risen, and all VMs must keep running.
async fn go_back(cluster: &mut Cluster, id: u64, old: &Path, from: Level, before: &BTreeMap<String, Run>) {
    if from == Level::NEWEST {
        return restart_with(cluster, id, old, before).await;
    }
    cluster.stop(id);
    cluster.install(id, old);
    cluster.start(id);
    let ended = cluster.wait(id);
    let log = cluster.logged(id);
    let last = log.lines().next_back().unwrap_or_default();
    eprintln!("log of the older version: {last}");
    assert_eq!(ended.code(), Some(3), "{log}");
    assert!(last.starts_with("error[BLX-NODE-011]: "), "{last}");
    cluster.install(id, blixard());
    cluster.start(id);
    cluster.until("the upgraded member is back", all_well).await;
    assert_untouched(cluster, before).await;
}

/// Stops and starts the VMs, whose supervisors still run the older version, and reads their output.
async fn restart_vms(cluster: &Cluster, names: &[String]) {
    let caller = cluster.caller();
    for name in names {
        let logs = run(blixard(), cluster, 1, &["vm", "logs", name]);
        assert!(logs.status.success(), "{}", String::from_utf8_lossy(&logs.stderr));
        let name = VmName::new(name).unwrap();
        caller.change(&[Write::StopVm { name, generation: None }]).await;
    }
    let ours = |name: &VmName| names.iter().any(|ours| ours == name.as_str());
    let stopped = cluster.until_vms("the VMs are stopped", |vms| {
        vms.iter().filter(|vm| ours(&vm.name)).all(|vm| vm.phase == Phase::Stopped)
    });
    stopped.await;
    assert!(cluster.living(names).is_empty(), "VMs that are reported as stopped are alive");
    for name in names {
        let name = VmName::new(name).unwrap();
        caller.change(&[Write::StartVm { name, generation: None }]).await;
    }
    cluster.until_alive(names).await;
}

/// Prefix of the names of the clients' VMs.
const SHORT: &str = "short-";

/// Clients that create, start, stop and delete their own VMs.
struct Clients {
    history: Arc<History>,
    done: Arc<AtomicBool>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Clients {
    fn start(cluster: &Cluster) -> Self {
        let (history, done) = (Arc::<History>::default(), Arc::<AtomicBool>::default());
        let names: Vec<VmName> = (0..4).map(|vm| VmName::new(format!("{SHORT}{vm}")).unwrap()).collect();
        let seed = draw();
        let tasks = (0..2).map(|number| {
            let client = Client::new(number, seed, cluster.caller(), Arc::clone(&history));
            tokio::spawn(work(client, names.clone(), cluster.payload(), Arc::clone(&done)))
        });
        Self { tasks: tasks.collect(), history, done }
    }

    /// Checks that all requests were answered in time, and that the answers are possible.
    async fn stop(self) {
        self.done.store(true, Ordering::SeqCst);
        for task in self.tasks {
            task.await.unwrap();
        }
        let mut operations = self.history.operations();
        let mut longest = Duration::ZERO;
        for operation in &mut operations {
            match &mut operation.outcome {
                // The history does not contain the writes for the other VMs.
                Outcome::Answered(Ok(Response::Vms { vms, .. })) => {
                    vms.retain(|vm| vm.name.as_str().starts_with(SHORT));
                }
                Outcome::Answered(_) => {}
                _ => panic!("not answered: {operation:?}"),
            }
            let took = operation.ended.at.since(operation.invoked.at);
            longest = longest.max(Duration::from_nanos(took.as_nanos()));
        }
        let checked = check(&operations).unwrap_or_else(|wrong| panic!("{wrong}"));
        eprintln!("{checked:?}; the longest wait for an answer was {longest:.2?}");
        assert!(longest < ANSWER_MAX, "a client waited for {longest:.2?}");
        assert!(checked.linearized > 200, "there were too few requests: {checked:?}");
    }
}
