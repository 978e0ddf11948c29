//! A real Linux guest under QEMU: Debian's kernel with busybox, from `scripts/debian_kernel.sh`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use blixard_node::request::Write;
use blixard_node::spec::{Phase, VmName};

use super::client::qemu_vm;
use super::cluster::{Cluster, TIMEOUT};
use super::full_disk::SmallDisk;
use super::guest_output::runs;

/// The longest time for a boot or other work of Linux on an emulated CPU.
pub(crate) const LINUX_TIMEOUT: Duration = TIMEOUT.saturating_mul(3);

/// The folder with the kernel. Prints why and returns `None` if the kernel is missing.
pub(crate) fn debian() -> Option<PathBuf> {
    // TARGET/tmp
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("debian-kernel");
    let there = std::env::consts::ARCH == "x86_64" && folder.join("initrd").exists();
    if !there {
        eprintln!("skipped: no Debian kernel in {}; scripts/debian_kernel.sh fetches it", folder.display());
    }
    there.then_some(folder)
}

/// Frequency of this machine's time stamp counter. Linux cannot measure it when QEMU emulates the
/// CPU.
pub(crate) fn tsc_khz() -> u64 {
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let mhz =
        info.lines().find_map(|line| line.strip_prefix("cpu MHz")?.split(':').nth(1)?.trim().parse().ok());
    (mhz.unwrap_or(2_000.0_f64) * 1_000.0) as u64
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn debian_kernel_boots_and_powers_off_when_asked() {
    let Some(debian) = debian() else { return };
    let cluster = Cluster::one().await;
    if super::guest_output::build_guest(cluster.folder()).is_none() {
        return;
    }
    let payload = payload(&debian);
    let caller = cluster.caller();
    let began = Instant::now();
    caller.create_and_start("debian", qemu_vm(&payload, 256)).await;
    let printed = printed(&cluster, "SMOKE-READY").await;
    let ready = printed.lines().find(|line| line.contains("SMOKE-READY")).unwrap_or_default().trim();
    eprintln!("the guest was ready after {:.1?}: {ready}", began.elapsed());

    let asked = Instant::now();
    let name = VmName::new("debian").unwrap();
    caller.change(&[Write::StopVm { name, generation: None }]).await;
    cluster.until_vms("it is stopped", |vms| vms.iter().all(|vm| vm.phase == Phase::Stopped)).await;
    eprintln!("and powered off {:.1?} after the stop", asked.elapsed());
    self::printed(&cluster, "SMOKE-POWERBUTTON").await;
}

pub(crate) fn payload(debian: &Path) -> String {
    format!(
        "kernel = {:?}\ninitrd = {:?}\naccel = \"tcg\"\ncmdline = \"console=ttyS0 quiet tsc_early_khz={} tsc=reliable\"\n",
        debian.join("vmlinuz"),
        debian.join("initrd"),
        tsc_khz()
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guest_on_a_full_disk_is_paused_and_sees_no_write_error() {
    let (Some(debian), Some(disk)) = (debian(), SmallDisk::mount(600)) else { return };
    let mut cluster = Cluster::at(1, disk.place());
    cluster.begin().await;
    if super::guest_output::build_guest(cluster.folder()).is_none() {
        return;
    }
    let other = cluster.folder().join("other");
    // Leaves less than 100 MiB beside the store. An emulated guest writes only a few MiB per second.
    fs::write(&other, vec![1; 430 << 20]).unwrap();
    let payload = payload(&debian) + "disks = [{ volume = 'data', size = '128MiB' }]\n";
    cluster.caller().create_and_start("debian", qemu_vm(&payload, 256)).await;
    printed(&cluster, "SMOKE-READY").await;
    cluster.until_vms("it is paused", |vms| vms.iter().all(|vm| vm.phase == Phase::Paused)).await;
    fs::remove_file(other).unwrap();
    cluster.until_vms("it continues", |vms| vms.iter().all(|vm| vm.phase == Phase::Running)).await;
    let printed = printed(&cluster, "SMOKE-WRITTEN").await;
    assert!(printed.contains("SMOKE-WRITTEN 0"), "{printed}");
}

/// Waits until the only run has printed `marker`. Returns its whole output.
async fn printed(cluster: &Cluster, marker: &str) -> String {
    let began = Instant::now();
    loop {
        let outputs = runs(cluster.folder()).into_iter();
        let text: String =
            outputs.filter_map(|(_, run)| fs::read_to_string(run.join("output")).ok()).collect();
        if text.contains(marker) {
            return text;
        }
        assert!(began.elapsed() < LINUX_TIMEOUT, "no {marker}, only {text:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
