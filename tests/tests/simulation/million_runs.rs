//! `scripts/million_runs.sh`, in a small repository whose simulator is a script.

use std::fs;
use std::process::Command;

use crate::root;

const LOG: &str = "docs/results/million-runs.tsv";

/// The simulator prints the summary in `$SUMMARY`.
const SET_UP: &str = r#"
    mkdir -p scripts docs/results src/node/src simulator/src tests/corpus tests/regressions
    touch src/node/src/lib.rs tests/corpus/00.toml tests/regressions/00.toml
    cp "$ROOT/scripts/million_runs.sh" scripts
    head -n 1 "$ROOT/docs/results/million-runs.tsv" >docs/results/million-runs.tsv
    printf '#!/bin/sh\necho "$PWD/simulator/src/main"\n' >scripts/fast_sim.sh
    printf '#!/bin/sh\necho "$SUMMARY"\n' >simulator/src/main
    chmod +x scripts/* simulator/src/main
    git init --quiet
"#;

struct Repository(tempfile::TempDir);

impl Repository {
    fn new() -> Option<Self> {
        if ["bash", "git", "flock"].iter().any(|tool| Command::new(tool).arg("--version").output().is_err()) {
            eprintln!("skipped: needs bash, git and flock");
            return None;
        }
        let repository = Self(tempfile::tempdir().expect("a temporary folder"));
        repository.commit(SET_UP);
        Some(repository)
    }

    /// The exit code of a command, and its output.
    fn run(&self, command: &str, summary: &str) -> (i32, String) {
        let mut shell = Command::new("bash");
        shell.args(["-ec", command]).current_dir(self.0.path()).env_clear();
        shell.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        let output = shell.env("ROOT", root()).env("SUMMARY", summary).output().expect("bash starts");
        let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        (output.status.code().unwrap_or(-1), text)
    }

    fn commit(&self, change: &str) {
        let commit = "git add --all; git -c user.name=a -c user.email=a@example.org commit --quiet -m change";
        assert_eq!(self.run(&format!("{change}\n{commit}"), ""), (0, String::new()));
    }

    /// Runs batches that each end with so many runs, and with the failures of these seeds.
    fn search(&self, batches: u64, runs: u64, seeds: &[u64]) -> (i32, String) {
        let reproduce =
            |seed| format!("reproduce   cargo sim --seed {seed} --scenario a/explored-{seed}.toml");
        let (failures, failed) = (seeds.iter().map(reproduce).collect::<Vec<_>>().join("\n"), seeds.len());
        let summary = format!("{failures}\nruns   {runs}\ninconclusive 10\nfailed   {failed}\ntrace   abcd");
        self.run(&format!("scripts/million_runs.sh --batches {batches}"), &summary)
    }

    /// The options of each batch in the log.
    fn options(&self) -> Vec<String> {
        let log = fs::read_to_string(self.0.path().join(LOG)).expect("the log exists");
        log.lines().skip(1).filter_map(|line| line.split('\t').nth(7).map(str::to_owned)).collect()
    }
}

#[track_caller]
fn assert_ends(result: (i32, String), code: i32, words: &str) {
    assert!(result.0 == code && result.1.trim_end().ends_with(words), "{result:?}");
}

#[track_caller]
fn assert_counts(result: (i32, String), code: i32, [held, inconclusive, failed, false_alarms]: [u64; 4]) {
    let runs = format!(": {held} of 1000000 runs held, {inconclusive} inconclusive");
    assert_ends(result, code, &format!("{runs}, {failed} failed, {false_alarms} of them false alarms"));
}

#[test]
fn batches_add_up_until_the_node_changes() {
    let Some(repository) = Repository::new() else { return };
    assert_counts(repository.search(2, 5_000, &[]), 0, [9_980, 20, 0, 0]);
    repository.commit("touch README.md");
    assert_counts(repository.search(2, 5_000, &[]), 0, [19_960, 40, 0, 0]);
    repository.commit("echo >>src/node/src/lib.rs");
    assert_counts(repository.search(1, 5_000, &[]), 0, [4_990, 10, 0, 0]);
    let different: std::collections::BTreeSet<_> = repository.options().into_iter().collect();
    assert_eq!(different.len(), 5, "{different:?}");
}

#[test]
fn search_keeps_the_simulator_of_its_commit() {
    let Some(repository) = Repository::new() else { return };
    assert_counts(repository.search(1, 5_000, &[]), 0, [4_990, 10, 0, 0]);
    repository.commit("echo 'echo runs 0' >>simulator/src/main");
    assert_counts(repository.search(1, 5_000, &[]), 0, [9_980, 20, 0, 0]);
    repository.commit("echo >>src/node/src/lib.rs");
    assert_ends(repository.search(1, 5_000, &[]), 2, "Run this script again.");
}

#[test]
fn failure_counts_until_the_same_node_has_a_regression_for_it() {
    let Some(repository) = Repository::new() else { return };
    assert_counts(repository.search(1, 5_000, &[7, 8]), 1, [4_988, 10, 2, 0]);
    assert_counts(repository.search(1, 5_000, &[]), 1, [9_978, 20, 2, 0]);
    repository.commit("touch tests/regressions/explored-{7,9}.toml");
    assert_counts(repository.search(0, 0, &[]), 1, [9_978, 20, 2, 1]);
    repository.commit("touch tests/regressions/explored-8.toml");
    assert_counts(repository.search(0, 0, &[]), 0, [9_978, 20, 2, 2]);
}

/// A mutation can keep the seed, and with it the name.
#[test]
fn regression_explains_only_one_failure_and_only_if_it_is_new() {
    let Some(repository) = Repository::new() else { return };
    repository.commit("touch tests/regressions/explored-7.toml");
    assert_counts(repository.search(1, 5_000, &[7, 8, 8]), 1, [4_987, 10, 3, 0]);
    repository.commit("touch tests/regressions/explored-8.toml");
    assert_counts(repository.search(0, 0, &[]), 1, [4_987, 10, 3, 1]);
}

#[test]
fn unfinished_batches_and_uncommitted_sources_do_not_count() {
    let Some(repository) = Repository::new() else { return };
    assert_ends(repository.search(1, 4_999, &[]), 2, "Run this script again.");
    repository.run("echo >>src/node/src/lib.rs", "");
    assert_ends(repository.search(1, 5_000, &[]), 2, "Commit them first:\n M src/node/src/lib.rs");
    assert_eq!(repository.options(), [""; 0]);
}

#[test]
fn count_begins_anew_on_request_and_continues_with_the_new_simulator() {
    let Some(repository) = Repository::new() else { return };
    assert_counts(repository.search(1, 5_000, &[7]), 1, [4_989, 10, 1, 0]);
    repository.commit("echo >>simulator/src/main");
    let summary = "runs 5000\ninconclusive 0\nfailed 0\ntrace abcd";
    assert_counts(repository.run("scripts/million_runs.sh --anew --batches 1", summary), 0, [5_000, 0, 0, 0]);
    assert_counts(repository.search(1, 5_000, &[]), 0, [9_990, 10, 0, 0]);
}
