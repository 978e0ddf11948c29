//! Random scenarios with proptest. The simulator shrinks a failed case.
//!
//! The cases are always the same. `PROPTEST_CASES` sets their number. Cases that have failed before
//! are in `proptest-regressions/`, and run first.

use blixard_node::time::Duration;
use blixard_sim::cluster::Blixard;
use blixard_sim::engine::SystemUnderTest as _;
use blixard_sim::faulty_backend::FaultyBackend;
use blixard_sim::output;
use blixard_sim::runner::shrink::Case;
use blixard_sim::runner::strategy::Cases;
use blixard_sim::scenario::random;
use blixard_sim::scenario::{Outcome, Scenario};
use proptest::test_runner::{
    Config, FileFailurePersistence, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner,
};

const CASES: u32 = if cfg!(feature = "simulation") { 2_000 } else { 8 };
/// The most runs while a case is shrunk.
const SHRINK_ITERS_MAX: u32 = 4_000;
const FAILED_CASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/proptest-regressions/property.txt");

/// A random scenario with a short duration.
fn draw(seed: u64) -> Scenario {
    let mut scenario = random::draw(seed);
    scenario.run.duration = Duration::from_secs(40);
    scenario
}

fn runner(cases: u32, keep_failures: bool) -> TestRunner {
    // proptest reads the variable itself.
    let set = std::env::var_os("PROPTEST_CASES").map(|_| Config::default().cases);
    let persistence = || Box::new(FileFailurePersistence::Direct(FAILED_CASES)) as Box<_>;
    let config = Config {
        cases: set.unwrap_or(cases),
        max_shrink_iters: SHRINK_ITERS_MAX,
        failure_persistence: keep_failures.then(persistence),
        ..Config::default()
    };
    TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha))
}

fn holds(subject: Blixard, case: &Case) -> Result<(), TestCaseError> {
    let report = subject.run(&case.scenario, case.seed, None);
    match report.outcome {
        Outcome::Held | Outcome::Inconclusive => Ok(()),
        _ => Err(TestCaseError::fail(output::summary(&report, "drawn", &[]))),
    }
}

#[test]
fn random_scenarios_have_no_violation() {
    let node = Blixard::default();
    let result = runner(CASES, true).run(&Cases::drawn(node, draw), |case| holds(node, &case));
    if let Err(error) = result {
        panic!("{error}");
    }
}

/// A disk that ignores syncs fails a case, and shrinking leaves only a few faults.
#[test]
#[cfg_attr(
    not(feature = "simulation"),
    ignore = "takes minutes in a debug build; the nightly workflow runs it in a release build"
)]
fn failure_is_shrunk_to_few_faults() {
    let faulty = Blixard(Some(FaultyBackend::LyingSync));
    let result = runner(200, false).run(&Cases::drawn(faulty, draw), |case| holds(faulty, &case));
    match result {
        Err(TestError::Fail(why, case)) => {
            let faults = case.scenario.faults.len();
            assert!((1..=3).contains(&faults), "{faults} faults are left: {why}\n{case:?}");
            assert!(case.scenario.operations.len() <= 5, "{case:?}");
        }
        other => panic!("the faulty disk was not found: {other:?}"),
    }
}
