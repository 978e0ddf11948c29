//! Time from `blixard run` to the greeting of the guest's SSH server, and the same for QEMU by hand.

use std::fs;
use std::io::{self, Read as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::super::cluster::{Cluster, TIMEOUT};
use super::super::guest_output::{record, runs};
use super::super::guests::{host, sh, shell};
use super::super::linux::{LINUX_TIMEOUT, debian, tsc_khz};
use super::{Spread, rounds};

/// Time between two looks at a guest's output, and so the error of the measurement.
const INTERVAL: Duration = Duration::from_millis(5);

const PORT: u16 = 7122;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn run_to_first_ssh_connection() {
    let Some(debian) = debian() else { return };
    let cluster = Cluster::one().await;
    let cmdline = format!("quiet serve=1 no_timer_check tsc_early_khz={} tsc=reliable", tsc_khz());
    let prepare =
        format!("cp -r {debian:?} image; echo {cmdline} >image/cmdline; ssh-keygen -qt ed25519 -N '' -f key");
    sh(&cluster, 1, &prepare);
    let run = format!("blixard run ./image web -m 256MiB --ssh-key key.pub -p {PORT}:22 --listen $HOST 2>&1");
    // The first VM puts the image into the store, and waits for the probe of KVM.
    sh(&cluster, 1, &run);
    let mut qemu = by_hand(&cluster);
    sh(&cluster, 1, "blixard vm delete web");
    let (mut ours, mut returned, mut alone) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds(20) {
        let known = runs(cluster.folder());
        let output =
            || Some(runs(cluster.folder()).iter().find(|run| !known.contains(run))?.1.join("output"));
        let began = Instant::now();
        let mut command = shell(&cluster, 1, &run).stdout(Stdio::null()).spawn().unwrap();
        ours.push(first_greeting(host(&cluster), began, output).unwrap());
        assert!(command.wait().unwrap().success());
        returned.push(began.elapsed());
        sh(&cluster, 1, "blixard vm delete web");

        let console = cluster.folder().join("console");
        qemu.stdout(fs::File::create(&console).unwrap());
        let began = Instant::now();
        let mut process = qemu.spawn().unwrap();
        let greeted = first_greeting(host(&cluster), began, || Some(console.clone()));
        process.kill().unwrap();
        process.wait().unwrap();
        alone.push(greeted.unwrap());
    }
    let (ours, returned, alone) = (Spread(ours), Spread(returned), Spread(alone));
    let more_ms = 1e3 * (ours.percentile(50).as_secs_f64() - alone.percentile(50).as_secs_f64());
    println!(
        "first SSH connection\n  blixard run    {ours}\n  QEMU by hand   {alone}\n  difference     \
         {more_ms:+.0} ms\n  run returns    {returned}"
    );
}

/// The command of the running VM, without a supervisor, and with QEMU's own forwarding.
fn by_hand(cluster: &Cluster) -> Command {
    let record = record(&runs(cluster.folder())[0].1).unwrap();
    let words = record["plan"]["command"].as_array().unwrap().iter().map(|word| word.as_str().unwrap());
    let words: Vec<&str> = words.filter(|word| *word != "-S").collect();
    let mut command = Command::new(words[0]);
    command.current_dir(cluster.folder()).stdin(Stdio::null());
    command.args(["-netdev", &format!("user,id=net0,hostfwd=tcp:{}:{PORT}-:22", host(cluster))]);
    // The files and sockets of the VM end with it.
    let own = |part: &str| match part.split_once('=') {
        Some((key @ ("file" | "path"), path)) => {
            let name = Path::new(path).file_name().unwrap();
            if key == "file" {
                fs::copy(path, cluster.folder().join(name)).unwrap();
            }
            format!("{key}={}", name.display())
        }
        _ => part.to_owned(),
    };
    for option in words[1..].chunk_by(|_, next| !next.starts_with('-')) {
        let is_control = |word: &&str| word.contains("id=control") || word.contains("chardev=control");
        if option[0] != "-netdev" && !option.iter().any(is_control) {
            command.args(option.iter().map(|word| word.split(',').map(own).collect::<Vec<_>>().join(",")));
        }
    }
    command
}

/// Connects as soon as the guest says that its server runs. A forwarder would accept earlier connections,
/// and pass them on only seconds later.
fn first_greeting(host: &str, began: Instant, output: impl Fn() -> Option<PathBuf>) -> io::Result<Duration> {
    let printed = || output().and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default();
    while !printed().contains("SMOKE-READY") {
        if began.elapsed() > LINUX_TIMEOUT {
            return Err(io::Error::other(format!("the guest is not ready: {}", printed())));
        }
        std::thread::sleep(INTERVAL);
    }
    let (mut stream, mut greeting) = (TcpStream::connect((host, PORT))?, [0; 4]);
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.read_exact(&mut greeting)?;
    if greeting == *b"SSH-" { Ok(began.elapsed()) } else { Err(io::Error::other("the answer is not SSH")) }
}
