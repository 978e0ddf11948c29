//! The instrumented simulator: `blixard-sim` with every bug of the catalogue in it, each behind a
//! switch.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::catalogue::{self, Bug};
use crate::instrumented::Copy;

/// Profile of `Cargo.toml` that it is built with.
pub(super) const PROFILE: &str = "injected";

/// Environment variable that names the bug that is on.
pub(super) const VARIABLE: &str = "BLIXARD_BUG";

/// A built simulator. No bug is on unless a call names one.
#[derive(Debug)]
pub(super) struct Simulator {
    program: PathBuf,
    /// Folder that it runs in, which holds the shipped scenarios.
    tree: PathBuf,
    /// Further options for each guided search.
    explore_options: Vec<String>,
}

/// A run of a sweep.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Run {
    pub(super) seed: u64,
    #[serde(default)]
    pub(super) failed: bool,
    /// The scenario's name on the command line.
    #[serde(default)]
    pub(super) file: String,
    /// The mutation or other source of the run, if the search was guided.
    pub(super) origin: Option<String>,
    pub(super) violation: Option<Violation>,
}

/// The runs up to the first failure.
#[derive(Debug)]
pub(super) struct Attempt {
    /// The first seed that is left.
    pub(super) end: u64,
    pub(super) failure: Option<Run>,
    pub(super) cpu_ms: u64,
}

/// A violated property.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Violation {
    pub(super) property: String,
    pub(super) message: String,
}

/// The size of a shrunk run.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Shrunk {
    pub(super) faults: u64,
    pub(super) operations: u64,
    pub(super) hosts: u64,
    /// The time was over before the search was.
    pub(super) cut_short: bool,
    file: PathBuf,
}

/// A copy of the checkout at `root`, below `work`, to which the edits of all `bugs` are applied.
pub(super) fn with_bugs(root: &Path, work: &Path, bugs: &[Bug]) -> Result<Copy, String> {
    let copy = Copy::new(root, work);
    let mut sources = catalogue::edited(bugs, |file| copy.original(file))?;
    let crates: BTreeSet<String> =
        sources.keys().filter_map(|file| Some(file.split_once("/src/")?.0.to_owned())).collect();
    let names: BTreeSet<&str> =
        bugs.iter().filter(|bug| !bug.edit.is_empty()).map(|bug| bug.name.as_str()).collect();
    for folder in crates {
        let lib = format!("{folder}/src/lib.rs");
        let text = sources.remove(&lib).map_or_else(|| copy.original(&lib), Ok)?;
        sources.insert(lib, format!("{text}\nmod injected;\n"));
        sources.insert(format!("{folder}/src/injected.rs"), switch(&names));
    }
    copy.refresh(&sources.keys().map(Path::new).collect())?;
    for (file, text) in &sources {
        copy.write(file, text)?;
    }
    Ok(copy)
}

impl Simulator {
    /// Builds it from the result of [`with_bugs`].
    pub(super) fn build(copy: &Copy) -> Result<Self, String> {
        let built = copy.programs(PROFILE, &["build", "-p", "blixard-sim", "--bin", "blixard-sim"]);
        let built =
            built.map_err(|why| format!("the copy in {} does not build:\n{why}", copy.tree().display()))?;
        let program = built.into_iter().next().ok_or("cargo built no blixard-sim")?;
        Ok(Self { program, tree: copy.tree(), explore_options: Vec::new() })
    }

    pub(super) fn exploring_with(self, options: &[String]) -> Self {
        Self { explore_options: options.to_vec(), ..self }
    }

    /// The command line that shows a find again.
    pub(super) fn reproduce(&self, bug: &Bug, scenario: &str, seed: u64) -> String {
        let program = self.program.display();
        match bug.edit.is_empty() {
            true => format!("{program} --scenario {scenario} --seed {seed} --faulty-backend {}", bug.name),
            false => format!("{VARIABLE}={} {program} --scenario {scenario} --seed {seed}", bug.name),
        }
    }

