//! The switches of several hosts, with a simulated cluster between them.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

use blixard::hypervisor::closed_ports;
use blixard::hypervisor::private_nic::GUEST_MAC;
use blixard::private_network::frames::{HOST_MAC, udp};
use blixard::private_network::{Answer, Effect, Packet, Switch};
use blixard_node::hypervisor::Run;
use blixard_node::ids::{Epoch, NodeId, Revision, VmId};
use blixard_node::request::{Destination, Route};
use blixard_node::rng::Rng;
use blixard_node::spec::VmName;
use blixard_node::state::addresses::SERVER;
use blixard_node::time::{Duration, Time};

const HOSTS: usize = 3;
const VMS: usize = 3;

/// The longest time after a move in which an old epoch has traffic, or the new one has none.
const SETTLED_MS: u64 = 1_200;

fn address(vm: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(SERVER.to_bits() + 10 + vm as u32)
}

fn run(vm: usize, epoch: u64) -> Run {
    Run { vm: VmId(vm as u64), epoch: Epoch(epoch) }
}

fn time(ms: u64) -> Time {
    Time(0) + Duration::from_millis(10_000 + ms)
}

fn frame(from: Ipv4Addr, to: Ipv4Addr, port: u16, content: &[u8]) -> Vec<u8> {
    let packet = udp(SocketAddrV4::new(from, 999), SocketAddrV4::new(to, port), content);
    [&HOST_MAC[..], &GUEST_MAC, &[8, 0], &packet].concat()
}

fn answer(revision: u64, host: usize, Run { vm, epoch }: Run) -> Answer {
    let (name, assigned) = (VmName::new("web").unwrap(), Some((NodeId(host as u64), epoch)));
    Answer {
        revision: Revision(revision),
        route: Some(Route { vm, name, address: address(vm.0 as usize), assigned }),
    }
}

enum Message {
    Packet(usize, Packet),
    Answer(usize, Option<Answer>),
}

/// A packet that a guest has sent. It contains its own number.
struct Sent {
    from: Run,
    to: usize,
    is_forged: bool,
    has_arrived: bool,
}

struct World {
    rng: Rng,
    ms: u64,
    switches: Vec<Switch>,
    /// All runs so far, with their hosts. None of them ever ends, and all of them send.
    runs: Vec<(usize, Run)>,
    /// The assignments of each VM, with their times. These are also their revisions.
    history: [Vec<(u64, usize, Run)>; VMS],
    /// The newest epoch of each VM that each host was told.
    told: [[Epoch; VMS]; HOSTS],
    has_leader: bool,
    /// Messages with their times of arrival and their hosts.
    in_flight: Vec<(u64, usize, Message)>,
    sent: Vec<Sent>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            rng: Rng::new(seed, 0),
            ms: 0,
            switches: (0..HOSTS).map(|host| Switch::new(NodeId(host as u64))).collect(),
            runs: Vec::new(),
            history: Default::default(),
            told: Default::default(),
            has_leader: true,
            in_flight: Vec::new(),
            sent: Vec::new(),
        };
        (0..VMS).for_each(|vm| world.start(vm, true));
        world
    }

    fn draw(&mut self, bound: usize) -> usize {
        self.rng.below(bound as u64) as usize
    }

    /// A run without an assignment is the receiver of a live move that does not succeed.
    fn start(&mut self, vm: usize, is_assigned: bool) {
        let (host, new) = (self.draw(HOSTS), run(vm, self.runs.len() as u64 + 1));
        self.runs.push((host, new));
        let here = self.runs.iter().filter(|(at, _)| *at == host);
        self.switches[host].set_guests(&here.map(|(_, run)| (*run, address(run.vm.0 as usize))).collect());
        self.history[vm].extend(is_assigned.then_some((self.ms, host, new)));
    }

    fn send(&mut self, (host, from): (usize, Run), source: usize, to: usize) {
        let frame = frame(address(source), address(to), 7, &self.sent.len().to_be_bytes());
        self.sent.push(Sent { from, to, is_forged: source as u64 != from.vm.0, has_arrived: false });
        self.switches[host].handle_frame(from, &frame, time(self.ms));
        self.apply(host);
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.ms += 10;
            let due: Vec<_> = self.in_flight.extract_if(.., |(at, ..)| *at <= self.ms).collect();
            for (_, host, message) in due {
                let (switch, now) = (&mut self.switches[host], time(self.ms));
                match message {
                    Message::Packet(from, packet) => switch.handle_packet(NodeId(from as u64), packet, now),
                    Message::Answer(vm, answer) => {
                        let assigned = answer.as_ref().and_then(|answer| answer.route.as_ref()?.assigned);
                        self.told[host][vm] = self.told[host][vm].max(assigned.unwrap_or_default().1);
                        switch.handle_answer(&Destination::Address(address(vm)), answer, now);
                    }
                }
                self.apply(host);
            }
        }
    }

    fn apply(&mut self, host: usize) {
        for effect in self.switches[host].poll_effects().collect::<Vec<_>>() {
            let arrival = self.ms + self.rng.below(40);
            match effect {
                Effect::Deliver { to, frame, .. } => {
                    let sent = &mut self.sent[usize::from_be_bytes(*frame.last_chunk().unwrap())];
                    assert!(!sent.is_forged && !sent.has_arrived && sent.to as u64 == to.vm.0);
                    sent.has_arrived = true;
                    let from = sent.from;
                    self.assert_newest(host, [from, to]);
                }
                Effect::Send(to, packet) => {
                    self.assert_newest(host, [packet.from, packet.to]);
                    // Some packets hang in a stream until the network has healed.
                    let hangs = self.has_leader && self.ms.is_multiple_of(70);
                    let arrival = arrival + if hangs { 2_000 } else { 0 };
                    self.in_flight.push((arrival, to.0 as usize, Message::Packet(host, packet)));
                }
                Effect::LookUp(wanted) => {
                    let vm = (0..VMS).find(|vm| wanted == Destination::Address(address(*vm))).unwrap();
                    // A replica may be behind the one that has answered before.
                    let seen = self.ms.saturating_sub(self.rng.below(120));
                    let (revision, at, run) = *self.history[vm].iter().rfind(|(at, ..)| *at <= seen).unwrap();
                    let answer = self.has_leader.then(|| answer(revision, at, run));
                    self.in_flight.push((arrival, host, Message::Answer(vm, answer)));
                }
                Effect::Resolve(..) => panic!("no guest has asked for a name"),
            }
        }
    }

    fn assert_newest(&self, host: usize, runs: [Run; 2]) {
        for run in runs {
            let vm = run.vm.0 as usize;
            assert_eq!(run.epoch, self.told[host][vm], "host {host} was told another epoch");
            let replaced = self.history[vm].iter().find(|(.., newer)| *newer > run);
            let is_outdated = replaced.is_some_and(|(at, ..)| self.ms >= at + SETTLED_MS);
            assert!(!is_outdated || !self.has_leader, "{run:?} still has traffic");
        }
    }

    fn send_at_random(&mut self, ms: u64) {
        let gap = *self.rng.pick(&[10, 50, 400]).unwrap();
        for _ in 0..ms / gap {
            let sender = *self.rng.pick(&self.runs).unwrap();
            let source = if self.rng.ratio(1, 8) { self.draw(VMS) } else { sender.1.vm.0 as usize };
            let to = self.draw(VMS);
            self.send(sender, source, to);
            self.pass(gap);
        }
    }

    fn assert_all_reach_each_other(&mut self) {
        let first = self.sent.len();
        for from in 0..VMS {
            let (_, host, run) = *self.history[from].last().unwrap();
            (0..VMS).for_each(|to| self.send((host, run), from, to));
        }
        self.pass(2_500);
        assert!(self.sent[first..].iter().all(|sent| sent.has_arrived), "a packet was lost");
    }
}

