//! Linux guests in the private network, on hosts in network namespaces. The test types into their consoles.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use blixard::hypervisor::private_nic::host_name_servers;
use blixard::hypervisor::run_dir::{RunDir, StateDir};
use blixard::hypervisor::{passt, qemu, tool};
use blixard_node::request::VmView;
use blixard_node::spec::{Phase, VmSpec};

use super::client::qemu_vm;
use super::cluster::{Cluster, Place, all_well, draw};
use super::linux::{debian, payload};
use super::network::{Network, in_network};
use super::volume_copies::run;

/// Each lease overwrites `resolv.conf`, as in small distributions.
const SETUP: [&str; 6] = [
    "busybox mount -t proc proc /proc; mount -t devtmpfs dev /dev; mkdir /etc",
    "for m in virtio_ring virtio virtio_mmio failover net_failover virtio_net; do insmod /modules/$m.ko; done",
    r"printf '#!/bin/busybox sh\nifconfig $interface up\n[ $1 = bound ] || exit 0\n' >/lease; chmod +x /lease",
    "echo 'ifconfig $interface $ip netmask $subnet; [ $router ] && route add default gw $router' >>/lease",
    "echo '(echo nameserver $dns; echo search $domain) >/etc/resolv.conf' >>/lease",
    "udhcpc -nqs /lease -i eth0 && udhcpc -nqs /lease -i eth1 && httpd -h /bin",
];

struct Guest {
    vm: VmView,
    host: u64,
    dir: RunDir,
}

impl Guest {
    /// Waits until the VM runs on another host than `not_on`.
    async fn find(cluster: &Cluster, name: &str, not_on: u64) -> Self {
        let host = |vm: &VmView| vm.assigned.map_or(not_on, |(host, _)| host.0);
        let runs = |vm: &VmView| vm.name.as_str() == name && vm.phase == Phase::Running && host(vm) != not_on;
        let vm =
            cluster.until_vms("it runs", |vms| vms.iter().any(runs)).await.into_iter().find(runs).unwrap();
        let state = StateDir::open(cluster.data_dir(host(&vm)).join("vms")).unwrap();
        Self { dir: state.living_run(&vm.name).unwrap().unwrap(), host: host(&vm), vm }
    }

    fn boot(self) -> Self {
        self.output_until(0, "/ # ");
        for line in SETUP {
            self.run(line);
        }
        self
    }

