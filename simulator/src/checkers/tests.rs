//! All checkers together.

use blixard_node::command::Placement;
use blixard_node::ids::{Generation, Revision};
use blixard_node::request::{Request, Response, Write};

use super::replay::tests::{Cluster, named};
use super::*;
use crate::backends::hypervisor::Fact;
use crate::workload::history::{Moment, Outcome};

fn applied(cluster: &Cluster) -> Event {
    Event::Applied { revision: cluster.state.revision, term: 1, state_hash: cluster.state.hash() }
}

fn written(sequence: u64, order: u64, revision: Revision, generation: u64) -> Operation {
    use blixard_node::ids::{ClientId, RequestId};
    let id = RequestId { client: ClientId(1), sequence, born: Revision(0) };
    let moment = |order| Moment { at: Time(order), order };
    Operation {
        client: 0,
        request: Request::Write { id, write: Write::StartVm { name: named("a"), generation: None } },
        invoked: moment(order),
        ended: moment(order + 1),
        floor: Revision(0),
        attempts: 1,
        outcome: Outcome::Answered(Ok(Response::Written { revision, generation: Generation(generation) })),
    }
}

#[test]
fn correct_run_passes_and_is_counted() {
    let mut checkers = Checkers::new(Duration::from_secs(1), Duration::from_secs(8));
    let mut cluster = Cluster::new();
    checkers.on_open(Time(1), &cluster);
    checkers.on_turn(Time(1), &cluster, &[Event::BecameLeader { term: 1 }, applied(&cluster)]);
    cluster.create("a", 1);
    checkers.on_turn(Time(2), &cluster, &[applied(&cluster)]);
    let mut create = written(1, 1, cluster.state.revision, 1);
    let Request::Write { write, .. } = &mut create.request else { panic!("a write") };
    let spec = cluster.state.vms[&named("a")].spec.clone();
    *write = Write::CreateVm { name: named("a"), spec };
    checkers.on_operation(&create);
    cluster.start("a", 2);
    checkers.on_turn(Time(3), &cluster, &[applied(&cluster)]);
    checkers.on_operation(&written(2, 3, cluster.state.revision, 2));
    assert_eq!(checkers.finish(Time(9), &[&cluster]), Ok(()));
    assert_eq!(checkers.violation(), None);
    let checked = Checked { elections: 1, acknowledged: 2, compared: 2, linearized: 2, ..Checked::default() };
    assert_eq!(checkers.checked(), checked);
}

#[test]
fn entry_that_is_compacted_in_its_turn_is_checked() {
    let violation = |written_term| {
        let mut checkers = Checkers::new(Duration::from_secs(1), Duration::from_secs(8));
        let mut cluster = Cluster::new();
        checkers.on_turn(Time(1), &cluster, &[applied(&cluster)]);
        cluster.create("a", 1);
        checkers.on_write(&[LogEntry { term: written_term, ..cluster.compact() }]);
        let wrong = Event::Applied { revision: cluster.state.revision, term: 1, state_hash: 7 };
        checkers.on_turn(Time(2), &cluster, &[wrong]);
        checkers.violation().map(|violation| violation.property)
    };
    assert_eq!(violation(1), Some("state-hash"));
    assert_eq!(violation(2), None, "an entry of another term is not the applied one");
}

#[test]
fn message_names_the_operation_that_cannot_be_explained() {
    let mut checkers = Checkers::new(Duration::from_secs(1), Duration::from_secs(8));
    let mut cluster = Cluster::new();
    checkers.on_turn(Time(1), &cluster, &[applied(&cluster)]);
    cluster.create("a", 1);
    cluster.write(2, Write::StopVm { name: named("a"), generation: None }, Placement::Unneeded);
    checkers.on_turn(Time(2), &cluster, &[applied(&cluster)]);
    checkers.on_operation(&written(2, 3, cluster.state.revision, 2));
    assert_eq!(checkers.violation(), None, "the revision was not seen one by one");
    assert_eq!(checkers.finish_histories(Time(9)), Ok(()));
    let violation = checkers.violation().expect("the VM does not exist");
    assert_eq!(violation.property, "linearizability");
    assert_eq!(
        violation.message,
        "VM a got the request \"start\" of client 0 at 0.000000s, answered \"done, generation 2\" at 0.000000s, \
         which is impossible after its 0 earlier operations: the VM could only be [absent]"
    );
}

#[test]
fn first_violation_is_kept() {
    let mut checkers = Checkers::new(Duration::from_secs(1), Duration::from_secs(8));
    checkers.on_queue(Time(1), NodeId(1), "inbox", 10, 10);
    assert_eq!(checkers.violation(), None);
    checkers.on_queue(Time(2), NodeId(1), "inbox", 11, 10);
    checkers.on_queue(Time(3), NodeId(2), "inbox", 99, 10);
    let violation = checkers.violation().expect("one");
    assert_eq!((violation.property, violation.at), ("bounded-queues", Time(2)));
    assert_eq!(violation.message, "inbox of host 1 has 11 entries, but at most 10 are allowed");
}