    /// Runs seeds in their order up to the first that fails, and begins none after `time_ms` of CPU time.
    pub(super) fn sweep(
        &self,
        bugs: &[&Bug],
        scenario: &str,
        seeds: &Range<u64>,
        time_ms: u64,
    ) -> Result<Attempt, String> {
        let range = format!("{}..{}", seeds.start, seeds.end);
        let arguments = ["sweep", "--scenario", scenario, "--seeds", &range];
        let more = ["--max-failures", "1", "--jobs", "1", "--no-history", "--json"];
        let (output, cpu_ms) = self.run_for(time_ms, bugs, &[&arguments[..], &more].concat())?;
        let runs: Vec<Run> = lines(&output, "run")?;
        let end = seeds.start + runs.len() as u64;
        let failure = runs
            .into_iter()
            .find(|run| run.failed || run.violation.is_some())
            .map(|run| Run { file: scenario.into(), ..run });
        Ok(Attempt { end, failure, cpu_ms })
    }

    /// The same for a guided search with the first of `seeds`, and as many runs as there are seeds. It continues
    /// the search whose state is in the folder `state`.
    pub(super) fn explore(
        &self,
        bugs: &[&Bug],
        seeds: &Range<u64>,
        (state, jobs): (&Path, usize),
        time_ms: u64,
    ) -> Result<Attempt, String> {
        #[derive(Deserialize)]
        struct Summary {
            runs: u64,
        }
        let (seed, runs) = (seeds.start.to_string(), (seeds.end - seeds.start).to_string());
        let name = bugs.first().map_or("", |bug| &bug.name);
        let folder = self.tree.with_file_name("explored").join(name).display().to_string();
        let state = state.join("state.json").display().to_string();
        let arguments = ["explore", "--seed", &seed, "--runs", &runs, "--state", &state];
        let more = ["--artifacts", &folder, "--jobs", &jobs.to_string(), "--json"];
        let options: Vec<&str> = self.explore_options.iter().map(String::as_str).collect();
        let (output, cpu_ms) = self.run_for(time_ms, bugs, &[&arguments[..], &more, &options].concat())?;
        let runs: u64 = lines(&output, "summary")?.iter().map(|summary: &Summary| summary.runs).sum();
        Ok(Attempt { end: seeds.start + runs, failure: lines(&output, "failure")?.pop(), cpu_ms })
    }

    /// Whether a seed holds without any bug.
    pub(super) fn holds(&self, scenario: &str, seed: u64) -> Result<bool, String> {
        const INCONCLUSIVE: i32 = 5;
        let output = self.run(None, &["--scenario", scenario, "--seed", &seed.to_string()])?;
        Ok(matches!(output.status.code(), Some(0 | INCONCLUSIVE)))
    }

    /// The explanation of a run's violation, a line for each step.
    pub(super) fn explanation(&self, bug: &Bug, scenario: &str, seed: u64) -> Result<String, String> {
        #[derive(Deserialize)]
        struct Explained {
            explanation: Option<Vec<Step>>,
        }
        #[derive(Deserialize)]
        struct Step {
            text: String,
        }
        let seed = seed.to_string();
        let output = self.run(Some(bug), &["--scenario", scenario, "--seed", &seed, "--json"])?;
        let explained: Explained = serde_json::from_slice(&output.stdout)
            .map_err(|why| format!("{}: unexpected output: {why}", self.program.display()))?;
        let steps = explained.explanation.unwrap_or_default();
        Ok(steps.into_iter().map(|step| step.text + "\n").collect())
    }

