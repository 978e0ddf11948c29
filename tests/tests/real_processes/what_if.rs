//! `blixard what-if` against reality: a cluster with random VMs loses a random host.

use std::time::Duration;

use blixard_node::request::Role;
use blixard_node::rng::Rng;
use blixard_node::spec::Phase;
use blixard_sim::forecast::Prediction;

use super::adoption::on_host;
use super::client::spec;
use super::cluster::{Cluster, draw};
use super::processes::boot_time;

/// The memory of a host, in GiB.
const HOST_GIB: u64 = 64;

/// The time for which a VM was down, and the predicted range.
#[derive(Debug)]
pub(crate) struct DownTime {
    pub(crate) real: Duration,
    pub(crate) predicted: [Duration; 2],
}

/// Starts three to five hosts, and VMs of random sizes until most of the memory is taken.
async fn random_cluster(rng: &mut Rng) -> (Cluster, Vec<String>) {
    let hosts = rng.between(3, 5);
    let mut cluster = Cluster::new(hosts);
    cluster.start(1);
    cluster.leader().await;
    (2..=hosts).for_each(|id| cluster.start(id));
    let has_joined = |view: &blixard_node::request::ClusterView| {
        let voters = view.members.iter().filter(|member| matches!(member.role, Role::Leader | Role::Voter));
        view.members.iter().filter(|member| member.healthy).count() as u64 == hosts && voters.count() >= 3
    };
    cluster.until("all hosts have joined", has_joined).await;
    let (caller, mut names, mut left) =
        (cluster.caller(), Vec::new(), hosts * HOST_GIB * rng.between(40, 70) / 100);
    while left > 0 {
        let (name, gib, mut spec) =
            (format!("vm-{}", names.len()), rng.between(1, 18).min(left), spec(&cluster.payload()));
        (spec.resources.memory_mib, spec.local_volume) = (gib << 10, rng.ratio(1, 6));
        caller.create_and_start(&name, spec).await;
        names.push(name);
        left -= gib;
    }
    cluster.until_vms("all VMs run", |vms| vms.iter().all(|vm| vm.phase == Phase::Running)).await;
    cluster.until_alive(&names).await;
    (cluster, names)
}

/// Asks, loses the host, and checks where each VM runs afterwards.
pub(crate) async fn predict_and_lose_host(seed: u64) -> Vec<DownTime> {
    let mut rng = Rng::new(seed, 0);
    let (mut cluster, names) = random_cluster(&mut rng).await;
    let victim = rng.between(1, cluster.ids().len() as u64);
    let answer = cluster.typed(&format!("what-if --lose {victim} -o json")).output().unwrap();
    let mut prediction: Prediction =
        serde_json::from_slice(&answer.stdout).unwrap_or_else(|_| panic!("{answer:?}"));
    let before = cluster.living(&names);
    // If an election takes long, the VMs of other hosts are frozen for a moment.
    prediction.vms.retain(|name, vm| !vm.hosts.keys().eq([&before[name].host]) || !vm.problems.is_empty());
    assert!(prediction.vms.keys().eq(&on_host(&before, victim)), "seed {seed}: {prediction:?}");

    tokio::time::sleep(Duration::from_millis(rng.below(1_000))).await;
    let lost = boot_time();
    cluster.lose_host(victim);
    let is_sure = |name: &&String| prediction.vms[*name].problems.is_empty();
    let sure: Vec<_> = prediction.vms.keys().filter(is_sure).cloned().collect();
    cluster.until("the host is lost", |view| view.members.iter().any(|member| !member.healthy)).await;
    cluster.until_started_again(&sure, &before).await;
    tokio::time::sleep(Duration::from_secs(2)).await;

    let mut times = Vec::new();
    let after = cluster.living(&names);
    for name in &names {
        match (prediction.vms.get(name), after.get(name)) {
            (None, run) => assert_eq!(run.map(|run| run.pid), Some(before[name].pid), "seed {seed}: {name}"),
            (Some(vm), None) => assert!(!vm.problems.is_empty(), "seed {seed}: {name} is down: {vm:?}"),
            (Some(vm), Some(run)) => {
                assert!(vm.hosts.contains_key(&run.host), "seed {seed}: {name} is on {}: {vm:?}", run.host);
                let predicted = vm.down_ms.unwrap().map(Duration::from_millis);
                times.push(DownTime { real: run.began - lost, predicted });
            }
        }
    }
    times
}

/// A measurement checks the times, because other tests disturb them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vms_of_a_lost_host_run_where_it_was_predicted() {
    predict_and_lose_host(draw()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_question_is_answered_from_the_cluster_and_from_a_backup() {
    let cluster = Cluster::three().await;
    cluster.run_vms(3).await;
    cluster.check("cluster backup backup", 0, "");
    cluster.write_file(
        "reboot.toml",
        "name = 'x'\nfault = [{ kind = 'host-reboot', at = '1s', node = 3, lasts = '9s' }]",
    );
    for (question, exit, part) in [
        ("--lose 3", 0, "If host 3 dies now (2 simulated runs):"),
        ("--lose 3 --backup backup", 0, "then on host"),
        ("--lose 2,3", 5, "there is no leader"),
        ("--partition 1,2/3", 0, "then on host"),
        ("--drain 3", 0, "then on host"),
        ("--add-host 64GiB --lose 3", 0, "then on host 4"),
        ("--upgrade", 0, "Nothing changes for any VM"),
        ("--scenario reboot.toml", 0, "then on host"),
        ("--lose-zone a", 2, "no host has the label zone=a"),
        ("--lose 9", 2, "the cluster has no host 9"),
    ] {
        cluster.check(&format!("what-if --runs 2 {question}"), exit, part);
    }
}
