//! `scripts/million_runs.sh`, in a small repository whose simulator is a script.

use std::fs;
use std::process::Command;

use crate::root;

const LOG: &str = "docs/results/million-runs.tsv";

/// The simulator prints the summary in `$SUMMARY`.
const SET_UP: &str = r#"
    mkdir -p scripts docs/results src/node/src tests/corpus tests/regressions
    touch src/node/src/lib.rs tests/corpus/00.toml tests/regressions/00.toml
    cp "$ROOT/scripts/million_runs.sh" scripts
    head -n 1 "$ROOT/docs/results/million-runs.tsv" >docs/results/million-runs.tsv
    printf '#!/bin/sh\necho simulator\n' >scripts/fast_sim.sh
    printf '#!/bin/sh\necho "$SUMMARY"\n' >simulator
    chmod +x scripts/* simulator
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

    /// Runs batches that each end with so many runs and failures.
    fn search(&self, batches: u64, runs: u64, failed: u64) -> (i32, String) {
        let summary = format!("runs   {runs}\ninconclusive 10\nfailed   {failed}\ntrace   abcd");
        self.run(&format!("scripts/million_runs.sh --batches {batches}"), &summary)
    }

    /// The options of each batch in the log.
    fn options(&self) -> Vec<String> {
        let log = fs::read_to_string(self.0.path().join(LOG)).expect("the log exists");
        log.lines().skip(1).filter_map(|line| line.rsplit('\t').next().map(str::to_owned)).collect()
    }
}

#[track_caller]
fn assert_ends(result: (i32, String), code: i32, words: &str) {
    assert!(result.0 == code && result.1.trim_end().ends_with(words), "{result:?}");
}

#[test]
fn batches_add_up_until_the_node_changes() {
    let Some(repository) = Repository::new() else { return };
    assert_ends(repository.search(2, 5_000, 0), 0, ": 9980 of 1000000 runs held, 20 inconclusive, 0 failed");
    repository.commit("touch README.md");
    assert_ends(repository.search(2, 5_000, 0), 0, ": 19960 of 1000000 runs held, 40 inconclusive, 0 failed");
    repository.commit("echo >>src/node/src/lib.rs");
    assert_ends(repository.search(1, 5_000, 0), 0, ": 4990 of 1000000 runs held, 10 inconclusive, 0 failed");
    let different: std::collections::BTreeSet<_> = repository.options().into_iter().collect();
    assert_eq!(different.len(), 5, "{different:?}");
}

#[test]
fn failure_counts_against_its_sources_for_good() {
    let Some(repository) = Repository::new() else { return };
    assert_ends(repository.search(1, 5_000, 1), 1, ": 4989 of 1000000 runs held, 10 inconclusive, 1 failed");
    assert_ends(repository.search(1, 5_000, 0), 1, ": 9979 of 1000000 runs held, 20 inconclusive, 1 failed");
}

#[test]
fn unfinished_batches_and_uncommitted_sources_do_not_count() {
    let Some(repository) = Repository::new() else { return };
    assert_ends(repository.search(1, 4_999, 0), 2, "Run this script again.");
    repository.run("echo >>src/node/src/lib.rs", "");
    assert_ends(repository.search(1, 5_000, 0), 2, "Commit them first:\n M src/node/src/lib.rs");
    assert_eq!(repository.options(), [""; 0]);
}
