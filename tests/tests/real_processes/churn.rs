//! Clients that change VMs while daemons are killed and suspended, and hosts lose power.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use blixard_node::ids::Generation;
use blixard_node::request::{Response, VmView, Write};
use blixard_node::rng::Rng;
use blixard_node::spec::{Phase, VmName, Wanted};
use blixard_sim::workload::history::Outcome;
use rustix::process::Signal;
use tokio::task::JoinHandle;

use super::client::{Client, get, list, spec};
use super::cluster::{Cluster, Place, all_well, draw};
use super::history::{History, check};
use super::measurements::{rounds, shim};

/// After this time without a leader, there is a new one. An election timeout is two seconds at
/// most.
const ELECTION_MAX: Duration = Duration::from_millis(2_500);

#[derive(Clone, Copy, Debug)]
struct Load {
    clients: usize,
    vms: usize,
    faults: usize,
    /// The longest time that a daemon is away.
    away_max: Duration,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_change_is_lost_and_no_vm_runs_twice_while_hosts_fail() {
    let away_max = Duration::from_secs(3);
    churn(Load { clients: 4, vms: 5, faults: rounds(5), away_max }).await;
}

#[cfg(feature = "simulation")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_change_is_lost_and_no_vm_runs_twice_while_hosts_fail_for_minutes() {
    // Longer than a lease, so VMs move as well.
    let away_max = Duration::from_secs(14);
    churn(Load { clients: 8, vms: 12, faults: rounds(25), away_max }).await;
}

async fn churn(load: Load) {
    let seed = draw();
    eprintln!("seed {seed} gives the same requests and faults, but not the same run");
    let mut rng = Rng::new(seed, u64::MAX);
    // Without a C compiler, power losses keep all that was written.
    let preload = shim().map(|shim| ("LD_PRELOAD".to_owned(), shim.display().to_string()));
    let place = Place { env: preload.into_iter().collect(), ..Place::default() };
    let mut cluster = Cluster::three_at(place).await;
    let names: Vec<VmName> = (0..load.vms).map(|vm| VmName::new(format!("vm-{vm}")).unwrap()).collect();
    let history = Arc::new(History::default());
    let done = Arc::new(AtomicBool::new(false));
    let clients: Vec<JoinHandle<()>> = (0..load.clients)
        .map(|number| {
            let client = Client::new(number, seed, cluster.caller(), Arc::clone(&history));
            tokio::spawn(work(client, names.clone(), cluster.payload(), Arc::clone(&done)))
        })
        .collect();

    let (began, mut lost_writes) = (Instant::now(), 0);
    for fault in 1..=load.faults {
        let leader = cluster.leader().await;
        let host = if rng.ratio(2, 3) { leader } else { rng.between(1, 3) };
        let away = Duration::from_millis(rng.between(0, u64::try_from(load.away_max.as_millis()).unwrap()));
        match fault % 4 {
            0 => {
                // The old leader continues without knowing that another one was elected.
                cluster.signal(host, Signal::STOP);
                tokio::time::sleep(away.max(ELECTION_MAX)).await;
                cluster.signal(host, Signal::CONT);
            }
            1 => {
                lost_writes += cluster.lose_power(host, &mut rng);
                tokio::time::sleep(away).await;
                cluster.start(host);
            }
            _ => {
                cluster.kill(host);
                tokio::time::sleep(away).await;
                cluster.start(host);
            }
        }
        cluster.until("all members are healthy", all_well).await;
        tokio::time::sleep(Duration::from_millis(rng.between(0, 1_000))).await;
    }
    // All hosts lose power at once. Acknowledged changes must be on their disks.
    for id in cluster.ids() {
        lost_writes += cluster.lose_power(id, &mut rng);
    }
    for id in cluster.ids() {
        cluster.start(id);
    }
    cluster.until("all members are healthy after a power loss", all_well).await;
    done.store(true, Ordering::SeqCst);
    for client in clients {
        client.await.unwrap();
    }
    let took = began.elapsed();

    settle(&cluster).await;
    let mut last = Client::new(load.clients, seed, cluster.caller(), Arc::clone(&history));
    for name in &names {
        assert!(
            matches!(last.perform(get(name.clone())).await, Outcome::Answered(_)),
            "{name} is not answered"
        );
    }
    let Outcome::Answered(Ok(Response::Vms { .. })) = last.perform(list()).await else { panic!("no list") };
    let checked = check(&history.operations()).unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}"));
    let runs = cluster.journals.assert_never_twice();
    let faults = load.faults + cluster.ids().len();
    eprintln!("{faults} faults in {took:.1?}, {lost_writes} lost writes, {runs} runs of VMs, {checked:?}");
    assert!(checked.linearized > load.faults * 10, "there were too few requests: {checked:?}");
    assert!(runs >= load.vms / 2, "only {runs} VMs were started");
}

/// Waits until all VMs run or are stopped as wanted, and compares that with their journals.
async fn settle(cluster: &Cluster) {
    let settled = |vm: &VmView| match vm.wanted {
        // A process that has started needs a moment until it writes its journal.
        Wanted::Running => vm.phase == Phase::Running && cluster.journals.alive(vm.name.as_str()).is_some(),
        Wanted::Stopped => vm.phase == Phase::Stopped && !vm.deleting,
    };
    let vms = cluster.until_vms("all VMs are as wanted", |vms| vms.iter().all(settled)).await;
    for vm in &vms {
        let run = cluster.journals.alive(vm.name.as_str());
        let (runs_on, assigned) = (run.as_ref().map(|run| run.host), vm.assigned.map(|(node, _)| node.0));
        match vm.wanted {
            Wanted::Running => assert_eq!(runs_on, assigned, "{} runs as {run:?}: {vm:?}", vm.name),
            Wanted::Stopped => assert_eq!(runs_on, None, "{} runs as {run:?}: {vm:?}", vm.name),
        }
    }
}

/// Sends random requests until `done`.
pub(crate) async fn work(mut client: Client, names: Vec<VmName>, payload: String, done: Arc<AtomicBool>) {
    let spec = Arc::new(spec(&payload));
    let mut generation = Generation(1);
    while !done.load(Ordering::SeqCst) {
        let name = client.rng().pick(&names).unwrap().clone();
        // Some changes expect the generation that this client saw last, perhaps of another VM.
        let expected = client.rng().ratio(1, 6).then_some(generation);
        let outcome = match client.rng().below(100) {
            0..20 => client.write(Write::CreateVm { name, spec: Arc::clone(&spec) }).await,
            20..45 => client.write(Write::StartVm { name, generation: expected }).await,
            45..60 => client.write(Write::StopVm { name, generation: expected }).await,
            60..70 => client.write(Write::DeleteVm { name, generation: expected, keep_volumes: false }).await,
            70..90 => client.perform(get(name)).await,
            _ => client.perform(list()).await,
        };
        match outcome {
            Outcome::Answered(Ok(Response::Written { generation: new, .. })) => generation = new,
            Outcome::Answered(Ok(Response::Vm { vm, .. })) => generation = vm.generation,
            _ => {}
        }
        let pause = Duration::from_millis(client.rng().between(10, 100));
        tokio::time::sleep(pause).await;
    }
}
