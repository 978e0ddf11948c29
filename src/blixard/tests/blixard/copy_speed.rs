//! How long copies of volumes take, compared with `cp` and `scp` on the same disk.
//!
//! ```sh
//! cargo build --release -p blixard
//! export BLIXARD_TEST_BINARY=$PWD/target/release/blixard
//! cargo test -p blixard --test blixard -- --ignored --nocapture copy_speed
//! ```
//!
//! All commands run in turn, because the speed of a shared machine changes. Each time includes the sync of the
//! copy. `BLIXARD_GIB` sets the size of the disk, and `BLIXARD_ROUNDS` the number of rounds.

use std::collections::BTreeMap;
use std::env;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::nodes::Nodes;
use crate::volumes::MIB;

fn setting(name: &str, default: u64) -> u64 {
    env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn run(program: &str, args: &[&str]) {
    let output = Command::new(program).args(args).output().unwrap();
    assert!(output.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// An SSH server for this user only.
struct Sshd {
    folder: TempDir,
    server: Child,
    port: String,
}

impl Sshd {
    /// Returns `None` if the programs are missing.
    fn start() -> Option<Self> {
        let program = "/usr/sbin/sshd";
        if !Path::new(program).exists() || Command::new("scp").output().is_err() {
            eprintln!("without scp: there is no {program}");
            return None;
        }
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).display().to_string();
        run("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", &path("key")]);
        fs::copy(path("key.pub"), path("authorized")).unwrap();
        let _ = fs::create_dir("/run/sshd");
        let port = (20_000 + std::process::id() % 20_000).to_string();
        let options = [format!("AuthorizedKeysFile={}", path("authorized")), "StrictModes=no".into()];
        let server = Command::new(program)
            .args(["-D", "-f", "/dev/null", "-p", &port, "-h", &path("key"), "-o", "ListenAddress=127.0.0.1"])
            .args(options.iter().flat_map(|option| ["-o", option]))
            .args(["-o", "Subsystem=sftp internal-sftp", "-o", "PidFile=none"])
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        std::thread::sleep(Duration::from_secs(1));
        Some(Self { folder, server, port })
    }

    fn copy(&self, from: &Path, to: &Path) {
        let key = self.folder.path().join("key").display().to_string();
        let host_key = ["-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null"];
        let (from, to) = (from.display().to_string(), format!("127.0.0.1:{}", to.display()));
        run("scp", &[&["-q", "-P", &self.port, "-i", &key], &host_key[..], &[&from, &to]].concat());
    }
}

impl Drop for Sshd {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

fn sync(file: &Path) {
    File::open(file).unwrap().sync_all().unwrap();
}

/// Every other MiB is a hole, which `scp` would copy.
fn fill_holes(disk: &Path, bytes: u64) {
    let disk = File::options().read(true).write(true).open(disk).unwrap();
    let mut data = vec![0; MIB as usize];
    for at in (0..bytes).step_by(2 * MIB as usize) {
        disk.read_exact_at(&mut data, at).unwrap();
        data.reverse();
        disk.write_all_at(&data, at + MIB).unwrap();
    }
}

/// The times of each command.
#[derive(Default)]
struct Times(BTreeMap<&'static str, Vec<Duration>>);

impl Times {
    fn measure(&mut self, what: &'static str, work: impl FnOnce()) {
        // Writes of the command before would slow this one down.
        run("sync", &[]);
        let began = Instant::now();
        work();
        self.0.entry(what).or_default().push(began.elapsed());
    }

    fn print(mut self, bytes: u64) {
        println!("| command | median | slowest | MiB per second |\n|---|---|---|---|");
        for (what, times) in &mut self.0 {
            times.sort();
            let median = times[times.len() / 2].as_secs_f64();
            let slowest = times[times.len() - 1].as_secs_f64();
            println!("| {what} | {median:.1} s | {slowest:.1} s | {:.0} |", (bytes / MIB) as f64 / median);
        }
    }
}

#[tokio::test]
#[ignore = "a measurement, which needs an idle machine and some GiB of disk space"]
async fn copy_speed() {
    let (bytes, rounds) = (setting("BLIXARD_GIB", 2) << 30, setting("BLIXARD_ROUNDS", 3));
    let nodes = Nodes::two().await;
    let disk = nodes.vm_with_disk("db", bytes / 2).await;
    fill_holes(&disk, bytes);
    let new_disk = nodes.volumes(2, "db").join("data.raw");
    let copy: PathBuf = nodes.path("copy");
    let export = nodes.path("export").display().to_string();
    let sshd = Sshd::start();
    let mut times = Times::default();
    for round in 0..rounds {
        times.measure("`cp`", || {
            run("cp", &["--reflink=never", disk.to_str().unwrap(), copy.to_str().unwrap()]);
            sync(&copy);
        });
        fs::remove_file(&copy).unwrap();
        if let Some(sshd) = &sshd {
            times.measure("`scp`", || {
                sshd.copy(&disk, &copy);
                sync(&copy);
            });
            fs::remove_file(&copy).unwrap();
        }
        times.measure("`volume export`", || drop(nodes.run(&["volume", "export", "db", &export])));
        fs::remove_file(&export).unwrap();
        let move_to = |host: &str| drop(nodes.run(&["vm", "move", "db", "--to", host]));
        times.measure("`vm move`", || move_to("2"));
        // Changes 1 % of the blocks.
        let changed = File::options().write(true).open(&new_disk).unwrap();
        for at in (0..bytes).step_by(25 << 20) {
            changed.write_all_at(&round.to_le_bytes(), at).unwrap();
        }
        times.measure("the same back, with 1 % changed", || move_to("1"));
        nodes.run(&["volume", "delete", "db", "--host", "2", "--yes"]);
    }
    times.print(bytes);
}
