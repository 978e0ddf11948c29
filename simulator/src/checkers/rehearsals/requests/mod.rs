//! The only voter of a cluster, with scripted workers and clients.
//!
//! Each step begins when the leader has nothing left to do. So the state is known, and each answer can be predicted.

mod clients;
mod cluster;
mod draw;
mod hosts;
mod joins;
mod leader;
mod leases;
mod reads;
mod reports;
mod specs;
mod status;
mod vault;
mod workers;
mod writes;

use blixard_node::access::Caller;
use blixard_node::ids::NodeId;
use blixard_node::request::{Consistency, Read, Request, Write};
use blixard_node::rng::Rng;
use blixard_node::time::{Duration, WallMs};

use super::{Story, rules};
use clients::Ask;
use cluster::Cluster;

const STEPS: usize = 80;
/// The steps of a cluster that only tests a restore.
const TEST_STEPS: usize = 6;
/// The time between two rounds of heartbeats.
const ROUND: Duration = Duration::from_millis(500);

/// The error continues a sentence that begins with a host.
type Outcome<T = ()> = Result<T, String>;

pub(super) fn rehearse(rng: &mut Rng, story: &mut Story) -> Outcome {
    let mut cluster = Cluster::new(rng)?;
    for _ in 0..STEPS {
        let awaited = cluster.state().hosts.iter().find(|(_, host)| host.awaited).map(|(node, _)| *node);
        match awaited.filter(|_| rng.ratio(3, 4)) {
            Some(node) => end_wait(&mut cluster, node, rng, story)?,
            None => step(&mut cluster, rng, story)?,
        }
    }
    cluster.leader.node().check();
    Ok(())
}

fn one_of<T: Clone>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.below(all.len() as u64) as usize].clone()
}

fn step(cluster: &mut Cluster, rng: &mut Rng, story: &mut Story) -> Outcome {
    let node = hosts::other_than(cluster.leader.id(), rng);
    match rng.below(96) {
        0 => {
            story.push("an operator tests a restore");
            // The copy of the generator keeps the later steps of recorded seeds.
            cluster.test_restore(&mut rng.clone(), |second, rng| {
                (0..TEST_STEPS).try_for_each(|_| requests(second, rng, story))
            })?;
            story.push("the cluster is restored");
            cluster.restore(rng)
        }
        1 => {
            story.push("the leader restarts");
            cluster.restart(rng)
        }
        2..6 => {
            story.push("a node asks to join");
            join(cluster, node, rng)
        }
        6..10 => {
            story.push(cluster.workers.disturb(node, rng));
            Ok(())
        }
        10..12 => {
            story.push("the wall clock jumps");
            let ends = cluster.state().people.iter().filter_map(|(_, person)| person.login_until);
            let ends: Vec<_> = ends.chain([cluster.leader.now().wall]).collect();
            cluster.leader.set_wall(WallMs(one_of(rng, &ends).0 + rng.below(3) - 1));
            Ok(())
        }
        12..14 => {
            story.push("some seconds pass");
            (0..rng.between(1, 9))
                .try_for_each(|_| cluster.pass(ROUND).and_then(|()| heartbeats(cluster, rng)))
        }
        14..17 => {
            story.push("a client asks for the status");
            status(cluster, rng)
        }
        17..36 => {
            story.push("the workers send heartbeats");
            heartbeats(cluster, rng)
        }
        _ => requests(cluster, rng, story),
    }
}

fn heartbeats(cluster: &mut Cluster, rng: &mut Rng) -> Outcome {
    let inputs = cluster.heartbeats(rng);
    cluster.settle(inputs)
}

/// Requests that arrive in one turn. Reports before them may change the state before they are applied.
fn requests(cluster: &mut Cluster, rng: &mut Rng, story: &mut Story) -> Outcome {
    let has_heartbeats = !cluster.leader.has_short_queue() && rng.ratio(1, 8);
    let mut inputs = if has_heartbeats { cluster.heartbeats(rng) } else { Vec::new() };
    for _ in 0..one_of(rng, &[1, 1, 1, 2, 4]) {
        let ask = draw::ask(&cluster.leader, &mut cluster.clients, rng);
        story.push(crate::workload::kind_of(&ask.request));
        inputs.push(cluster.clients.send(ask, &cluster.leader));
    }
    cluster.settle(inputs)
}

fn ask_as_root(cluster: &mut Cluster, request: Request) -> Outcome {
    let ask = Ask { caller: Some(Caller::root(cluster.leader.id())), through: None, request };
    let input = cluster.clients.send(ask, &cluster.leader);
    cluster.settle(vec![input])
}

fn status(cluster: &mut Cluster, rng: &mut Rng) -> Outcome {
    (0..rng.below(3)).try_for_each(|_| cluster.pass(ROUND))?;
    let consistency = one_of(rng, &[Consistency::Stale, Consistency::Linearizable]);
    ask_as_root(cluster, Request::Read { read: Read::ClusterStatus, consistency })?;
    let view = cluster.clients.status.take().ok_or("gives no status")?;
    Ok(status::judge(&view, &cluster.leader, &cluster.leases)?)
}

fn join(cluster: &mut Cluster, node: NodeId, rng: &mut Rng) -> Outcome {
    let join = joins::Join::draw(node, cluster.state(), rng);
    cluster.settle(vec![join.input()])?;
    if join.judge(&cluster.leader, &cluster.sent)? {
        cluster.workers.restart(node, join.level);
    }
    Ok(())
}

/// A host of the earlier cluster joins, or an operator says that it is off.
fn end_wait(cluster: &mut Cluster, node: NodeId, rng: &mut Rng, story: &mut Story) -> Outcome {
    if rng.ratio(5, 6) {
        story.push("an awaited host asks to join");
        return join(cluster, node, rng);
    }
    story.push("an awaited host is marked lost");
    let id = cluster.clients.next_id();
    ask_as_root(cluster, Request::Write { id, write: Write::MarkHostLost { node } })?;
    Ok(rules(&[(cluster.state().hosts.get(&node).is_some_and(|host| host.awaited), "goes on waiting")])?)
}
