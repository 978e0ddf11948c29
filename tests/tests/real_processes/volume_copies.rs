//! Snapshots and exports of volumes, with the commands of an operator.

use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use blixard_node::request::Write;
use blixard_node::spec::{Phase, VmName};
use blixard_tests::binary::blixard;

use super::client::{qemu_vm, spec};
use super::cluster::Cluster;
use super::guest_output::build_guest;

/// Writes a growing number to its first disk, and then to its second one. Prints the number that it finds
/// when it starts.
fn counter(volumes: &Path) -> String {
    let script = "mkdir -p $VOLUMES; cd $VOLUMES; old=$(cat first.raw); echo \"found $old\"; n=$((10#${old:-0})); \
                  while :; do n=$((n + 1)); for disk in first second; do printf %08d $n | dd of=$disk.raw \
                  conv=notrunc status=none; done; done";
    format!(
        "command = ['bash', '-c', '''{script}''']\nenv = {{ VOLUMES = {volumes:?}, PATH = '/usr/bin:/bin' }}"
    )
}

pub(crate) fn volumes(cluster: &Cluster, node: u64, vm: &str) -> PathBuf {
    cluster.data_dir(node).join("vms/volumes").join(vm)
}

/// The numbers on both disks.
fn numbers(folder: &Path) -> [u64; 2] {
    ["first.raw", "second.raw"].map(|disk| {
        fs::read_to_string(folder.join(disk)).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
    })
}

