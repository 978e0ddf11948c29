//! Running guests that move to other hosts, with their disks.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use blixard_node::request::VmView;
use blixard_node::spec::Phase;
use blixard_node::state::live_moves::MOVING;
use serde_json::json;

use super::client::qemu_vm;
use super::cluster::{Cluster, all_well};
use super::guest_output::{build_guest, record, runs};
use super::volume_copies::{run, until, volumes};

const DISKS: &str =
    "disks = [{ volume = 'data', size = '300MiB' }, { volume = 'log', size = '1MiB', format = 'qcow2' }]";

/// A cluster with the guest "db" on member 1, which has this much data on its first disk.
async fn with_guest(mib: u64) -> Option<Cluster> {
    let mut cluster = Cluster::three().await;
    for other in ["2", "3"] {
        run(&cluster, &["cluster", "cordon", other]).unwrap();
    }
    let names = cluster.run_guests(1).await;
    let kernel = build_guest(cluster.folder())?;
    let payload = format!("kernel = {kernel:?}\ncmdline = 'name=db'\naccel = 'tcg'\n{DISKS}\n");
    cluster.caller().create_and_start("db", qemu_vm(&payload, 64)).await;
    cluster.until_alive(&[names[0].clone(), "db".into()]).await;
    // A guest prints before the cluster knows that it runs.
    run(&cluster, &["wait", "db", &names[0], "--for", "running"]).unwrap();
    // In the place of the guest, which writes nothing.
    let disk = fs::File::options().write(true).open(volumes(&cluster, 1, "db").join("data.raw")).unwrap();
    (0..mib).for_each(|at| disk.write_all_at(&[at as u8 | 1; 1 << 20], at << 20).unwrap());
    for other in ["2", "3"] {
        run(&cluster, &["cluster", "uncordon", other]).unwrap();
    }
    Some(cluster)
}

/// The numbers that the guest has printed in its newest run on a host, and its boot ID.
pub(crate) fn ticks(folder: &Path, vm: &str, host: u64) -> (Vec<u64>, String) {
    let is_meant =
        |(member, run): &(u64, PathBuf)| *member == host && record(run).is_some_and(|run| run["name"] == vm);
    let written =
        |(_, run): &(u64, PathBuf)| run.join("output").metadata().and_then(|file| file.modified()).ok();
    let Some((_, run)) = runs(folder).into_iter().filter(is_meant).max_by_key(written) else {
        return Default::default();
    };
    let output = fs::read_to_string(run.join("output")).unwrap_or_default();
    let ticks = output.lines().filter_map(|line| line.strip_prefix("GUEST-TICK ")?.split_once(' '));
    let boot = ticks.clone().next_back().map(|(_, boot)| boot.to_owned()).unwrap_or_default();
    (ticks.filter_map(|(number, _)| number.parse().ok()).collect(), boot)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guests_move_with_their_disks_and_do_not_notice() {
    let Some(cluster) = with_guest(20).await else { return };
    let folder = cluster.folder();
    for vm in ["db", "guest-0"] {
        run(&cluster, &["vm", "move", vm, "--to", "2", "--live"]).unwrap();
        until(&format!("{vm} runs on"), || ticks(folder, vm, 2).0.len() > 5).await;
        let [(before, old_boot), (after, boot)] = [1, 2].map(|host| ticks(folder, vm, host));
        assert_eq!(boot, old_boot, "{vm} was started anew");
        // A line may be cut in two.
        let next = after[0].saturating_sub(*before.last().unwrap());
        assert!((1..=2).contains(&next), "{vm}: {before:?}, then {after:?}");
    }
    let disks = |host, disk| fs::read(volumes(&cluster, host, "db").join(disk)).unwrap();
    assert!(disks(1, "data.raw") == disks(2, "data.raw"), "the disk has other content");
    // The old disks on member 1 have data where the new ones have none.
    let disk = fs::File::options().write(true).open(volumes(&cluster, 2, "db").join("data.raw")).unwrap();
    disk.write_all_at(&[0; 5 << 20], 0).unwrap();
    disk.write_all_at(b"new", 100 << 20).unwrap();
    run(&cluster, &["vm", "move", "db", "--to", "1", "--live"]).unwrap();
    assert!(disks(1, "data.raw") == disks(2, "data.raw"), "old data is left");
    cluster.journals.assert_never_twice();
    // A guest that came from another host powers off like any other.
    run(&cluster, &["vm", "stop", "db", "guest-0"]).unwrap();
}

/// It would stay among old volumes, and a move back would remove it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_that_is_not_in_the_vm_file_is_not_left_behind() {
    let Some(cluster) = with_guest(0).await else { return };
    fs::write(volumes(&cluster, 1, "db").join("spare.raw"), "only copy").unwrap();
    let refused = run(&cluster, &["vm", "move", "db", "--to", "2", "--live"]).unwrap_err();
    assert!(refused.contains("\"spare\" is not in the VM file"), "{refused}");
    run(&cluster, &["vm", "move", "db", "--to", "2"]).unwrap();
    assert_eq!(fs::read(volumes(&cluster, 2, "db").join("spare.raw")).unwrap(), b"only copy");
}

