//! VMs that wait for room: a VM with a higher priority gets it, and the other one runs again afterwards.

use blixard_node::request::ClusterView;
use blixard_node::spec::Scheduling;
use blixard_tests::binary::blixard;

use super::client::spec;
use super::cluster::{Cluster, all_well};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vm_with_a_low_priority_waits_for_an_important_one() {
    let cluster = Cluster::three().await;
    let sized = |priority| {
        let mut spec = spec(&cluster.payload());
        // More than half of a host.
        spec.resources.vcpus = 200;
        spec.scheduling = Scheduling { priority, ..Scheduling::default() };
        spec
    };
    let names: Vec<String> = (1..=3).map(|number| format!("big-{number}")).collect();
    for name in &names {
        cluster.caller().create_and_start(name, sized(0)).await;
    }
    let before = cluster.until_alive(&names).await;
    cluster.caller().create_and_start("vip", sized(5)).await;
    let vip = cluster.until_alive(&["vip".to_owned()]).await;
    let stopped = before.iter().find(|(_, run)| run.host == vip["vip"].host).expect("its host was full").0;
    let why = cli(&cluster, &["why", stopped]);
    assert!(why.contains("makes room for VM vip, which has a higher priority"), "{why}");
    assert!(why.contains("it waits until a host can take it"), "{why}");
    let is_known = |view: &ClusterView| {
        view.members.iter().any(|host| host.stranded.iter().any(|vm| vm.as_str() == "vip"))
    };
    cluster.until("the leader knows that vip has no other host", is_known).await;
    let capacity = cli(&cluster, &["capacity"]);
    assert!(
        capacity.contains("no other host could take vip") && capacity.contains("died, 0 vCPUs"),
        "{capacity}"
    );

    cli(&cluster, &["vm", "stop", "vip"]);
    cluster.until_started_again(std::slice::from_ref(stopped), &before).await;
    cluster.until("all is well", all_well).await;
    cluster.journals.assert_never_twice();
}

fn cli(cluster: &Cluster, args: &[&str]) -> String {
    let mut command = std::process::Command::new(blixard());
    let output = command.env_clear().args(args).args(["--server", cluster.address(1)]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