/// Runs `blixard` with a member that does not keep the volumes. Returns its output or its error.
pub(crate) fn run(cluster: &Cluster, args: &[&str]) -> Result<String, String> {
    let mut command = Command::new(blixard());
    let output = command.env_clear().args(args).args(["--server", cluster.address(2)]).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

pub(crate) async fn until(what: &str, is_so: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_so() {
        assert!(began.elapsed() < Duration::from_secs(30), "{what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn stop(cluster: &Cluster) {
    let name = VmName::new("db").unwrap();
    cluster.caller().change(&[Write::StopVm { name, generation: None }]).await;
    cluster.until_vms("the VM has stopped", |vms| vms[0].phase == Phase::Stopped).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_of_running_vm_is_restored_and_export_moves_to_another_host() {
    let cluster = Cluster::three().await;
    for other in ["2", "3"] {
        run(&cluster, &["cluster", "cordon", other]).unwrap();
    }
    let home = volumes(&cluster, 1, "db");
    cluster.caller().create_and_start("db", spec(&counter(&home))).await;
    until("the cluster knows the volumes", || run(&cluster, &["volume", "list"]).unwrap().contains("db"))
        .await;
    until("the VM has written", || numbers(&home)[1] > 0).await;

    run(&cluster, &["volume", "snapshot", "db", "--name", "before"]).unwrap();
    let saved = numbers(&home.join("../.snapshots/db/before/volumes"));
    assert!(
        saved[0] == saved[1] || saved[0] == saved[1] + 1,
        "the disks are of different moments: {saved:?}"
    );
    until("the VM runs on", || numbers(&home)[1] > saved[0] + 3).await;
    let refused = run(&cluster, &["volume", "restore", "db", "before"]).unwrap_err();
    assert!(refused.contains("BLX-VOL-002"), "{refused}");
    stop(&cluster).await;
    run(&cluster, &["volume", "restore", "db", "before"]).unwrap();
    assert_eq!(numbers(&home), saved);
    run(&cluster, &["vm", "start", "db"]).unwrap();
    let found = format!("found {:08}", saved[0]);
    until("the VM finds the old data", || run(&cluster, &["vm", "logs", "db"]).unwrap().contains(&found))
        .await;
    stop(&cluster).await;

    let file = cluster.folder().join("db.volumes");
    let path = file.to_str().unwrap();
    run(&cluster, &["volume", "export", "db", path]).unwrap();
    run(&cluster, &["volume", "import", "copy", path, "--host", "3"]).unwrap();
    let copy = volumes(&cluster, 3, "copy");
    assert_eq!(numbers(&copy), numbers(&home));
    let mut damaged = fs::read(&file).unwrap();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    fs::write(&file, damaged).unwrap();
    let refused = run(&cluster, &["volume", "import", "copy", path, "--host", "3", "--replace"]).unwrap_err();
    assert!(refused.contains("BLX-VOL-010"), "{refused}");
    assert_eq!(numbers(&copy), numbers(&home));
}

/// A file system such as ext4 cannot share blocks, and a copy would pause the guest for too long.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_of_running_guest_contains_large_disks() {
    let cluster = Cluster::three().await;
    let Some(kernel) = build_guest(cluster.folder()) else { return };
    let disks =
        "disks = [{ volume = 'data', size = '2GiB' }, { volume = 'log', size = '1MiB', format = 'qcow2' }]";
    let payload = format!("kernel = {kernel:?}\ncmdline = 'name=db'\naccel = 'tcg'\n{disks}\n");
    cluster.caller().create_and_start("db", qemu_vm(&payload, 32)).await;
    let vms = cluster.until_vms("the VM runs", |vms| vms[0].phase == Phase::Running).await;
    let home = volumes(&cluster, vms[0].assigned.unwrap().0.0, "db");
    // In the place of the guest, which writes nothing.
    let disk = fs::File::options().write(true).open(home.join("data.raw")).unwrap();
    for mib in 0..520_u64 {
        disk.write_all_at(&[mib as u8 | 1; 1 << 20], mib << 21).unwrap();
    }
    run(&cluster, &["volume", "snapshot", "db", "--name", "large"]).unwrap();
    let copy = home.join("../.snapshots/db/large/volumes");
    let names: Vec<_> = fs::read_dir(&copy).unwrap().map(|disk| disk.unwrap().file_name()).collect();
    assert_eq!(names.len(), 2, "{names:?}");
    let same = Command::new("cmp").arg(home.join("data.raw")).arg(copy.join("data.raw")).status().unwrap();
    assert!(same.success());
    assert!(copy.join("data.raw").metadata().unwrap().blocks() * 512 < 600 << 20, "the holes take no space");
}

async fn with_volume() -> Cluster {
    let cluster = Cluster::three().await;
    run(&cluster, &["volume", "create", "db", "data", "1MiB"]).unwrap();
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn increment_does_not_replace_an_export_that_it_needs() {
    let cluster = with_volume().await;
    let [full, monday] = ["full", "monday"].map(|name| cluster.folder().join(name).display().to_string());
    // A new series may reuse the names.
    for _ in 0..2 {
        run(&cluster, &["volume", "export", "db", &full]).unwrap();
        run(&cluster, &["volume", "export", "db", &monday, "--since", &full]).unwrap();
    }
    for (file, since) in [(&full, &full), (&monday, &monday), (&full, &monday)] {
        let refused = run(&cluster, &["volume", "export", "db", file, "--since", since]).unwrap_err();
        assert!(refused.contains("choose another file"), "{refused}");
    }
    run(&cluster, &["volume", "import", "copy", &full, &monday]).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_that_is_not_written_is_an_error() {
    let cluster = with_volume().await;
    let device = cluster.folder().join("device");
    symlink("/dev/null", &device).unwrap();
    for save in [&["cluster", "backup"][..], &["volume", "export", "db"], &["record", "export", "-o"]] {
        let mut command = Command::new(blixard());
        command.env_clear().current_dir(cluster.folder()).args(save).args([
            "-",
            "--server",
            cluster.address(2),
        ]);
        let output = command.stdout(fs::File::create("/dev/full").unwrap()).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("No space left"), "{save:?}: {error}");
        let refused = run(&cluster, &[save, &[device.to_str().unwrap()]].concat()).unwrap_err();
        assert!(refused.contains("not a regular file") && device.is_symlink(), "{refused}");
    }
}
