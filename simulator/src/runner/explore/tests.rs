use super::*;
use crate::trace::Sink;

/// A system whose features are the kinds of its faults. It panics in one of so many seeds.
struct Fake(u64);

impl SystemUnderTest for Fake {
    fn run(&self, scenario: &Scenario, seed: u64, _: Option<&mut dyn Sink>) -> Report {
        assert!(seed % self.0 != 1, "an injected bug");
        let mut report = Report { trace_hash: seed, ..Report::default() };
        report.counts.reached = scenario.faults.iter().map(|fault| ("fault", fault.kind.word())).collect();
        report.outcome = if seed.is_multiple_of(4) { Outcome::Inconclusive } else { Outcome::Held };
        report
    }
}

fn after(mut search: Search, runs: u64, jobs: usize) -> Search {
    assert!(search.run(&Fake(1), jobs, &mut |search| search.runs() < runs, &|_| {}).is_none());
    search
}

#[test]
fn search_is_the_same_on_any_number_of_threads_and_after_a_break() {
    let whole = after(Search::new(7, Vec::new()), 120, 1);
    let saved = serde_json::to_string(&after(Search::new(7, Vec::new()), 50, 3)).unwrap();
    assert!(whole == after(Search::from_json(&saved).unwrap(), 120, 8));
    assert!(!whole.corpus().eq(after(Search::new(8, Vec::new()), 120, 1).corpus()));
    assert!(Search::from_json(&saved.replacen("[run]", "[walk]", 1)).is_err());
}

#[test]
fn trace_hash_covers_every_run() {
    let search = after(Search::new(7, Vec::new()), 5, 2);
    let changed = Search { trace_hash: search.trace_hash() + 1, ..search.clone() };
    assert_ne!(after(changed, 9, 2).trace_hash(), after(search.clone(), 9, 2).trace_hash());
    assert_ne!(after(Search::new(8, Vec::new()), 5, 2).trace_hash(), search.trace_hash());
}

#[test]
fn search_returns_each_failure_once_with_its_seed() {
    let mut search = Search::new(7, Vec::new());
    let [first, second] =
        [1, 4].map(|jobs| search.run(&Fake(10), jobs, &mut |_| true, &|_| {}).unwrap().scenario);
    assert_eq!((first.seed.unwrap() % 10, first.expect.outcome), (1, Outcome::Safety));
    assert_ne!(first.seed, second.seed);
}

#[test]
fn run_does_not_inherit_the_expected_result_of_its_parent() {
    let mut parent = parsed(REHEARSALS);
    parent.expect.outcome = Outcome::Inconclusive;
    let search = Search::new(7, vec![parent]);
    assert_eq!(parsed(&search.next[0].scenario).expect.outcome, Outcome::Held);
}

#[test]
fn parts_that_are_turned_off_give_no_runs() {
    let origins =
        |parts| Vec::from_iter(after(Search::new(7, Vec::new()).without(parts), 80, 2).origins.into_keys());
    assert_eq!(origins(&[Part::Feedback]), ["random", "rehearsals"]);
    assert_eq!(origins(&[Part::Mutations, Part::Rehearsals]), ["new seed", "random"]);
}

#[test]
fn inconclusive_runs_are_counted_but_are_no_failures() {
    let search = after(Search::new(7, Vec::new()), 80, 2);
    assert!((10..30).contains(&search.inconclusive()), "{} runs", search.inconclusive());
    assert_eq!(search.failures(), 0);
}

#[test]
fn half_of_the_runs_are_rehearsals_and_stay_out_of_the_corpus() {
    let search = after(Search::new(7, Vec::new()), 120, 2);
    let Yield { runs, kept } = search.origins()["rehearsals"];
    assert!((45..75).contains(&runs), "{runs} runs");
    assert_eq!(kept, 0);
    let planned = search.next.iter().find(|next| next.origin == "rehearsals").unwrap();
    assert!(parsed(&planned.scenario).run.rehearsals > random::draw(1).run.rehearsals);
}
