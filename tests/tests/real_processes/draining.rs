//! `blixard host drain` moves the VMs of a host to other hosts, and names those that cannot move.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::FileExt as _;
use std::process::{Command, Output, Stdio};

use blixard_tests::binary::blixard;

use super::adoption::{on_host, pids};
use super::client::{qemu_vm, spec};
use super::cluster::{Cluster, all_well};
use super::guest_output::build_guest;
use super::live_moves::ticks;
use super::volume_copies::{until, volumes};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vms_of_a_drained_host_run_elsewhere() {
    let cluster = Cluster::three().await;
    let mut names = cluster.run_vms(6).await;
    // Each fills more than half of a host, so that none of them can move.
    for name in ["big-1", "big-2", "big-3"] {
        let mut big = spec(&cluster.payload());
        big.resources.vcpus = 200;
        cluster.caller().create_and_start(name, big).await;
        names.push(name.into());
    }
    let host = cluster.leader().await;
    let before = cluster.until_alive(&names).await;
    let hit = on_host(&before, host);
    assert!(hit.len() >= 2, "{before:?}");

    let drained = run(&cluster, &["host", "drain", &host.to_string()]);
    let shown = String::from_utf8_lossy(&drained.stdout);
    assert_eq!(drained.status.code(), Some(4), "{drained:?}");
    assert!(shown.contains("big-") && shown.lines().count() == 2, "{drained:?}");
    let moving: Vec<_> = hit.into_iter().filter(|name| !name.starts_with("big")).collect();
    let moved = cluster.until_started_again(&moving, &before).await;
    assert!(moved.values().all(|run| run.host != host), "{moved:?}");
    let mut expected = before.clone();
    expected.extend(moved);
    assert_eq!(pids(&cluster.living(&names)), pids(&expected), "a VM that stays was restarted");

    assert!(run(&cluster, &["host", "undrain", &host.to_string()]).status.success());
    let back = run(&cluster, &["vm", "move", &moving[0], "--to", &host.to_string()]);
    assert!(back.status.success(), "{back:?}");
    let back = cluster.until_started_again(&moving[..1], &expected).await;
    assert!(back.values().all(|run| run.host == host), "{back:?}");
    cluster.until("all is well", all_well).await;
    cluster.journals.assert_never_twice();
}

