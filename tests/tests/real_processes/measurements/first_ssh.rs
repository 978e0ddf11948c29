//! Time from `blixard run` to the greeting of the guest's SSH server, and the same for QEMU by hand.

use std::collections::VecDeque;
use std::fs;
use std::io::Read as _;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::super::cluster::{Cluster, TIMEOUT};
use super::super::guest_output::{record, runs};
use super::super::guests::{host, sh, shell};
use super::super::linux::{debian, tsc_khz};
use super::{Spread, rounds};

/// Time between two connections, and so the error of the measurement.
const INTERVAL: Duration = Duration::from_millis(20);

/// The number of connections that wait for a greeting.
const WAITING_MAX: usize = 100;

const PORT: u16 = 7122;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn run_to_first_ssh_connection() {
    let Some(debian) = debian() else { return };
    let cluster = Cluster::one().await;
    let cmdline = format!("quiet serve=1 tsc_early_khz={} tsc=reliable", tsc_khz());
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
        let began = Instant::now();
        let mut command = shell(&cluster, 1, &run).stdout(Stdio::null()).spawn().unwrap();
        ours.push(first_greeting(host(&cluster), began).expect("no greeting"));
        assert!(command.wait().unwrap().success());
        returned.push(began.elapsed());
        sh(&cluster, 1, "blixard vm delete web");

        let began = Instant::now();
        let mut process = qemu.spawn().unwrap();
        let greeted = first_greeting(host(&cluster), began);
        process.kill().unwrap();
        process.wait().unwrap();
        alone.push(greeted.expect("no greeting"));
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
    command.current_dir(cluster.folder()).stdin(Stdio::null()).stdout(Stdio::null());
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

/// Connects again and again, because a forwarder accepts long before the guest does.
fn first_greeting(host: &str, began: Instant) -> Option<Duration> {
    let (address, mut waiting) = (format!("{host}:{PORT}").parse().unwrap(), VecDeque::new());
    while began.elapsed() < 3 * TIMEOUT {
        if let Ok(stream) = TcpStream::connect_timeout(&address, INTERVAL) {
            stream.set_nonblocking(true).unwrap();
            waiting.push_front(stream);
            waiting.truncate(WAITING_MAX);
        }
        std::thread::sleep(INTERVAL);
        let mut greeting = [0; 4];
        if waiting.iter_mut().any(|stream| stream.read(&mut greeting).is_ok() && greeting == *b"SSH-") {
            return Some(began.elapsed());
        }
    }
    None
}
