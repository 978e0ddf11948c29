//! The shipped scenarios: a few seeds of each, and their documentation.

use std::collections::BTreeMap;

use blixard_sim::cluster::Blixard;
use blixard_sim::engine::SystemUnderTest as _;
use blixard_sim::output;
use blixard_sim::runner::sweep::{Source, Sweep};
use blixard_sim::scenario::random;
use blixard_sim::scenario::{self, Scenario, Storage};

use crate::{load_all, root};

const PAGE: &str = "docs/extend/scenarios.md";

/// Seeds of each scenario.
const SEEDS: u64 = if cfg!(feature = "simulation") { 200 } else { 4 };
/// Seeds of scenarios with redb, which are slower.
const SEEDS_REDB: u64 = if cfg!(feature = "simulation") { 40 } else { 2 };
/// Seeds of random scenarios.
const SEEDS_RANDOM: u64 = if cfg!(feature = "simulation") { 1_000 } else { 8 };

fn shipped() -> BTreeMap<String, Scenario> {
    load_all("scenarios").into_iter().map(|scenario| (scenario.name.clone(), scenario)).collect()
}

/// Runs a scenario. Each of its faults must occur.
fn holds(name: &str) {
    let scenario = shipped().remove(name).unwrap_or_else(|| panic!("scenarios/{name}.toml is missing"));
    let seeds = if scenario.cluster.storage == Storage::Redb { SEEDS_REDB } else { SEEDS };
    let kinds: Vec<&str> = scenario.faults.iter().map(|fault| fault.kind.word()).collect();
    let swarm = scenario.run.swarm;
    let sweep = Sweep {
        scenarios: vec![(name.into(), Source::Fixed(Box::new(scenario)))],
        seeds: (0..seeds).into(),
        ..Sweep::default()
    };
    let totals = sweep.run(&Blixard::default(), &|_| {});
    assert_eq!(totals.runs, seeds);
    assert!(totals.failures == 0, "{}", output::sweep_summary(&sweep, &totals));
    assert!(totals.elections >= seeds, "every cluster has an election");
    for kind in kinds {
        assert!(swarm || totals.faults.contains_key(kind), "{name}: no fault {kind} in {seeds} seeds");
    }
}

macro_rules! scenarios {
    ($($test:ident = $name:literal),* $(,)?) => {
        $(#[test] fn $test() { holds($name); })*

        #[test]
        fn every_shipped_scenario_has_a_test_and_a_description() {
            let shipped = shipped();
            assert_eq!(shipped.keys().collect::<Vec<_>>(), [$($name),*]);
            for (name, scenario) in shipped {
                assert!(root().join(format!("scenarios/{name}.toml")).exists(), "{name} is not the file's name");
                assert!(!scenario.description.is_empty(), "{name} has no description");
            }
        }
    };
}

scenarios! {
    aimed = "aimed",
    bit_rot = "bit-rot",
    calm = "calm",
    churn = "churn",
    clock = "clock",
    crash = "crash",
    disk = "disk",
    elections = "elections",
    everything = "everything",
    flaky_network = "flaky-network",
    ghosts = "ghosts",
    greedy_guests = "greedy-guests",
    hypervisor = "hypervisor",
    isolate_leader = "isolate-leader",
    joining = "joining",
    leases = "leases",
    live_moves = "live-moves",
    mixed_versions = "mixed-versions",
    new_cluster = "new-cluster",
    partition = "partition",
    people = "people",
    rehearsals = "rehearsals",
    rollouts = "rollouts",
    slow_hosts = "slow-hosts",
    slow_links = "slow-links",
    strangers = "strangers",
    turnover = "turnover",
    volume_moves = "volume-moves",
}

/// `UPDATE_DOCS=1` generates the tables.
#[test]
fn every_key_is_documented() {
    const MARK: &str = "do not edit below. -->\n\n";
    let file = root().join(PAGE);
    let page = std::fs::read_to_string(&file).expect(PAGE);
    let (prose, tables) = page.split_once(MARK).expect("a mark before the tables");
    let reference = scenario::reference();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&file, format!("{prose}{MARK}{reference}")).expect(PAGE);
    } else {
        assert!(tables == reference, "{PAGE} is not up to date: run this test with UPDATE_DOCS=1");
    }
}

#[test]
fn written_scenario_is_read_as_the_same_scenario() {
    for (name, scenario) in shipped() {
        let text = scenario.to_toml();
        let read = Scenario::parse(&name, &text).unwrap_or_else(|problem| panic!("{problem}\n{text}"));
        assert_eq!(read, scenario, "{text}");
    }
}

#[test]
fn random_scenarios_have_no_violation() {
    let scenarios = vec![(random::NAME.to_owned(), Source::Drawn)];
    let sweep = Sweep { scenarios, seeds: (0..SEEDS_RANDOM).into(), ..Sweep::default() };
    let totals = sweep.run(&Blixard::default(), &|_| {});
    assert_eq!(totals.runs, SEEDS_RANDOM);
    assert!(totals.failures == 0, "{}", output::sweep_summary(&sweep, &totals));
    let drawn = random::draw(3);
    let written = Scenario::parse("drawn", &drawn.to_toml()).expect("a scenario");
    let run = |scenario| Blixard::default().run(scenario, 3, None).trace_hash;
    assert_eq!(run(&drawn), run(&written));
}

#[test]
fn documented_errors_are_those_of_the_parser() {
    let page = std::fs::read_to_string(root().join(PAGE)).expect(PAGE);
    let text = "name = \"mine\"\n\n[network]\n  latncy = \"1ms\"\n";
    let unknown = Scenario::parse("scenarios/mine.toml", text).expect_err("a wrong key").to_string();
    let text = "name = \"mine\"\n\n\n\n\n[run]\nwarmup = \"5\"\n";
    let unit = Scenario::parse("scenarios/mine.toml", text).expect_err("no unit").to_string();
    assert!(page.contains(&unknown) && page.contains(&unit), "{unknown}\n{unit}");
}