/// The cluster ignores the move of a VM that has no host.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_fails_if_the_vm_starts_on_another_host() {
    let cluster = Cluster::three().await;
    let name = &cluster.run_vms(1).await[0];
    for host in ["1", "2", "3"] {
        shown(&cluster, &["cluster", "cordon", host]);
    }
    shown(&cluster, &["vm", "restart", name, "--no-wait"]);
    cluster.until_vms("the VM has no host", |vms| vms[0].assigned.is_none()).await;
    let refused = run(&cluster, &["vm", "move", name, "--live", "--no-wait"]);
    assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("Leave out --no-wait"), "{refused:?}");
    let ignored = run(&cluster, &["vm", "move", name, "--to", "2", "--no-wait"]);
    assert_eq!(ignored.status.code(), Some(4), "{ignored:?}");
    assert!(String::from_utf8_lossy(&ignored.stderr).contains("because it is pending"), "{ignored:?}");

    let mut command = Command::new(blixard());
    command.env_clear().args(["vm", "move", name, "--to", "2", "--server", cluster.address(1)]);
    let mut moving = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(moving.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("pending")));
    shown(&cluster, &["cluster", "uncordon", "3"]);
    let error: String = lines.collect();
    assert_eq!(moving.wait().unwrap().code(), Some(4), "{error}");
    assert!(error.contains("did not move as requested: it runs on node 3"), "{error}");

    shown(&cluster, &["cluster", "uncordon", "2"]);
    for host in ["3", "2"] {
        shown(&cluster, &["vm", "move", name, "--to", host, "--no-wait"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guests_leave_a_drained_host_with_their_disks_and_come_back() {
    let mut cluster = Cluster::three().await;
    let folder = cluster.folder().to_owned();
    let Some(kernel) = build_guest(&folder) else { return };
    for other in ["1", "2"] {
        shown(&cluster, &["cluster", "cordon", other]);
    }
    // A read-only disk prevents a live move.
    for (vm, more) in [("live", ""), ("copied", ", { volume = 'rom', size = '1MiB', readonly = true }")] {
        let disks = format!("disks = [{{ volume = 'data', size = '1MiB' }}{more}]");
        let payload = format!("kernel = {kernel:?}\ncmdline = 'name={vm}'\naccel = 'tcg'\n{disks}\n");
        cluster.caller().create_and_start(vm, qemu_vm(&payload, 32)).await;
    }
    let vms = ["live", "copied"];
    shown(&cluster, &["vm", "start", "live", "copied"]);
    until("both guests run", || vms.iter().all(|vm| ticks(&folder, vm, 3).0.len() > 1)).await;
    shown(&cluster, &["cluster", "uncordon", "2"]);
    let disk = |host, vm| volumes(&cluster, host, vm).join("data.raw");
    for (command, from, to) in [("host drain 3", 3, 2), ("host undrain 3 --restore", 2, 3)] {
        for vm in vms {
            // In the place of the guest, which writes nothing.
            let file = fs::File::options().write(true).open(disk(from, vm)).unwrap();
            file.write_all_at(command.as_bytes(), 0).unwrap();
        }
        let boots = vms.map(|vm| ticks(&folder, vm, from).1);
        shown(&cluster, &command.split(' ').collect::<Vec<_>>());
        for (vm, boot) in vms.into_iter().zip(boots) {
            let status = shown(&cluster, &["vm", "status", vm]);
            assert!(status.contains(&format!("running on node {to}")), "{command}: {status}");
            assert!(fs::read(disk(to, vm)).unwrap().starts_with(command.as_bytes()), "{command}: {vm}");
            assert!(cluster.data_dir(to).join("used-volumes").join(vm).exists(), "{command}: {vm}");
            until("the guest runs", || ticks(&folder, vm, to).0.len() > 1).await;
            assert_eq!(ticks(&folder, vm, to).1 == boot, vm == "live", "{command}: boot ID of {vm}");
        }
    }
    cluster.journals.assert_never_twice();

    // The status has both copies of the disk, also while the VM's host is down.
    shown(&cluster, &["volume", "snapshot", "live", "--name", "back"]);
    let has_snapshot = || shown(&cluster, &["vm", "status", "live"]).contains("snapshot    back: node 3");
    until("the status has the snapshot", has_snapshot).await;
    cluster.kill(3);
    let status = shown(&cluster, &["vm", "status", "live"]);
    for line in ["volumes     node 2, ", "volumes     node 3, ", "snapshots   unknown on node 3"] {
        assert!(status.contains(line), "{status}");
    }
    until("the host is silent", || shown(&cluster, &["why", "live"]).contains("node 3 silent since 2")).await;
    let why = shown(&cluster, &["why", "live"]);
    assert!(why.contains("the VM stays there") && why.contains("lease       pinned"), "{why}");
}

/// The output of a command that must succeed.
fn shown(cluster: &Cluster, args: &[&str]) -> String {
    let output = run(cluster, args);
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn run(cluster: &Cluster, args: &[&str]) -> Output {
    let mut command = Command::new(blixard());
    command.env_clear().args(args).args(["--server", cluster.address(1)]).output().unwrap()
}

/// A restart would discard its memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_vm_stays_on_a_drained_host() {
    let cluster = Cluster::three().await;
    let names = cluster.run_vms(1).await;
    let host = cluster.until_alive(&names).await[&names[0]].host;
    shown(&cluster, &["wait", &names[0], "--for", "running"]);
    shown(&cluster, &["vm", "pause", &names[0]]);
    let drained = run(&cluster, &["host", "drain", &host.to_string()]);
    assert_eq!(drained.status.code(), Some(4), "{drained:?}");
    assert!(String::from_utf8_lossy(&drained.stdout).contains("it is paused"), "{drained:?}");
}
