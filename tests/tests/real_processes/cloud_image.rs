//! A real Debian with cloud-init, from `scripts/debian_image.sh`, through the command line.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use super::cluster::{Cluster, TIMEOUT, wait};
use super::guests::{available_mib, eventually, host, sh};
use super::people::Person;

/// Keys that would replace Blixard's own, if those were a cloud-config.
const USER_DATA: &str = r#"#cloud-config
bootcmd: []
write_files:
  - path: /etc/ssh/sshd_config.d/10-strict.conf
    content: PermitRootLogin no
  - path: /serve.py
    content: |
      import socket, threading
      def echo():
          udp = socket.socket(type=socket.SOCK_DGRAM)
          udp.bind(("", 7))
          while True:
              udp.sendto(*udp.recvfrom(2000))
      threading.Thread(target=echo).start()
      for client, _ in iter(socket.create_server(("", 80)).accept, None):
          client.send(client.recv(99))
runcmd: [systemd-run python3 /serve.py]
"#;

/// The VM waits for a host until it has the keys for which `run` has no options. Emulation is much faster
/// with a simple CPU.
const START: &str = r#"
ssh-keygen -q -t ecdsa -N '' -f key
echo 1234 >pin
for node in 1 2 3; do blixard cluster cordon $node; done
blixard run ./debian.qcow2 web --disk 5GiB --ssh-key key.pub --user-data user-data --env 'WORD=a "b" #c' \
    --secret pin=pin -p 7122:22 --listen $HOST --no-wait
printf '%s\n' 'balloon = 1024' 'boot_timeout = "20m"' 'unhealthy_after = "10m"' >web.toml
blixard vm show web -o toml | sed -e '/^boot_timeout\|^unhealthy_after/d' -e '/^\[qemu\]/a cpu = "qemu64"' >>web.toml
blixard apply web.toml --no-wait
blixard cluster uncordon 1
blixard wait web --for healthy --timeout 20m || { blixard vm logs web; false; }
"#;

/// Scripts, and their output.
const COMMANDS: [(&str, &str); 11] = [
    ("blixard exec web -- sh -c 'whoami; hostname; printenv WORD'", "root\nweb\na \"b\" #c"),
    ("echo in | blixard exec web -- sh -c 'cat; exit 7' || echo $?", "in\n7"),
    (r#"blixard vm exec web -- printf '[%s]' "it's" '' '$HOME; *'"#, "[it's][][$HOME; *]"),
    ("blixard exec web -- sh -c 'echo error >&2' 2>&1 >/dev/null", "error"),
    ("blixard exec web --tty --user debian -- sh -c 'test -t 0 && whoami'", "debian"),
    ("echo 'ls /run/credentials/@system; cat /run/credentials/@system/*' | blixard ssh web sh", "pin\n1234"),
    ("test $(blixard exec web -- df -m --output=size / | tail -1) -gt 4500", ""),
    ("head -c 1M /dev/urandom >a; blixard cp a 'web:/tmp/a b'; blixard cp 'web:/tmp/a b' b; cmp a b", ""),
    ("echo in | blixard exec web --agent -- sh -c 'cat; exit 7' || echo $?", "in\n7"),
    ("blixard exec web --agent -- head -c 1M /dev/zero 2>&1 | grep -o BLX-GUEST-004", "BLX-GUEST-004"),
    (
        "ssh -F /dev/null -i key -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null \
         -p 7122 debian@$HOST sudo whoami",
        "root",
    ),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/debian_image.sh, and takes minutes without KVM"]
async fn debian_boots_and_lets_its_user_in() {
    let image = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("debian-image").join("disk.qcow2");
    assert!(image.exists(), "run scripts/debian_image.sh first");
    let cluster = Cluster::three().await;
    symlink(image, cluster.folder().join("debian.qcow2")).unwrap();
    fs::write(cluster.folder().join("user-data"), USER_DATA).unwrap();
    sh(&cluster, 1, START);
    // Member 2 passes everything on to the VM's host.
    for (script, expected) in COMMANDS {
        assert_eq!(sh(&cluster, 2, script), expected, "{script}");
    }
    change_while_it_runs(&cluster);
    session_ends_with_the_role(&cluster);
    sh(&cluster, 1, "blixard exec web -- systemctl stop ssh");
    assert_eq!(sh(&cluster, 1, "blixard exec web --timeout 5s -- whoami"), "root", "the agent takes over");
    let said = sh(&cluster, 1, "blixard ssh web --timeout 5s 2>&1 || true");
    assert!(said.contains("BLX-GUEST-002"), "{said}");
}

fn change_while_it_runs(cluster: &Cluster) {
    let read = |file: &str| sh(cluster, 1, &format!("blixard exec web -- cat /proc/{file}"));
    let (boot, before) = (read("sys/kernel/random/boot_id"), available_mib(&read("meminfo")));
    let change = r#"
        sed -i -e 's/^balloon.*/balloon = 640/' -e 's/^wait.*/wait = "agent"/' \
            -e 's|"7122:22[^"]*"|"7180:80", "7107:7/udp"|' web.toml
        blixard apply web.toml --timeout 2m
        blixard wait web --for healthy --timeout 2m"#;
    sh(cluster, 1, change);
    let (udp, mut echo) = (UdpSocket::bind("127.0.0.1:0").unwrap(), [0; 3]);
    udp.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    eventually("the UDP port works", || {
        udp.send_to(b"udp", (host(cluster), 7107)).unwrap();
        udp.recv(&mut echo).is_ok() && echo == *b"udp"
    });
    eventually("the TCP port works", || {
        let Ok(mut tcp) = TcpStream::connect((host(cluster), 7180)) else { return false };
        tcp.set_read_timeout(Some(TIMEOUT)).unwrap();
        tcp.write_all(b"tcp").and_then(|()| tcp.read_exact(&mut echo)).is_ok() && echo == *b"tcp"
    });
    assert!(TcpStream::connect((host(cluster), 7122)).is_err(), "the old port is closed");
    eventually("the guest gives memory back", || available_mib(&read("meminfo")) < before - 256);
    assert_eq!(read("sys/kernel/random/boot_id"), boot);
}

fn session_ends_with_the_role(cluster: &Cluster) {
    // The user "nobody", because `ssh` needs one that has a name.
    let Some(alice) = Person::new(cluster, 65_534) else { return };
    let login = sh(cluster, 1, "blixard cluster grant alice --role operator 2>&1 | grep -o 'blxl1-[^ ]*'");
    assert!(alice.command(&format!("login {login}")).status().unwrap().success());
    let mut command = alice.command("exec web -- cat");
    let mut session = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    session.stdin.as_mut().unwrap().write_all(b"open\n").unwrap();
    assert_eq!(BufReader::new(session.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap(), "open");
    sh(cluster, 1, "blixard cluster grant alice --role viewer");
    assert_eq!(wait(&mut session).and_then(|status| status.code()), Some(255));
}
