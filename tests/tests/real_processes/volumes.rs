//! A VM with a disk starts only on the host that has it. A VM with an ephemeral disk moves.

use std::time::Duration;

use blixard_node::request::{VmView, Write};
use blixard_node::spec::{Phase, VmName};
use blixard_tests::binary::blixard;

use super::client::qemu_vm;
use super::cluster::{Cluster, all_well};
use super::guest_output::build_guest;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vm_waits_for_its_disk_and_moves_without_one() {
    let mut cluster = Cluster::three().await;
    let Some(kernel) = build_guest(cluster.folder()) else { return };
    let disk = |more: &str| {
        let disks = format!("disks = [{{ volume = \"data\", size = \"1MiB\"{more} }}]");
        qemu_vm(&format!("kernel = {kernel:?}\ncmdline = \"name=vm\"\naccel = \"tcg\"\n{disks}\n"), 32)
    };
    let caller = cluster.caller();
    caller.create_and_start("db", disk("")).await;
    let home = host_of(&cluster, "db").await;
    // So that the other VM starts there too.
    for other in (1..=3).filter(|id| *id != home) {
        cordon(&cluster, other, "cordon");
    }
    caller.create_and_start("cache", disk(", ephemeral = true")).await;
    assert_eq!(host_of(&cluster, "cache").await, home);
    for other in (1..=3).filter(|id| *id != home) {
        cordon(&cluster, other, "uncordon");
    }

    cluster.lose_host(home);
    cluster
        .until_vms("only the VM without a disk runs elsewhere", |vms| {
            let [cache, db] = vms else { panic!("{vms:?}") };
            let moved = cache.assigned.is_some_and(|(node, _)| node.0 != home);
            moved && cache.phase == Phase::Running && db.phase == Phase::Lost
        })
        .await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(host_of(&cluster, "db").await, home);
    cluster.start(home);
    cluster.until("the host is back", all_well).await;
    cluster.until_vms("both run", |vms| vms.iter().all(|vm| vm.phase == Phase::Running)).await;
    assert_eq!(host_of(&cluster, "db").await, home);

    // Also after a stop, and although the other hosts have more room.
    let name = VmName::new("db").unwrap();
    caller.change(&[Write::StopVm { name: name.clone(), generation: None }]).await;
    cluster.until_vms("it has stopped", |vms| vms[1].phase == Phase::Stopped).await;
    cordon(&cluster, home, "cordon");
    caller.change(&[Write::StartVm { name, generation: None }]).await;
    let waits =
        |vms: &[VmView]| vms[1].assigned.is_none() && vms[1].reason.contains("does not hold its volumes");
    cluster.until_vms("it waits for its host", waits).await;
    cordon(&cluster, home, "uncordon");
    cluster.until_vms("it runs", |vms| vms[1].phase == Phase::Running).await;
    assert_eq!(host_of(&cluster, "db").await, home);

    // It moves only together with its disk.
    let other = (1..=3).find(|id| *id != home).unwrap().to_string();
    let mut command = std::process::Command::new(blixard());
    command.env_clear().args(["vm", "move", "db", "--to", &other]);
    let moved = command.args(["--server", cluster.address(home)]).output().unwrap();
    assert!(moved.status.success(), "{moved:?}");
    assert_eq!(host_of(&cluster, "db").await.to_string(), other);
}

async fn host_of(cluster: &Cluster, vm: &str) -> u64 {
    let vms = cluster.until_vms("the VM has a host", |vms| {
        vms.iter().any(|one| one.name.as_str() == vm && one.assigned.is_some())
    });
    let vms = vms.await;
    vms.iter().find(|one| one.name.as_str() == vm).unwrap().assigned.unwrap().0.0
}

fn cordon(cluster: &Cluster, node: u64, action: &str) {
    let mut command = std::process::Command::new(blixard());
    command.env_clear().args(["cluster", action, &node.to_string(), "--server", cluster.address(node)]);
    assert!(command.output().unwrap().status.success());
}
