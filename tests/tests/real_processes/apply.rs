//! `blixard apply` and its neighbours, with real daemons.

use std::fs;
use std::process::Stdio;

use super::cluster::Cluster;

const SLEEP: &str = "exec sleep 1000";

/// A VM that notes each start in the file `starts`.
fn vm(cluster: &Cluster, name: &str, (version, script): (u32, &str), keys: &str) -> String {
    let (script, folder) = (format!("echo {name} {version} >>starts; {script}"), cluster.folder());
    format!(
        "[[vm]]\nname = {name:?}\nmemory = 16\n{keys}\n\
         [vm.process]\ncommand = ['sh', '-c', {script:?}]\nworkdir = {folder:?}\n"
    )
}

fn write_group(cluster: &Cluster, names: &[&str], program: (u32, &str), keys: &str) {
    let keys = format!("labels.group = 'web'\n{keys}");
    let vms: String = names.iter().map(|name| vm(cluster, name, program, &keys)).collect();
    cluster.write_file("vms/web.toml", &vms);
}

/// The VMs that have started with a version, in that order.
fn started(cluster: &Cluster, version: u32) -> Vec<String> {
    let starts = fs::read_to_string(cluster.folder().join("starts")).unwrap();
    let mut names = Vec::new();
    for name in starts.lines().filter_map(|line| line.strip_suffix(&format!(" {version}"))).map(String::from)
    {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

#[tokio::test]
async fn rollout_survives_its_client_and_its_leader() {
    let mut cluster = Cluster::three().await;
    let leader = cluster.leader().await;
    cluster.check(&format!("cluster cordon {leader}"), 0, "");
    write_group(&cluster, &["a", "b", "c"], (1, SLEEP), "");
    cluster.check("apply vms/", 0, "3 to create");
    let top: serde_json::Value =
        serde_json::from_str(&cluster.check("top --sort name -o json", 0, "")).unwrap();
    assert_ne!(top["vms"][0]["node"], top["vms"][1]["node"], "the VMs are spread");
    assert!((0..3).all(|vm| top["vms"][vm]["memory_mib_used"].as_u64() > Some(0)));

    write_group(&cluster, &["a", "b", "c"], (2, SLEEP), "");
    cluster.check("apply -f vms --dry-run", 2, "needs a restart");
    let mut client = cluster.typed("apply vms").stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    cluster.until_vms("b and c wait", |vms| vms[1..].iter().all(|vm| vm.rollout.is_some())).await;
    client.kill().unwrap();
    client.wait().unwrap();
    cluster.kill(leader);
    assert!(started(&cluster, 2).len() < 3);
    cluster.check("apply vms --dry-run", 0, "No changes.");
    cluster.check("wait -l group=web", 0, "healthy");
    assert_eq!(started(&cluster, 2), ["a", "b", "c"]);
    cluster.check("status", 0, "3 running");
}

async fn fail_and_repair(keys: &str) {
    let cluster = Cluster::one().await;
    write_group(&cluster, &["a", "b"], (1, SLEEP), keys);
    cluster.check("apply vms", 0, "");
    // Without a check, a VM that exits late would count as healthy.
    write_group(&cluster, &["a", "b"], (2, "sleep 1; exit 7"), &format!("wait = 'tcp:1'\n{keys}"));
    cluster.check("apply vms", 1, "exit status 7. These VMs keep their old specs: b.");
    cluster.check("vm ls", 0, "cancelled");
    cluster.check("why a", 0, "roll-out failed");
    for _ in 0..2 {
        cluster.check("apply vms", 1, "BLX-CLI-013");
    }
    assert_eq!(started(&cluster, 2), ["a"]);
    write_group(&cluster, &["a", "b"], (3, SLEEP), keys);
    cluster.check("apply vms", 0, "2 to update");
    assert_eq!(started(&cluster, 3), ["a", "b"]);
}

#[tokio::test]
async fn crashing_vm_stops_its_rollout_until_the_file_is_corrected() {
    fail_and_repair("").await;
}

#[tokio::test]
async fn exited_vm_stops_its_rollout_until_the_file_is_corrected() {
    fail_and_repair("restart = 'never'").await;
}

#[tokio::test]
async fn prune_deletes_only_labelled_vms_and_refuses_wrong_folders() {
    let cluster = Cluster::one().await;
    for (folder, name, app) in
        [("vms", "a", "x"), ("vms/more", "b", "x"), ("other", "c", "y"), ("new", "d", "x")]
    {
        let text = vm(&cluster, name, (1, SLEEP), &format!("labels.app = {app:?}"));
        cluster.write_file(&format!("{folder}/{name}.toml"), &text);
    }
    cluster.check("apply vms other", 0, "3 to create");
    fs::remove_file(cluster.folder().join("vms/more/b.toml")).unwrap();
    cluster.check("apply vms --prune", 2, "--label");
    cluster.check("apply vms/more --prune -l app=x --yes", 2, "has no VMs");
    cluster.check("apply typo --prune -l app=x", 2, "cannot be read");
    cluster.check("apply other --prune -l app=x", 2, "no VM in the files has app=x");
    cluster.check("apply new --prune -l app=x", 2, "add --yes");
    cluster.check("apply vms -l app=x", 0, "No changes.");
    cluster.check("apply vms --prune -l app=x --dry-run", 2, "b: delete");
    assert_eq!(cluster.check("vm ls -o name", 0, ""), "a\nb\nc\n");
    cluster.check("apply vms --prune -l app=x", 0, "1 to delete");
    assert_eq!(cluster.check("vm ls -o name", 0, ""), "a\nc\n");
}

#[tokio::test]
async fn shown_file_keeps_secrets_and_labels_change_without_a_restart() {
    let cluster = Cluster::one().await;
    cluster.write_file("key", "first");
    cluster.write_file("a.toml", &vm(&cluster, "a", (1, SLEEP), "labels.tier = 'gold'\nsecrets.key = 'key'"));
    cluster.check("apply a.toml", 0, "");
    let run =
        async || cluster.until_vms("it is listed", |_| true).await.pop().map(|vm| (vm.assigned, vm.restarts));
    let before = run().await;
    let shown = cluster.check("vm show a -o toml", 0, "keep = true");
    cluster.write_file("shown.toml", &shown);
    cluster.check("apply shown.toml --dry-run", 0, "No changes.");
    cluster.write_file("shown.toml", &shown.replace("gold", "iron"));
    cluster.check("apply shown.toml", 0, "update without a restart");
    cluster.check("vm update --config a.toml", 0, "labels.tier: iron -> gold");
    cluster.check("vm pause a", 0, "a: paused");
    cluster.check("apply a.toml", 0, "No changes.");
    cluster.check("vm start a", 4, "blixard vm resume a");
    cluster.check("vm resume --all", 0, "a: running");
    assert_eq!(run().await, before);

    cluster.write_file("key", "second");
    let plan = cluster.check("vm update --config a.toml", 0, "needs a restart: secrets");
    assert!(!plan.contains("second"));
    assert_ne!(run().await, before);
    cluster.check("version", 0, "cluster: feature level");
}