#[test]
fn only_the_newest_epochs_have_traffic_and_keep_it_without_a_leader() {
    for seed in 0..200 {
        eprintln!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..6 {
            let (ms, vm, is_assigned) = (world.rng.below(2_000), world.draw(VMS), world.rng.ratio(3, 4));
            world.send_at_random(ms);
            world.pass(10);
            world.start(vm, is_assigned);
        }
        world.send_at_random(SETTLED_MS);
        world.assert_all_reach_each_other();
        world.has_leader = false;
        world.send_at_random(2_000);
        world.ms += 3_600_000;
        world.assert_all_reach_each_other();
    }
}

/// A host with the VMs 0 and 1. The name of VM 1 is "web".
struct Host {
    switch: Switch,
    ms: u64,
    lookups: u64,
    has_leader: bool,
}

impl Host {
    fn new() -> Self {
        let mut switch = Switch::new(NodeId(0));
        switch.set_guests(&BTreeMap::from([0, 1].map(|vm| (run(vm, 1), address(vm)))));
        Self { switch, ms: 0, lookups: 0, has_leader: true }
    }

    /// The effect of a frame, after all its lookups.
    fn send(&mut self, vm: usize, frame: &[u8]) -> Option<Effect> {
        self.switch.handle_frame(run(vm, 1), frame, time(self.ms));
        let (mut effects, mut result) = (Vec::new(), None);
        loop {
            effects.extend(self.switch.poll_effects());
            match effects.pop() {
                Some(Effect::LookUp(wanted)) => self.look_up(&wanted),
                None => return result,
                other => result = other,
            }
        }
    }

    fn look_up(&mut self, wanted: &Destination) {
        let vm = match wanted {
            Destination::Name(name) => (name.as_str() == "web").then_some(1),
            Destination::Address(wanted) => (0..2).find(|vm| address(*vm) == *wanted),
        };
        let answer = vm.map_or(Answer { revision: Revision(1), route: None }, |vm| answer(1, 0, run(vm, 1)));
        self.lookups += 1;
        self.switch.handle_answer(wanted, self.has_leader.then_some(answer), time(self.ms));
    }

