//! Imports between modules of the simulator. They must not form a cycle.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use crate::root;
use crate::tree::{files, from_root};

/// Each module with the modules it may import.
const ARROWS: [(&str, &[&str]); 17] = [
    ("faulty_backend", &["scenario"]),
    ("scenario", &[]),
    ("trace", &["scenario"]),
    ("engine", &["scenario", "trace"]),
    ("backends", &["faulty_backend", "scenario", "engine"]),
    ("workload", &["scenario", "engine"]),
    ("checkers", &["trace", "backends", "workload"]),
    ("cluster", &["faulty_backend", "scenario", "trace", "engine", "backends", "workload", "checkers"]),
    ("custom_node", &["scenario", "trace", "engine", "workload", "checkers"]),
    ("runner", &["scenario", "trace", "engine"]),
    ("explain", &["scenario", "trace", "engine"]),
    ("forecast", &["scenario", "trace", "engine", "explain"]),
    ("incident", &["scenario", "trace", "engine", "backends", "checkers", "cluster", "forecast"]),
    ("output", &["scenario", "trace", "engine", "runner", "explain", "incident"]),
    ("report", &["trace", "engine", "output"]),
    ("exhaustive", &["engine"]),
    ("cli", &[]),
];

/// Modules of the node that the engine may use. They contain nothing specific to Blixard.
const ENGINE_USES: [&str; 4] = ["ids", "probes", "rng", "time"];

/// The code of a file without comments and tests.
fn code(text: &str) -> String {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    code.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

/// The names that follow `prefix` in the code.
fn names_after(code: &str, prefix: &str) -> BTreeSet<String> {
    let is_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let rest = code.split(prefix).skip(1);
    rest.map(|rest| rest.split(|letter| !is_name(letter)).next().unwrap_or_default().to_owned()).collect()
}

/// The files of each module, with their code.
fn modules() -> BTreeMap<String, Vec<(String, String)>> {
    let home = root().join("simulator/src");
    let mut modules: BTreeMap<String, Vec<(String, String)>> = BTreeMap::new();
    for path in files(&home, "rs") {
        let inside = path.strip_prefix(&home).expect("it is below").with_extension("");
        let mut parts = inside.iter().map(|part| part.to_string_lossy().into_owned());
        let module = parts.next().expect("a name");
        if !["lib", "main"].contains(&module.as_str()) && !parts.any(|part| part == "tests") {
            let text = fs::read_to_string(&path).expect("a source file");
            modules.entry(module).or_default().push((from_root(&path), code(&text)));
        }
    }
    modules
}

#[test]
fn imports_in_the_simulator_point_one_way() {
    let modules = modules();
    let names: Vec<&str> = ARROWS.iter().map(|(module, _)| *module).collect();
    assert_eq!(names.into_iter().collect::<BTreeSet<_>>(), modules.keys().map(String::as_str).collect());
    let mut against = Vec::new();
    for (module, allowed) in ARROWS {
        for (path, code) in &modules[module] {
            let imported = names_after(code, "crate::");
            let wrong = imported.iter().filter(|to| modules.contains_key(*to) && *to != module);
            against.extend(
                wrong.filter(|to| !allowed.contains(&to.as_str())).map(|to| format!("{path} -> {to}")),
            );
        }
    }
    assert_eq!(against, [""; 0]);
}

#[test]
fn engine_knows_nothing_of_blixard() {
    for (path, code) in &modules()["engine"] {
        let used = names_after(code, "blixard_node::");
        let unknown: Vec<_> = used.iter().filter(|name| !ENGINE_USES.contains(&name.as_str())).collect();
        assert!(unknown.is_empty() && !code.contains("blixard_runtime::"), "{path} uses {unknown:?}");
    }
}
