//! Tests that run Blixard in its simulator. With the feature `simulation` they run many more seeds.

mod determinism;
mod million_runs;
mod property;
mod regressions;
mod scenarios;

use std::path::{Path, PathBuf};

use blixard_sim::scenario::{self, Scenario};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn load(file: &Path) -> Scenario {
    let text = std::fs::read_to_string(file).expect("the scenario can be read");
    Scenario::parse(&file.display().to_string(), &text).unwrap_or_else(|problem| panic!("{problem}"))
}

/// The scenarios in a folder of the repository, ordered by name.
fn load_all(folder: &str) -> Vec<Scenario> {
    let files = scenario::find_all(&root().join(folder).display().to_string());
    files.expect("the folder can be listed").iter().map(|file| load(file)).collect()
}