    /// The code and the data of the answer. None if the host's name servers are asked.
    fn resolve(&mut self, name: &str, record_type: u8) -> Option<(u8, Vec<u8>)> {
        let mut query = vec![1, 2, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        query.extend(name.split('.').flat_map(|label| [&[label.len() as u8], label.as_bytes()].concat()));
        query.extend([0, 0, record_type, 0, 1]);
        let query = frame(address(0), SERVER, 53, &query);
        let Effect::Deliver { frame, .. } = self.send(0, &query).unwrap() else { return None };
        Some((frame[45] & 15, frame.get(query.len() + 12..).unwrap_or_default().to_vec()))
    }
}

#[test]
fn forbidden_frames_reach_nobody() {
    let mut host = Host::new();
    let good = frame(address(0), address(1), 7, b"");
    assert!(host.send(0, &good).is_some());
    for (what, frame) in [
        ("another MAC address", [&good[..6], &HOST_MAC, &good[12..]].concat()),
        ("a VLAN", [&good[..12], &[0x81, 0, 0, 1], &good[12..]].concat()),
        ("the address of the host", frame(SERVER, address(1), 7, b"")),
        ("an answer of DHCP", frame(address(0), address(1), 68, b"")),
        ("a broadcast", frame(address(0), Ipv4Addr::BROADCAST, 7, b"")),
        ("another network", frame(address(0), Ipv4Addr::LOCALHOST, 7001, b"")),
        ("too long", frame(address(0), address(1), 7, &[0; 9_000])),
        ("too short", good[..30].to_vec()),
    ] {
        assert_eq!(host.send(0, &frame), None, "{what}");
    }
    assert_eq!(host.lookups, 2);
}

#[test]
fn outdated_answer_does_not_bring_an_old_epoch_back() {
    let mut host = Host::new();
    for answer in [answer(2, 1, run(0, 2)), answer(1, 0, run(0, 1))] {
        host.switch.handle_answer(&Destination::Address(address(0)), Some(answer), time(0));
    }
    assert_eq!(host.send(0, &frame(address(0), address(1), 7, b"")), None);
}

#[test]
fn scan_of_addresses_causes_few_lookups_and_displaces_no_route() {
    let mut host = Host::new();
    let to_scanner = frame(address(1), address(0), 7, b"");
    for step in 0..40_000 {
        host.ms += 10;
        host.send(0, &frame(address(0), address(2 + step), 7, b""));
        assert!(step != 1_000 || host.send(1, &to_scanner).is_some(), "the other guest has its own share");
    }
    assert!((17_000..=50 * 400 + 130).contains(&host.lookups), "{} lookups in 400 s", host.lookups);
    host.has_leader = false;
    assert!(host.send(1, &to_scanner).is_some());
}

#[test]
fn names_of_vms_are_answered_and_others_are_forwarded() {
    let (mut host, found) = (Host::new(), Some((0, address(1).octets().to_vec())));
    assert_eq!(host.resolve("WEB.Internal", 1), found);
    assert_eq!(host.resolve("web.internal", 28), Some((0, vec![])), "the name exists, without IPv6");
    assert_eq!(host.resolve("12.0.208.10.in-addr.arpa", 12), Some((0, b"\x03web\x08internal\0".to_vec())));
    assert_eq!(host.resolve("db.internal", 1), Some((3, vec![])));
    assert_eq!(host.resolve("web.corp.internal", 1), None);
    assert_eq!(host.resolve("debian.org", 1), None);
    (host.has_leader, host.ms) = (false, 3_600_000);
    assert_eq!(host.resolve("web.internal", 1), found);
    assert_eq!(host.resolve("new.internal", 1), Some((2, vec![])), "the name may exist");
}

#[test]
fn dhcp_refuses_the_address_of_another_vm() {
    for (vm, kind) in [(0, 5), (1, 6)] {
        let options = [99, 130, 83, 99, 53, 1, 3, 50, 4];
        let request = [&[1, 1, 6][..], &[0; 233], &options, &address(vm).octets(), &[255]].concat();
        let answer = Host::new().send(0, &frame(Ipv4Addr::UNSPECIFIED, Ipv4Addr::BROADCAST, 67, &request));
        let Some(Effect::Deliver { frame, .. }) = answer else { panic!("{answer:?}") };
        assert_eq!(frame[282..285], [53, 1, kind]);
    }
}

#[test]
fn ports_of_members_are_closed_in_every_disguise() {
    let tcp = |port| {
        let mut frame = frame(address(0), Ipv4Addr::new(192, 0, 2, 1), port, &[0x50; 12]);
        frame[23] = 6;
        frame
    };
    let passes = |frame: &[u8]| closed_ports::avoids(&[7001].into(), frame);
    assert!(passes(&tcp(7002)) && !passes(&tcp(7001)));
    for (what, at, bytes) in
        [("IPv6", 12, [0x86, 0xdd]), ("a wrong length", 16, [9, 9]), ("a fragment", 20, [0x20, 0])]
    {
        let mut frame = tcp(7002);
        frame[at..at + 2].copy_from_slice(&bytes);
        assert!(!passes(&frame), "{what}");
    }
}
