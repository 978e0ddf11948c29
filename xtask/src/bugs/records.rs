//! Bugs of the node in the records of real clusters. The replay of an incident must violate a property,
//! and the version without the bug must decide differently.

use std::path::Path;
use std::process::Command;

use super::catalogue::Bug;
use super::simulator::{PROFILE, VARIABLE};
use crate::instrumented::Copy;
use crate::{parallel, print, tell};

const TEST: &str = "incidents::incident_is_explained_replayed_and_shrunk";
/// The number of clusters at a time. They mostly wait.
const CLUSTERS: usize = 4;

/// Runs the incident with the daemon and the simulator of `copy`, once for each bug. Returns whether all
/// were found.
pub(super) fn search(root: &Path, copy: &Copy, bugs: &[&Bug]) -> Result<bool, String> {
    let built = copy.programs(PROFILE, &["build", "-p", "blixard", "-p", "blixard-sim", "--bins"])?;
    let program =
        |name| built.iter().find(|path| path.ends_with(name)).ok_or(format!("cargo built no {name}"));
    let (daemon, simulator) = (program("blixard")?, program("blixard-sim")?);
    let found = parallel::map(CLUSTERS, bugs, |bug| {
        let mut test = Command::new("cargo");
        test.args(["test", "--locked", "--workspace", "--test", "real_processes", "--", "--exact", TEST]);
        test.env("BLIXARD_TEST_BINARY", daemon).env("BLIXARD_TEST_SIMULATOR", simulator);
        let output = test
            .env(VARIABLE, &bug.name)
            .current_dir(root)
            .output()
            .map_err(|why| format!("cargo: {why}"))?;
        let output = String::from_utf8_lossy(&output.stdout);
        let outcome = output.lines().find_map(|line| line.strip_prefix("outcome")).map(str::trim);
        let outcome = outcome.filter(|outcome| bug.breaks.iter().any(|property| outcome.contains(property)));
        let fork = output.lines().find(|line| line.contains("the versions part at"));
        let (name, parts) = (&bug.name, fork.unwrap_or("the version without the bug does NOT differ"));
        print(&format!("{name}: {}\n  {parts}\n", outcome.unwrap_or("NOT found")));
        let is_found = outcome.and(fork).is_some();
        if !is_found {
            tell(&output);
        }
        Ok(is_found)
    })?;
    Ok(!found.contains(&false))
}
