//! Images, with the commands of an operator and real servers on loopback.

mod disks;
mod mirror;
mod oci;
mod publishers;
mod store;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use blixard::hypervisor::image_store::Digest;
use blixard::hypervisor::tool;
use blixard_node::rng::Rng;
use blixard_tests::binary::blixard;

use super::cluster::Cluster;

/// Runs `blixard` in the cluster's folder, through one member. Returns its output or its error.
pub(crate) fn cli(cluster: &Cluster, member: u64, args: &str) -> Result<String, String> {
    let mut command = Command::new(blixard());
    command.env_clear().env("BLIXARD_SERVER", cluster.address(member)).env("BLIXARD_TIMEOUT", "90s");
    let output = command.current_dir(cluster.folder()).args(args.split(' ')).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(text(&output.stdout) + &text(&output.stderr))
    }
}

#[track_caller]
fn assert_refused(cluster: &Cluster, args: &str, expected: &str) {
    let error = cli(cluster, 1, args).expect_err(args);
    assert!(error.contains(expected), "{args}: {error}");
}

/// Runs a command that stores an image. Returns the pinned reference.
#[track_caller]
fn pinned(cluster: &Cluster, args: &str) -> String {
    cli(cluster, 1, args).unwrap().lines().next().unwrap().into()
}

fn hex(pinned: &str) -> &str {
    pinned.rsplit(':').next().unwrap()
}

fn store(cluster: &Cluster, member: u64) -> PathBuf {
    cluster.data_dir(member).join("vms/images")
}

fn disk_of(cluster: &Cluster, member: u64, pinned: &str) -> PathBuf {
    store(cluster, member).join(hex(pinned)).join("disk")
}

fn digest_of(path: &Path) -> Digest {
    Digest::of(fs::read(path).unwrap())
}

pub(crate) fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut rng = Rng::new(seed, 0);
    (0..len / 8).map(|_| rng.u64().to_le_bytes()).collect::<Vec<_>>().into_flattened()
}

#[track_caller]
fn shell(folder: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(folder).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim().into()
}

fn has(programs: &[&str]) -> bool {
    let missing: Vec<_> = programs.iter().filter(|name| tool::find(name).is_none()).collect();
    let has = missing.is_empty() && cfg!(target_arch = "x86_64");
    if !has {
        eprintln!("skipped: the test needs x86_64 and {programs:?}; missing here: {missing:?}");
    }
    has
}

/// Writes the file `VM.toml`.
fn describe(cluster: &Cluster, vm: &str, image: &str, more: &str) {
    let text = format!("name = '{vm}'\nmemory = 32\n[qemu]\naccel = 'tcg'\nimage = '{image}'\n{more}");
    fs::write(cluster.folder().join(format!("{vm}.toml")), text).unwrap();
}

#[track_caller]
fn until_printed(cluster: &Cluster, member: u64, vm: &str, text: &str) -> String {
    let began = Instant::now();
    loop {
        let logs = cli(cluster, member, &format!("vm logs {vm}")).unwrap_or_else(|error| error);
        if logs.contains(text) {
            return logs;
        }
        assert!(began.elapsed() < Duration::from_secs(120), "{vm} has not printed {text:?}:\n{logs}");
        std::thread::sleep(Duration::from_millis(300));
    }
}