#[test]
fn two_answers_to_one_request_are_reported() {
    use blixard_node::ids::{ClientId, RequestId};
    let mut checkers = Checkers::new(Duration::from_secs(1), Duration::from_secs(8));
    let id = RequestId { client: ClientId(1), sequence: 1, born: Revision(0) };
    let answer =
        |generation| Ok(Response::Written { revision: Revision(3), generation: Generation(generation) });
    let answers = TwoAnswers { id, first: answer(1), second: answer(2) };
    checkers.on_contradiction(Time(4), &answers);
    let violation = checkers.violation().expect("two answers");
    assert_eq!((violation.property, violation.at), ("exactly-once", Time(4)));
    let message = "one request got two answers: success at revision 3 and generation 1, then success at revision 3 and generation 2";
    assert_eq!(violation.message, message);
}

/// More concurrent operations than the search supports: no verdict, and no violation.
#[test]
fn undecided_history_is_no_violation() {
    let mut checkers = Checkers::new(Duration::from_secs(1), Duration::from_secs(8));
    for client in 0..1_100 {
        let mut operation = written(client, 0, Revision(3), 1);
        operation.invoked = Moment { at: Time(1), order: client + 1 };
        operation.ended = Moment { at: Time(2), order: 5_000 + client };
        checkers.histories.entry(named("a")).or_default().push(
            &operation,
            from_operation(&operation).expect("an answer it can get").expect("about one VM").1,
        );
    }
    let reason = checkers.finish_histories(Time(9)).unwrap_err();
    assert_eq!(
        reason,
        "cannot check the answers about VM a: 1100 operations on one object are open at once, at most 1024 are checked"
    );
    assert_eq!(checkers.violation(), None);
}

/// Feeds one violation of each kind.
#[test]
fn every_feed_reaches_its_checker() {
    use blixard_node::hypervisor::Run;
    use blixard_node::ids::{Epoch, VmId};
    let property = |feed: &dyn Fn(&mut Checkers)| {
        let mut checkers = Checkers::new(Duration(10), Duration::from_secs(8));
        checkers.on_host(NodeId(1), Resources { vcpus: 1, memory_mib: 64 });
        feed(&mut checkers);
        checkers.violation().map(|violation| violation.property)
    };
    let run = |vm, epoch| Run { vm: VmId(vm), epoch: Epoch(epoch) };
    let truth = |host, fact| Truth { at: Time(1), host: NodeId(host), fact };
    let started = |host, run, vcpus| {
        let resources = Resources { vcpus, memory_mib: 1 };
        truth(host, Fact::RunStarted { run, resources, local: Time(1), deadline: Time(9) })
    };
    let fed = |truths: &[Truth]| property(&|checkers| checkers.on_truth(truths));
    assert_eq!(fed(&[started(1, run(1, 1), 1)]), None);
    assert_eq!(fed(&[started(1, run(1, 1), 1), started(2, run(1, 2), 1)]), Some("single-run"));
    assert_eq!(fed(&[started(1, run(1, 1), 2)]), Some("capacity"));
    assert_eq!(fed(&[truth(1, Fact::DeadlineRaised { deadline: Time(1) })]), Some("leases"));
    assert_eq!(fed(&[truth(1, Fact::Purged { run: run(1, 1) })]), Some("volumes"));
    let executes = |artifact| truth(1, Fact::Executes { run: run(1, 1), artifact });
    assert_eq!(fed(&[executes(1), executes(2)]), Some("artifacts"));
    let granted = |checkers: &mut Checkers| {
        checkers.on_lease_granted(NodeId(1), Time(0), Duration(1));
        checkers.on_truth(&[truth(1, Fact::DeadlineRaised { deadline: Time(1) })]);
    };
    assert_eq!(property(&granted), None);
    let (one, mut two) = (Cluster::new(), Cluster::new());
    two.id = NodeId(2);
    let elected = |checkers: &mut Checkers| {
        for node in [&one, &two] {
            checkers.on_turn(Time(1), node, &[Event::BecameLeader { term: 7 }]);
        }
    };
    assert_eq!(property(&elected), Some("election-safety"));
    let restored = |checkers: &mut Checkers| {
        checkers.on_turn(Time(1), &one, &[applied(&one)]);
        let (revision, state_hash) = (one.state.revision, one.state.hash() ^ 1);
        checkers.on_turn(Time(1), &two, &[Event::Restored { revision, state_hash }]);
    };
    assert_eq!(property(&restored), Some("state-hash"));
    let mut other = Cluster::new();
    other.create("b", 1);
    let mut here = Cluster::new();
    here.create("a", 1);
    other.id = NodeId(2);
    let logs = |checkers: &mut Checkers| {
        checkers.on_open(Time(1), &here);
        checkers.on_open(Time(1), &other);
    };
    assert_eq!(property(&logs), Some("log-matching"));
    let past = |checkers: &mut Checkers| {
        checkers.on_turn(Time(1), &here, &[applied(&here)]);
        checkers.on_operation(&written(1, 1, Revision(9), 1));
    };
    assert_eq!(property(&past), Some("durability"));
    let lost = |checkers: &mut Checkers| {
        checkers.on_turn(Time(1), &here, &[applied(&here)]);
        checkers.durability.ended(&written(1, 1, Revision(9), 1));
        let _ = checkers.finish(Time(1), &[&here]);
    };
    assert_eq!(property(&lost), Some("durability"));
}