    /// Shrinks a drawn run for at most `time`, and keeps it in `folder`.
    pub(super) fn shrink(
        &self,
        bug: &Bug,
        (scenario, seed): (&str, u64),
        time: &str,
        folder: &Path,
    ) -> Result<Shrunk, String> {
        let seeds = format!("{seed}..{}", seed + 1);
        let folder = folder.display().to_string();
        let arguments =
            ["sweep", "--scenario", scenario, "--seeds", &seeds, "--jobs", "1", "--no-history", "--json"];
        let more = ["--shrink", "--shrink-time", time, "--artifacts", &folder];
        let output = self.run(Some(bug), &[&arguments[..], &more].concat())?;
        let shrunk = lines(&output, "shrunk")?.into_iter().next();
        shrunk.ok_or_else(|| format!("seed {seed} of {} was not shrunk", bug.name))
    }

    /// Whether the file of a shrunk run gives the recorded run again.
    pub(super) fn replays(&self, bug: &Bug, shrunk: &Shrunk) -> Result<bool, String> {
        let file = shrunk.file.display().to_string();
        let output = self.run(Some(bug), &["replay", &file])?;
        let text = String::from_utf8_lossy(&output.stdout);
        Ok(text.lines().any(|line| line.starts_with("replay ") && line.ends_with(" same events as recorded")))
    }

    fn run(&self, bug: Option<&Bug>, arguments: &[&str]) -> Result<Output, String> {
        Ok(self.run_for(u64::MAX, bug.as_slice(), arguments)?.0)
    }

    fn run_for(&self, cpu_ms: u64, bugs: &[&Bug], arguments: &[&str]) -> Result<(Output, u64), String> {
        /// The simulator needs some time before it handles signals.
        const SHORTEST_MS: u64 = 500;
        let mut command = Command::new(&self.program);
        let (backends, edits): (Vec<&Bug>, Vec<&Bug>) = bugs.iter().partition(|bug| bug.edit.is_empty());
        let names: Vec<&str> = edits.iter().map(|bug| bug.name.as_str()).collect();
        command.args(arguments).current_dir(&self.tree).env(VARIABLE, names.join(","));
        command.args(backends.iter().flat_map(|bug| ["--faulty-backend", &bug.name]));
        let (output, used_ms) = super::cpu_limit::output(&mut command, cpu_ms.max(SHORTEST_MS))
            .map_err(|why| format!("{}: {why}", self.program.display()))?;
        const USAGE: i32 = 2;
        match output.status.code() {
            Some(code) if code != USAGE => Ok((output, used_ms)),
            _ => Err(format!("{command:?}: {}\n{}", output.status, String::from_utf8_lossy(&output.stderr))),
        }
    }
}

/// The objects of one type among the JSON lines of a sweep.
fn lines<T: DeserializeOwned>(output: &Output, kind: &str) -> Result<Vec<T>, String> {
    let mut found = Vec::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let unexpected = |why| format!("unexpected output of the simulator: {why}: {line}");
        let object: BTreeMap<String, serde_json::Value> = serde_json::from_str(line).map_err(unexpected)?;
        if object.get("type").is_some_and(|is| is == kind) {
            found.push(serde_json::from_str(line).map_err(unexpected)?);
        }
    }
    Ok(found)
}

/// The module `injected` of each instrumented crate. A name that the build does not know ends the
/// process.
fn switch(names: &BTreeSet<&str>) -> String {
    format!(
        r#"//! Whether an injected bug is on: one of those that the environment variable `{VARIABLE}` names.

use std::sync::LazyLock;

const NAMES: &[&str] = &{names:?};

static ON: LazyLock<Vec<String>> = LazyLock::new(|| {{
    let names = std::env::var("{VARIABLE}").unwrap_or_default();
    let names: Vec<_> = names.split_terminator(',').map(String::from).collect();
    if let Some(name) = names.iter().find(|name| !NAMES.contains(&name.as_str())) {{
        eprintln!("{VARIABLE}: this build has no bug {{name:?}}");
        std::process::exit(2);
    }}
    names
}});

#[inline]
pub(crate) fn is(name: &str) -> bool {{
    ON.iter().any(|on| on == name)
}}
"#,
        names = names.iter().collect::<Vec<_>>(),
    )
}