/// The cluster ignores a live move of a VM that does not run. The command once reported success then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn live_move_waits_for_a_starting_guest_and_refuses_a_paused_one() {
    let Some(cluster) = with_guest(0).await else { return };
    run(&cluster, &["vm", "restart", "db", "--no-wait"]).unwrap();
    let moved = run(&cluster, &["vm", "move", "db", "--to", "2", "--live"]).unwrap();
    assert!(moved.contains("running on node 2"), "{moved}");
    run(&cluster, &["vm", "pause", "db"]).unwrap();
    for flag in ["--timeout=30s", "--no-wait"] {
        let refused = run(&cluster, &["vm", "move", "db", "--live", flag]).unwrap_err();
        assert!(refused.contains("BLX-CLI-015") && refused.contains("vm resume db"), "{refused}");
    }
}

/// If the sender's daemon is killed, the next one sends the guest again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guest_survives_if_a_daemon_is_killed_during_its_move() {
    let Some(mut cluster) = with_guest(280).await else { return };
    let folder = cluster.folder().to_owned();
    let boot = ticks(&folder, "db", 1).1;
    let receiver =
        || runs(&folder).into_iter().find(|(host, run)| *host == 2 && !run.join("exit.json").exists());
    for killed in [2, 1] {
        run(&cluster, &["vm", "move", "db", "--to", "2", "--live", "--no-wait"]).unwrap();
        // Before it has started a supervisor, a restart of member 2 does not disturb the move.
        let receives = || receiver().is_some() && cluster.logged(2).contains("started supervisor");
        until("member 2 receives it", receives).await;
        cluster.kill(killed);
        cluster.start(killed);
        cluster.until("all members are healthy", all_well).await;
        let has_ended = |vms: &[VmView]| {
            let vm = vms.iter().find(|vm| vm.name.as_str() == "db").unwrap();
            vm.assigned.is_some() && vm.phase == Phase::Running && !vm.reason.starts_with(MOVING)
        };
        let vms = cluster.until_vms("the move has ended", has_ended).await;
        let host = vms.iter().find(|vm| vm.name.as_str() == "db").unwrap().assigned.unwrap().0.0;
        assert!(killed == 1 || host == 1, "it moved to a host that was lost");
        let count = ticks(&folder, "db", host).0.len();
        until("it runs on", || ticks(&folder, "db", host).0.len() > count + 3).await;
        assert_eq!(ticks(&folder, "db", host).1, boot, "it was started anew");
        if host == 1 {
            until("its copy has ended", || receiver().is_none()).await;
        }
    }
    cluster.journals.assert_never_twice();
}

/// The disk may have changed since it was created from its base.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_only_disk_is_not_replaced_by_its_base() {
    let cluster = Cluster::three().await;
    let Some(kernel) = build_guest(cluster.folder()) else { return };
    let disks = format!("disks = [{{ volume = 'rom', size = '1MiB', readonly = true, base = {kernel:?} }}]");
    let payload = format!("kernel = {kernel:?}\ncmdline = 'name=db'\naccel = 'tcg'\n{disks}\n");
    cluster.caller().create_and_start("db", qemu_vm(&payload, 32)).await;
    let refused = run(&cluster, &["vm", "move", "db", "--live"]).unwrap_err();
    assert!(refused.contains("read-only disk \"rom\""), "{refused}");
}

/// The test leaves QEMU as a daemon does that is killed just before the last step of a move.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guest_continues_after_an_abandoned_switchover() {
    let Some(cluster) = with_guest(0).await else { return };
    run(&cluster, &["vm", "pause", "db"]).unwrap();
    let sink = cluster.folder().join("sink");
    let listener = UnixListener::bind(&sink).unwrap();
    thread::spawn(move || io::copy(&mut listener.accept()?.0, &mut io::sink()));
    let monitor = UnixStream::connect(volumes(&cluster, 1, "db").join("monitor.sock")).unwrap();
    monitor.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let capabilities =
        ["pause-before-switchover", "events"].map(|name| json!({ "capability": name, "state": true }));
    for (command, arguments) in [
        ("qmp_capabilities", json!({})),
        ("migrate-set-capabilities", json!({ "capabilities": capabilities })),
        ("migrate", json!({ "uri": format!("unix:{}", sink.display()) })),
    ] {
        writeln!(&monitor, "{}", json!({ "execute": command, "arguments": arguments })).unwrap();
    }
    assert!(BufReader::new(monitor).lines().any(|line| line.unwrap().contains("pre-switchover")));
    let count = || ticks(cluster.folder(), "db", 1).0.len();
    let before = count();
    run(&cluster, &["vm", "resume", "db", "--no-wait"]).unwrap();
    until("the guest continues", || count() > before + 1).await;
}
