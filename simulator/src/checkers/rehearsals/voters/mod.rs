//! A few real nodes on a network that the script controls by the kind of message.
//!
//! So entries stay uncommitted while heartbeats go on, elections take long, and transfers fail. A step often follows
//! right after a proposal, a commit or an election.

mod clients;
mod cluster;
mod ends;
mod host;
mod leadership;
mod ledger;
mod network;

use blixard_node::access::{Caller, PersonName, UserRole};
use blixard_node::hypervisor::{Exit, VmEvent};
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::key::Key;
use blixard_node::level::Level;
use blixard_node::request::{Consistency, Read, Request, Write};
use blixard_node::rng::Rng;
use blixard_node::secrets::Secrets;
use blixard_node::spec::{Resources, RestartPolicy, VmName, VmSpec};
use blixard_node::state::State;
use blixard_node::time::Duration;

use super::{Story, Verdict, choose};
use cluster::Cluster;
use host::place;
use network::KINDS;

const STEPS: u64 = 36;
const VMS: u64 = 3;
/// The key of a person whose role changes.
const PERSON: Key = Key([77; 32]);

/// A step for one host, which is often the leader.
type Step = (&'static str, fn(&mut Cluster, NodeId, &mut Rng));

const DIES: Step = ("a host dies", |cluster, host, _| cluster.stop(host));
const OUTAGE: Step = ("followers die until two hosts are down", |cluster, _, rng| {
    let mut hosts: Vec<_> = (1..=cluster.hosts.len() as u64).map(NodeId).collect();
    let down = cluster.hosts.iter().filter(|host| host.node.is_none()).count();
    hosts.retain(|host| Some(*host) != cluster.leader());
    if rng.ratio(1, 2) {
        rng.shuffle(&mut hosts);
    }
    hosts.into_iter().take(2).skip(down).for_each(|host| cluster.stop(host));
});
const RESTARTS: Step = ("a daemon restarts", restart);
const ANNOUNCES: Step = ("a daemon restarts with another address, level or capacity", announce);
const MEASURES: Step = ("the free space of a disk changes", |cluster, host, _| {
    cluster.hosts[place(host)].is_low_on_space ^= true;
    cluster.hosts[place(host)].measure(cluster.now);
});
const EXITS: Step = ("a VM exits", exit);
const STARTS: Step = ("a client starts or stops a VM", |cluster, host, rng| {
    let (name, generation) = (vm(rng.below(VMS)).0, None);
    let order = if rng.ratio(2, 3) {
        Write::StartVm { name, generation }
    } else {
        Write::StopVm { name, generation }
    };
    write(cluster, host, order, rng);
});
const UPDATES: Step = ("a client changes or keeps a secret", update);
const GRANTS: Step = ("a role changes", |cluster, host, rng| {
    let role = choose(rng, &[UserRole::Viewer, UserRole::Admin]);
    write(cluster, host, Write::Grant { name: person(), role, login: None }, rng);
});
const REMOVES: Step = ("a host is to leave", |cluster, host, rng| {
    let node = any_host(cluster, rng);
    write(cluster, host, Write::RemoveHost { node }, rng);
});
const RETRIES: Step = ("a client repeats a write", |cluster, host, rng| {
    if let Some(number) = cluster.clients.count().checked_sub(1 + rng.below(4) as usize) {
        let attempt = cluster.clients.attempt(number);
        ask(cluster, host, attempt);
    }
});
const READS: Step = ("a client reads", |cluster, host, rng| {
    let request = Request::Read { read: Read::ClusterStatus, consistency: Consistency::Linearizable };
    ask(cluster, host, (caller(rng), request));
});
const BACKS_UP: Step = ("a client asks for a backup", |cluster, host, rng| {
    ask(cluster, host, (caller(rng), Request::Backup { from: cluster.ledger.state.revision }));
});
const TRANSFERS: Step = ("a client transfers leadership", |cluster, host, rng| {
    let to = rng.ratio(3, 4).then(|| any_host(cluster, rng));
    ask(cluster, host, (caller(rng), Request::TransferLeader { to }));
});
const HEALS: Step = ("the network heals", |cluster, _, _| {
    cluster.network.heal(cluster.now);
    cluster.disturbed = cluster.now;
});

/// Steps that meet in the leader, the places in [`KINDS`] of the faults that matter most to them, and how many
/// of 8 clusters have the newest level.
type Theme = (&'static [Step], &'static [usize], u64);

const THEMES: [Theme; 9] = [
    (&[DIES, RESTARTS, TRANSFERS, TRANSFERS, TRANSFERS], &[3, 4, 4, 7], 4),
    (&[OUTAGE, REMOVES, REMOVES, REMOVES], &[5, 10], 4),
    (&[REMOVES, RESTARTS, TRANSFERS, TRANSFERS], &[0, 6, 6], 4),
    (&[ANNOUNCES, ANNOUNCES, ANNOUNCES, MEASURES], &[0, 1], 1),
    (&[STARTS, STARTS, STARTS, EXITS], &[0, 1], 1),
    (&[STARTS, READS], &[2, 7, 8, 9, 9], 4),
    (&[UPDATES, UPDATES, UPDATES, TRANSFERS, RESTARTS, RETRIES], &[1], 8),
    (&[GRANTS, STARTS, RETRIES, READS, TRANSFERS], &[1, 2], 4),
    (&[GRANTS, BACKS_UP, BACKS_UP], &[0, 6], 4),
];

pub(super) fn rehearse(rng: &mut Rng, story: &mut Story) -> Verdict {
    let (steps, kinds, upgraded) = choose(rng, &THEMES);
    let is_large = steps.iter().any(|step| step.0 == OUTAGE.0);
    let mut cluster = Cluster::new(rng.ratio(upgraded, 8), is_large, rng);
    let mut steps = [steps, &[choose(rng, &[HEALS, HEALS, RESTARTS, DIES, READS])]].concat();
    if rng.ratio(1, 3) {
        steps.extend(choose(rng, &THEMES).0);
    }
    let mut kinds: Vec<_> = kinds.iter().map(|at| KINDS[*at]).collect();
    kinds.extend(rng.ratio(1, 2).then(|| choose(rng, &KINDS)));
    let pace = choose(rng, &[20, 200, 600, 1_500]);
    cluster.run(ms(rng.between(1_500, 3_500)), |_| 0)?;
    if rng.ratio(1, 2) {
        story.push("some messages are slow from now on");
        cluster.network.slow_down(kinds[0].1, ms(rng.between(100, 900)));
    }
    for _ in 0..STEPS {
        let host = cluster.leader().filter(|_| rng.ratio(1, 3)).unwrap_or_else(|| any_host(&cluster, rng));
        if rng.ratio(1, 8) {
            let (phrase, kind) = choose(rng, &kinds);
            story.push(phrase);
            cluster.network.disturb(kind, host, cluster.now, rng);
            cluster.disturbed = cluster.now;
        } else {
            let (phrase, step) = choose(rng, &steps);
            story.push(phrase);
            step(&mut cluster, host, rng);
        }
        wait(&mut cluster, pace, rng)?;
    }
    cluster.run(ms(choose(rng, &[0, 0, 5_000, 13_000])), |_| 0)?;
    story.push("all faults end");
    cluster.recover(rng)
}

fn wait(cluster: &mut Cluster, pace: u64, rng: &mut Rng) -> Verdict {
    match rng.below(64) {
        0 => cluster.run(ms(pace * 10), |_| 0),
        1..16 => cluster.run(ms(pace * 2), |cluster| cluster.ledger.proposals.len() as u64),
        16..26 => cluster.run(ms(pace * 2), |cluster| cluster.ledger.state.revision.0),
        26..32 => cluster.run(ms(pace * 2), |cluster| cluster.elections),
        32..44 => cluster.run(ms(rng.below(5)), |_| 0),
        _ => cluster.run(ms(rng.below(pace)), |_| 0),
    }
}

fn restart(cluster: &mut Cluster, host: NodeId, rng: &mut Rng) {
    let now = cluster.now;
    cluster.hosts.iter_mut().for_each(|other| other.tell(Input::Disconnected { node: host }, now));
    cluster.start(host, rng.u64());
}

fn announce(cluster: &mut Cluster, host: NodeId, rng: &mut Rng) {
    let (config, level) = (&mut cluster.hosts[place(host)].config, cluster.ledger.state.level);
    if rng.ratio(2, 3) {
        config.host.address = format!("host-{}:{}", host.0, ledger::number(&config.host) + 1);
    }
    if rng.ratio(2, 3) {
        config.feature_level = Level(level.0 + u32::from(rng.ratio(2, 3))).min(Level::NEWEST);
    }
    if rng.ratio(1, 3) {
        config.host.capacity.vcpus = rng.below(3) as u32;
    }
    restart(cluster, host, rng);
}

fn exit(cluster: &mut Cluster, _: NodeId, rng: &mut Rng) {
    for host in cluster.hosts.iter_mut().filter(|_| rng.ratio(2, 3)) {
        if let Some(run) = host.runs.pop_first() {
            let event = VmEvent::Exited { exit: Exit::PoweredOff, reason: String::new() };
            host.tell(Input::HypervisorEvent { run, event }, cluster.now);
        }
    }
}

/// The payload names the update. An empty secret keeps its value.
fn update(cluster: &mut Cluster, host: NodeId, rng: &mut Rng) {
    let running = (0..VMS)
        .map(vm)
        .find(|(name, _)| cluster.ledger.state.vm(name).is_some_and(|it| it.assigned.is_some()));
    let (name, mut spec) = running.unwrap_or_else(|| vm(0));
    spec.payload = cluster.clients.count().to_string();
    let value = if rng.ratio(1, 2) { spec.payload.clone().into_bytes() } else { Vec::new() };
    spec.secrets = Secrets::Open([(clients::SECRET.into(), value.into())].into());
    write(cluster, host, Write::ApplyVm { name, generation: None, spec: spec.into() }, rng);
}

fn write(cluster: &mut Cluster, host: NodeId, write: Write, rng: &mut Rng) {
    let number = cluster.clients.add(caller(rng), write);
    let attempt = cluster.clients.attempt(number);
    ask(cluster, host, attempt);
}

/// The client of a host that is down goes to the leader.
fn ask(cluster: &mut Cluster, host: NodeId, request: (Caller, Request)) {
    let is_up = cluster.hosts[place(host)].node.is_some();
    let host = cluster.leader().filter(|_| !is_up).unwrap_or(host);
    let host = &mut cluster.hosts[place(host)];
    if let Some(node) = &host.node {
        let input = cluster.clients.ask(node, request, &cluster.ledger.state);
        host.tell(input, cluster.now);
    }
}

/// A VM whose priority is its number.
fn vm(number: u64) -> (VmName, VmSpec) {
    let mut spec = VmSpec::new("qemu", Resources { vcpus: 1, memory_mib: 1 });
    (spec.restart, spec.scheduling.priority) = (RestartPolicy::Never, number as i64);
    (VmName::new(format!("vm-{number}")).expect("invariant: the name is valid"), spec)
}

fn person() -> PersonName {
    PersonName::new("alice").expect("invariant: the name is valid")
}

/// Root on a host that is never removed, or a person.
fn caller(rng: &mut Rng) -> Caller {
    choose(rng, &[Caller::root(NodeId(99)), Caller::Key(PERSON)])
}

fn is_admin(caller: Caller, state: &State) -> bool {
    caller != Caller::Key(PERSON) || state.people.get(&person()).is_some_and(|it| it.role == UserRole::Admin)
}

fn any_host(cluster: &Cluster, rng: &mut Rng) -> NodeId {
    NodeId(rng.between(1, cluster.hosts.len() as u64))
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}
