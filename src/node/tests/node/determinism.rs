//! The same seed gives the same run, in another process too. The random numbers of raft-rs have no
//! effect on a node.

use std::fmt::Write as _;

use blixard_node::record::Digester;

use crate::cluster::Cluster;
use crate::prelude::*;

const CHILD_VARIABLE: &str = "BLIXARD_PRINT_RUN";

/// The log of a run with many leader changes.
fn run_with_elections(seed: u64) -> String {
    let mut cluster = Cluster::new(seed, RaftConfig::default(), Level::NEWEST);
    (2..=5).for_each(|id| cluster.add(id));
    cluster.run(secs(10));
    for _ in 0..20 {
        let Some(leader) = cluster.leader() else {
            cluster.run(secs(5));
            continue;
        };
        cluster.crash(leader);
        cluster.run(secs(4));
        cluster.open(leader);
        cluster.run(secs(2));
    }
    let timeouts: Vec<_> = (1..=5).map(|id| cluster.node(id).consensus().timeout_ticks).collect();
    let _ = writeln!(cluster.log, "timeouts {timeouts:?}");
    std::mem::take(&mut cluster.log)
}

#[test]
fn run_depends_only_on_the_seed() {
    let first = run_with_elections(7);
    assert!(first.matches(" became leader ").count() >= 20, "too few elections:\n{first}");
    assert_eq!(first, run_with_elections(7));
    assert_ne!(first, run_with_elections(8));
}

/// Prints a run if [`run_is_the_same_in_another_process`] has started this process.
#[test]
fn child() {
    if std::env::var_os(CHILD_VARIABLE).is_some() {
        println!("RUN{}RUN", run_with_elections(7));
    }
}

#[test]
fn run_is_the_same_in_another_process() {
    let run_in_child = || {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "determinism::child", "--nocapture"]).env(CHILD_VARIABLE, "1");
        let out = String::from_utf8(command.output().unwrap().stdout).unwrap();
        out.split("RUN").nth(1).expect("a run").to_owned()
    };
    assert_eq!(run_in_child(), run_with_elections(7));
    assert_eq!(run_in_child(), run_in_child());
}

/// A replay notices another message only by its checksum.
#[test]
fn checksum_of_a_message_depends_on_its_receiver_and_its_content() {
    let of = |to, leader| {
        let body = Body::NotLeader { leader, members: Vec::new() };
        let message = Message { cluster: ClusterId(1), from: NodeId(1), incarnation: Incarnation(1), body };
        Digester::default().of_message(NodeId(to), &message)
    };
    assert_ne!(of(2, None), of(3, None));
    assert_ne!(of(2, None), of(2, Some(NodeId(3))));
}
