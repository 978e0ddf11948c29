//! Time from `blixard apply` of a folder until all of its VMs are listed.

use std::process::Stdio;
use std::time::Instant;

use super::super::cluster::Cluster;
use super::rounds;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn apply_of_a_thousand_vms() {
    let cluster = Cluster::three().await;
    let count = rounds(1_000);
    // The hosts share one machine. They have room for 48 of these VMs, and the others wait.
    let file = "vcpus = 16\nmemory = 16\n[process]\ncommand = ['sleep', '1000']\n";
    (0..count).for_each(|vm| cluster.write_file(&format!("vms/vm-{vm:04}.toml"), file));
    let began = Instant::now();
    let mut apply = cluster.typed("apply vms --no-wait").stdout(Stdio::null()).spawn().unwrap();
    cluster.until_vms("all VMs are listed", |vms| vms.len() == count).await;
    println!("{count} VMs listed after {:.2?}", began.elapsed());
    assert!(apply.wait().unwrap().success());
    println!("all starts accepted after {:.2?}", began.elapsed());
    let began = Instant::now();
    cluster.check("apply vms --dry-run", 0, "No changes.");
    println!("plan without changes in {:.2?}", began.elapsed());
}
