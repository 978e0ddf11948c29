//! Health checks, forwarded ports and the balloon, with the small guest of `scripts/debian_kernel.sh`.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use blixard::hypervisor::guests::access::Access;
use blixard::hypervisor::guests::health::{self, CHECK_MAX};
use blixard_node::spec::{HealthCheck, VmName};
use blixard_tests::binary::blixard;

use super::cluster::{Cluster, TIMEOUT};
use super::guest_output::{build_guest, runs};
use super::linux::{LINUX_TIMEOUT, debian, payload};

/// A shell script in the cluster's folder. Its `blixard` asks this member, and `$HOST` is [`host`].
pub(crate) fn shell(cluster: &Cluster, member: u64, script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-ec", &format!("blixard() {{ \"$0\" \"$@\"; }}\n{script}")]).arg(blixard());
    command.env("BLIXARD_SERVER", cluster.address(member)).env("HOST", host(cluster));
    command.env("HOME", cluster.folder()).current_dir(cluster.folder()).stdin(Stdio::null());
    command
}

/// Runs a script that must succeed, and returns its output.
pub(crate) fn sh(cluster: &Cluster, member: u64, script: &str) -> String {
    let done = shell(cluster, member, script).output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    assert!(done.status.success(), "{script}: {}\n{out}{err}", done.status);
    out.trim().to_owned()
}

/// An address for forwarded ports that no other test has.
pub(crate) fn host(cluster: &Cluster) -> &str {
    cluster.address(1).split(':').next().unwrap()
}

pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < LINUX_TIMEOUT, "waited too long until {what}");
        thread::sleep(Duration::from_millis(200));
    }
}

/// The available memory in `/proc/meminfo`.
pub(crate) fn available_mib(meminfo: &str) -> u64 {
    let mut words = meminfo.split_whitespace().skip_while(|word| *word != "MemAvailable:");
    words.nth(1).expect(meminfo).parse::<u64>().unwrap() >> 10
}

/// Sends all data, ends its own side, and returns the whole answer.
fn exchange(stream: &TcpStream, data: &[u8]) -> io::Result<Vec<u8>> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    let (mut reader, mut writer, mut answer) = (stream, stream, Vec::new());
    thread::scope(|scope| {
        scope.spawn(|| writer.write_all(data).and_then(|()| stream.shutdown(Shutdown::Write)));
        reader.read_to_end(&mut answer).map(|_| answer)
    })
}

async fn assert_checks_reach_the_guest(cluster: &Cluster) {
    let access = Access::new(&cluster.data_dir(1).join("vms"), &VmName::new("web").unwrap());
    for (check, expected) in [
        ("tcp:7", Ok(())),
        ("tcp:9", Err("port 9: the guest refuses the connection")),
        ("http://:80/init", Ok(())),
        ("http://:80/missing", Err("port 80: HTTP status 404")),
        ("http://:7/", Err("port 7: the answer is not HTTP")),
    ] {
        let (check, began) = (HealthCheck::new(check), Instant::now());
        while let result = health::check(check.parse().unwrap(), Some(&access), CHECK_MAX).await
            && result != expected.map_err(String::from)
        {
            assert!(began.elapsed() < TIMEOUT, "{check:?}: {result:?}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

async fn ports_and_balloon_change_while_the_vm_runs(network: &str) {
    let Some(debian) = debian() else { return };
    let mut cluster = Cluster::one().await;
    if build_guest(cluster.folder()).is_none() {
        return;
    }
    let (host, qemu) =
        (host(&cluster).to_owned(), payload(&debian).replace("quiet", "quiet serve=1 no_timer_check"));
    let apply = |keys: &str| {
        let file = format!(
            "name = 'web'\nmemory = 256\nwait = 'ssh'\nfailover = 'wait'\n{keys}\n\
             [qemu]\n{qemu}{network}\nlisten = '{host}'\n[qemu.cloud_init]\n"
        );
        fs::write(cluster.folder().join("web.toml"), file).unwrap();
        sh(&cluster, 1, "blixard apply web.toml --timeout 2m; blixard wait web --for healthy --timeout 2m");
    };
    let connect = |port: u16| TcpStream::connect((&*host, port));
    let ask = |port, data: &[u8]| exchange(&connect(port)?, data);
    let memory = || available_mib(&String::from_utf8(ask(7111, b"").unwrap()).unwrap());

    apply("balloon = 256\nports = ['7107:7', '7109:9', '7111:11']");
    assert_checks_reach_the_guest(&cluster).await;
    let data: Vec<u8> = (0..1 << 18).flat_map(u32::to_le_bytes).collect();
    assert!(ask(7107, &data).unwrap() == data, "the echo differs");
    assert!(ask(7109, b"").unwrap_or_default().is_empty());
    let (open, before, first_runs) = (connect(7107).unwrap(), memory(), runs(cluster.folder()));
    let record = fs::read_to_string(first_runs[0].1.join("record.json")).unwrap();
    assert!(!record.contains("blixard-identity") && !record.contains("PRIVATE KEY"), "{record}");

    let taken = TcpListener::bind((&*host, 7207)).unwrap();
    apply("balloon = 192\nports = ['7207:7', '7111:11']");
    eventually("the old port is closed", || connect(7107).is_err());
    eventually("the failure is reported", || {
        sh(&cluster, 1, "blixard vm logs web").contains("cannot forward")
    });
    drop(taken);
    eventually("the new port works", || ask(7207, b"new").is_ok_and(|echo| echo == b"new"));
    eventually("the guest gives memory back", || memory() < before - 48);
    assert_eq!(exchange(&open, b"old").unwrap(), b"old", "open connections stay");
    assert_eq!(runs(cluster.folder()), first_runs);

    let said = sh(&cluster, 1, "blixard exec web --agent -- true 2>&1 || echo $?");
    assert!(said.contains("guest_agent = true") && said.ends_with("255"), "{said}");
    // This guest has no cloud-init, and so another host key. Without `ssh`, the error names that program.
    let said = sh(&cluster, 1, "blixard exec web -- true 2>&1 || true");
    assert!(said.contains("Host key verification failed") || said.contains("Install OpenSSH"), "{said}");

    cluster.kill(1);
    assert_eq!(ask(7207, b"alone").unwrap(), b"alone", "ports need no daemon");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ports_and_balloon_change_with_passt() {
    if let Err(reason) = blixard::hypervisor::passt::cached() {
        return eprintln!("skipped: {reason}");
    }
    ports_and_balloon_change_while_the_vm_runs("network = 'user'").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ports_and_balloon_change_with_the_network_of_qemu() {
    ports_and_balloon_change_while_the_vm_runs("network = 'user'\nallow_host_loopback = true").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vm_restarts_when_its_health_check_fails() {
    let cluster = Cluster::one().await;
    let service = TcpListener::bind("127.0.0.1:0").unwrap();
    let file = format!(
        "name = 'app'\nmemory = 16\nwait = 'tcp:{}'\nunhealthy_after = '1s'\n[process]\ncommand = ['sleep', '999']",
        service.local_addr().unwrap().port()
    );
    fs::write(cluster.folder().join("app.toml"), file).unwrap();
    sh(&cluster, 1, "blixard apply app.toml; blixard wait app --for healthy");
    drop(service);
    cluster.until_vms("it has restarted", |vms| vms[0].restarts > 0).await;
}
