use std::collections::BTreeMap;

use super::facts::{Facts, Question};
use super::order::Run;
use super::properties::{Expected, check};
use super::search::Search;
use super::*;

fn options(name: &str, depth: usize) -> Options {
    let start = Start::ALL.iter().find(|start| start.name == name).unwrap();
    Options { start, nodes: 3, depth, crashes: 1, reduction: true, forgetful_disks: false }
}

type Outcomes = BTreeMap<([Facts; 3], Expected), u64>;

/// The number of orders that end with each input of the properties, and the number of final states.
fn outcomes(options: &Options) -> (Outcomes, usize) {
    let mut search = Search::new(options).unwrap();
    (0..options.depth).for_each(|_| assert!(search.deepen(), "{:?}", search.run.order));
    let mut outcomes = Outcomes::new();
    for (state, orders) in &search.frontier {
        let facts = state.histories.map(|history| search.run.model.histories.facts(history).clone());
        *outcomes.entry((facts, state.expected)).or_default() += orders;
    }
    (outcomes, search.frontier.len())
}

#[test]
fn reduction_reaches_the_same_outcomes_with_fewer_states() {
    for start in Start::ALL {
        let options = options(start.name, if start.name == "read" { 4 } else { 3 });
        let (reduced, full) = (outcomes(&options), outcomes(&Options { reduction: false, ..options }));
        assert!(reduced.0 == full.0 && reduced.0.len() > 1, "{}", start.name);
        assert!(reduced.1 < full.1, "{}: {} of {} states", start.name, reduced.1, full.1);
    }
}

#[test]
fn reads_before_and_after_an_acknowledgement_are_not_equivalent() {
    let mut run = Run::start(&options("read", 0)).unwrap();
    run.take_named("2:create-a,3:append-from-2").unwrap();
    let common = run.state;
    let [before, after] =
        ["1:list-again,2:append-ok-from-3", "2:append-ok-from-3,1:list-again"].map(|names| {
            run.state = common;
            run.take_named(names).unwrap();
            run.state
        });
    assert_eq!(before.histories, after.histories);
    assert_ne!(before, after);
}

#[test]
fn interrupted_write_is_lost_but_its_early_append_arrives() {
    let mut run = Run::start(&options("read", 0)).unwrap();
    run.take_named("2:create-a+crash,3:append-from-2").unwrap();
    assert_eq!(run.state.histories.map(|history| run.model.histories.facts(history).writes.len()), [0, 0, 1]);
}

#[test]
fn forgetful_disk_gives_a_shortest_counterexample_that_replays() {
    let options = Options { forgetful_disks: true, ..options("election", 4) };
    let Report { complete_depth, counterexample, .. } = search(&options).unwrap();
    assert_eq!((complete_depth, counterexample.names().as_str()), (Some(1), "1:crash,1:vote-request-from-2"));
    assert_eq!(replay(&options, &counterexample.names()).unwrap(), counterexample);
    assert_eq!(counterexample.violation.unwrap().message, "node 1 voted for nodes 1 and 2 in term 2");
    assert_eq!(search(&Options { crashes: 0, ..options }).unwrap().complete_depth, Some(4));
}

#[test]
fn replay_of_a_message_that_has_arrived_is_refused() {
    let error = replay(&options("write", 0), "2:append-from-1,2:append-from-1").unwrap_err();
    assert!(error.contains("is not possible") && error.contains("1:append-ok-from-2"), "{error}");
}

#[test]
fn each_property_reports_its_violation() {
    let property = |nodes: [&Facts; 3]| check(&nodes, &[Some([true, false]); 5]).err().map(|it| it.property);
    let answer = |question, value| Facts { answers: [(question, value)].into(), ..Facts::default() };
    let empty = Facts::default();
    for (question, expected) in [
        (Question::Leader { term: 2 }, "election-safety"),
        (Question::Entry { index: 2, term: 2 }, "log-matching"),
        (Question::Applied { index: 2 }, "state-machine-safety"),
        (Question::State { index: 2 }, "state-hash"),
        (Question::Acknowledged { vm: 0 }, "exactly-once"),
    ] {
        assert_eq!(property([&answer(question, 1), &answer(question, 2), &empty]), Some(expected));
    }
    let stored = Facts { log: [(2, (2, Some(0)))].into(), writes: [(2, 0)].into(), ..Facts::default() };
    let applied = Facts { applied: [((2, 2), 2)].into(), ..Facts::default() };
    for committed in [&applied, &answer(Question::Acknowledged { vm: 0 }, 2)] {
        assert_eq!(property([committed, &stored, &stored]), None);
        assert_eq!(property([committed, &stored, &empty]), Some("durability"));
    }
    assert_eq!(
        property([&Facts { leads: Some(3), ..applied }, &stored, &stored]),
        Some("leader-completeness")
    );
    let stale = Facts { replies: [(3, [false, true])].into(), ..Facts::default() };
    assert_eq!(property([&stale, &empty, &empty]), Some("real-time-order"));
}