    fn output_until(&self, from: usize, marker: &str) -> String {
        let began = Instant::now();
        loop {
            let output = String::from_utf8_lossy(&fs::read(self.dir.output()).unwrap_or_default()[from..])
                .into_owned();
            if output.contains(marker) {
                return output;
            }
            assert!(began.elapsed() < Duration::from_secs(90), "no {marker} in {output}");
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Runs a command that must succeed, and returns its output.
    fn run(&self, command: &str) -> String {
        let (from, marker) = (fs::read(self.dir.output()).unwrap_or_default().len(), draw() % 1_000_000);
        let mut console = UnixStream::connect(self.dir.console()).unwrap();
        writeln!(console, "{command}; echo =$?='{marker}'").unwrap();
        let output = self.output_until(from, &format!("={marker}"));
        assert!(output.contains(&format!("=0={marker}")), "{}: {output}", self.vm.name);
        output
    }

    fn downloads_from(&self, name: &str) {
        self.run(&format!("until ping -c1 -W1 {name}; do sleep 0.2; done"));
        self.run(&format!("wget -qO- http://{name}/busybox | cmp - /bin/busybox"));
    }
}

/// Plays the name server of a host. All names have the address 192.0.2.7, and `long` only over TCP.
fn serve_public_names(network: &Network, host: u64) {
    let address = host_name_servers()[0];
    let bind = || (UdpSocket::bind((address, 53)).unwrap(), TcpListener::bind((address, 53)).unwrap());
    let (udp, tcp) = network.with_address(host, address, bind);
    let answer = |query: &[u8], flags: u8, count: u8| {
        let count = if query.ends_with(&[0, 1, 0, 1]) { count } else { 0 };
        let records = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, 192, 0, 2, 7].repeat(count.into());
        [&query[..2], &[flags, 0x80, 0, 1, 0, count], &query[8..], &records].concat()
    };
    let mut query = [0; 512];
    thread::spawn(move || {
        while let Ok((len, from)) = udp.recv_from(&mut query) {
            let (flags, count) = if query[13..].starts_with(b"long") { (0x83, 0) } else { (0x81, 1) };
            udp.send_to(&answer(&query[..len], flags, count), from).unwrap();
        }
    });
    thread::spawn(move || {
        while let Ok((mut stream, _)) = tcp.accept() {
            let len = stream.read(&mut query).unwrap();
            let reply = answer(&query[2..len], 0x81, 60);
            stream.write_all(&[&(reply.len() as u16).to_be_bytes(), &reply[..]].concat()).unwrap();
        }
    });
}

fn check_names(web: &Guest, db: &Guest) {
    let resolves = |name: &str| web.run(&format!("ping -c1 -W1 {name} | grep -F '(192.0.2.7)'"));
    // The lease of either interface may have written `resolv.conf`.
    for interface in ["eth0", "eth1"] {
        web.run(&format!("udhcpc -nqs /lease -i {interface} && ping -c1 db.internal"));
        resolves("example.org");
    }
    resolves("long.example.org");
    db.run("udhcpc -nqs /lease -i eth0 && ping -c1 web.internal");
    web.run(
        "ping -c1 db && ping -c1 10.208.0.1 && ping -c1 -s 20000 db && ! ip route | grep 'default.*eth1'",
    );
    web.run(&format!("nslookup {} | grep db.internal", db.vm.address.unwrap()));
    web.run("nslookup nobody.internal | grep NXDOMAIN");
    // systemd asks the name server of the first interface through that interface.
    web.run("ip route add 10.208.0.2 via 10.0.2.2 && nslookup example.org 10.208.0.2 | grep 192.0.2.7");
}

fn check_ports_of_members(cluster: &Cluster, guest: &Guest) {
    let (subnet, _) = cluster.address(1).rsplit_once('.').unwrap();
    let other = TcpListener::bind(format!("{subnet}.254:0")).unwrap();
    guest.run(&format!("nc -w 20 {subnet}.254 {} -e /bin/busybox", other.local_addr().unwrap().port()));
    for host in [format!("{subnet}.1"), format!("{subnet}.2"), format!("{subnet}.3"), "10.208.0.1".into()] {
        guest.run(&format!("! nc -w 2 {host} 7001 -e /bin/busybox"));
    }
}

#[test]
#[ignore = "boots Linux three times; the nightly workflow runs it"]
fn guests_reach_each_other_through_a_restart_a_move_and_a_failover() {
    if tool::find(&qemu::program()).is_none() || passt::cached().is_err() {
        return eprintln!("skipped: needs QEMU and passt; scripts/install_extras.sh installs them");
    }
    let (Some(debian), Some(network)) = (debian(), Network::new(3)) else { return };
    in_network(network, move |network| async move { move_and_fail_over(network, &debian).await });
}

async fn move_and_fail_over(network: Network, debian: &Path) {
    (1..=3).for_each(|host| serve_public_names(&network, host));
    let mut cluster = Cluster::three_at(Place { network: Some(network), ..Place::default() }).await;
    let shell = payload(debian).replace("tsc=reliable", "tsc=reliable rdinit=/bin/busybox -- sh");
    // With `allow_host_loopback`, QEMU takes the place of passt.
    for (name, loopback) in [("web", false), ("db", true)] {
        let payload = format!("{shell}network = 'private'\nallow_host_loopback = {loopback}");
        let spec = VmSpec { private_network: true, ..qemu_vm(&payload, 160) };
        cluster.caller().create_and_start(name, spec).await;
    }
    let (web, db) =
        (Guest::find(&cluster, "web", 0).await.boot(), Guest::find(&cluster, "db", 0).await.boot());
    assert_ne!(web.host, db.host);
    web.downloads_from("db.internal");
    check_names(&web, &db);
    check_ports_of_members(&cluster, &web);
    check_ports_of_members(&cluster, &db);

    // A single TCP connection lasts through the restarts and the move.
    db.run("(nc -l -p 9 -e /bin/busybox cat &); until netstat -ltn | grep ':9 '; do sleep 0.1; done");
    web.run("echo first >/in; (tail -f /in | nc db 9 >/out &); until grep first /out; do sleep 0.1; done");
    web.run("(ping -i 0.05 -s 8000 db >/pings &)");
    for host in [web.host, db.host] {
        cluster.kill(host);
        cluster.start(host);
        cluster.until("all is well", all_well).await;
    }
    web.downloads_from("db.internal");
    web.run("killall ping; (ping -i 0.1 db >/pings &)");
    run(&cluster, &["vm", "move", "db", "--live", "--to", &(6 - web.host - db.host).to_string()]).unwrap();
    let moved = Guest::find(&cluster, "db", db.host).await;
    web.run("echo second >>/in; until grep second /out; do sleep 0.1; done");
    eprintln!(
        "ten pings a second during the move: {}",
        web.run("killall -INT ping; sleep 1; tail -2 /pings")
    );
    moved.downloads_from("web.internal");

    // The old copy stays on its host, frozen.
    cluster.network().connect(moved.host, false);
    let restarted = Guest::find(&cluster, "db", moved.host).await.boot();
    assert_eq!(restarted.vm.address, db.vm.address);
    restarted.run("echo newest >/bin/epoch");
    web.run("wget -qO- http://db.internal/epoch | grep newest");
    cluster.network().connect(moved.host, true);
    cluster.until("all is well", all_well).await;
    web.run("wget -qO- http://db.internal/epoch | grep newest");
    restarted.downloads_from("web.internal");
}
