//! Dependencies between crates. The pure crates must not depend on an async runtime or a transport,
//! directly or indirectly.

use std::collections::{BTreeMap, BTreeSet};

use cargo_metadata::{DependencyKind, MetadataCommand};

use crate::root;

/// Each crate of the workspace, with the crates of the workspace that it may depend on.
const ALLOWED: [(&str, &[&str]); 11] = [
    ("blixard-node", &[]),
    ("blixard-runtime", &["blixard-node"]),
    ("blixard-proto", &["blixard-node"]),
    ("blixard-toml", &[]),
    ("blixard-sim", &["blixard-node", "blixard-runtime", "blixard-toml"]),
    ("blixard", &["blixard-node", "blixard-runtime", "blixard-proto", "blixard-sim", "blixard-toml"]),
    ("xtask", &["blixard-sim"]),
    ("replicated-counter", &["blixard-sim"]),
    ("blixard-bench", &["blixard", "blixard-node", "blixard-proto", "blixard-runtime"]),
    ("blixard-fuzz", &["blixard", "blixard-node", "blixard-proto"]),
    ("blixard-tests", &["blixard", "blixard-node", "blixard-proto", "blixard-runtime", "blixard-sim"]),
];

/// Crates that run in the simulator.
const PURE: [&str; 3] = ["blixard-node", "blixard-runtime", "blixard-sim"];

/// Crates that they must not depend on. A `*` stands for any ending.
const FORBIDDEN: [&str; 10] =
    ["tokio*", "tonic*", "madsim*", "hyper*", "h2", "mio", "smol", "async-std", "turmoil", "reqwest"];

/// Dependencies of all crates. Versions of a crate are not distinguished.
#[derive(Debug, Default)]
struct Graph {
    /// Crates of the workspace.
    members: BTreeSet<String>,
    /// Dependencies that are linked into a crate.
    normal: BTreeMap<String, BTreeSet<String>>,
    /// Dependencies of build scripts and tests.
    other: BTreeMap<String, BTreeSet<String>>,
}

impl Graph {
    fn of_workspace() -> Self {
        let manifest = root().join("Cargo.toml");
        let metadata = MetadataCommand::new()
            .manifest_path(manifest)
            .other_options(vec!["--locked".to_owned(), "--all-features".to_owned()])
            .exec()
            .expect("cargo metadata describes the workspace");
        let name = |id| metadata[id].name.to_string();
        let resolve = metadata.resolve.as_ref().expect("cargo metadata resolves dependencies");
        let mut graph = Self::default();
        graph.members.extend(metadata.workspace_members.iter().map(name));
        for node in &resolve.nodes {
            for dependency in &node.deps {
                for kind in &dependency.dep_kinds {
                    let linked = kind.kind == DependencyKind::Normal;
                    graph.add(&name(&node.id), &name(&dependency.pkg), linked);
                }
            }
        }
        graph
    }

    fn add(&mut self, from: &str, to: &str, linked: bool) {
        let dependencies = if linked { &mut self.normal } else { &mut self.other };
        dependencies.entry(from.to_owned()).or_default().insert(to.to_owned());
    }

    /// Forbidden crates that are linked into `from`, each with the path of dependencies to it.
    fn forbidden_below(&self, from: &str) -> Vec<String> {
        let mut paths = BTreeMap::from([(from.to_owned(), from.to_owned())]);
        let mut left = vec![from.to_owned()];
        let mut found = Vec::new();
        while let Some(at) = left.pop() {
            for to in self.normal.get(&at).into_iter().flatten() {
                if paths.contains_key(to) {
                    continue;
                }
                let path = format!("{} -> {to}", paths[&at]);
                if FORBIDDEN.iter().any(|pattern| matches(pattern, to)) {
                    found.push(path.clone());
                }
                paths.insert(to.clone(), path);
                left.push(to.clone());
            }
        }
        found
    }

    /// Dependencies within the workspace, and crates of the workspace, that [`ALLOWED`] does not
    /// list.
    fn not_allowed(&self) -> Vec<String> {
        let mut found = Vec::new();
        for from in &self.members {
            let Some((_, allowed)) = ALLOWED.iter().find(|(name, _)| name == from) else {
                found.push(format!("{from} is not listed"));
                continue;
            };
            let all = [&self.normal, &self.other].into_iter().filter_map(|edges| edges.get(from)).flatten();
            let within = all.filter(|to| self.members.contains(*to) && *to != from);
            let wrong = within.filter(|to| !allowed.contains(&to.as_str()));
            found.extend(wrong.map(|to| format!("{from} -> {to}")));
        }
        found
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(begin) => name.starts_with(begin),
        None => name == pattern,
    }
}

#[test]
fn crates_depend_on_listed_crates_only() {
    let graph = Graph::of_workspace();
    assert_eq!(graph.members.len(), ALLOWED.len(), "the list contains crates that no longer exist");
    assert_eq!(graph.not_allowed(), [""; 0]);
}

#[test]
fn pure_crates_do_not_depend_on_async_runtimes_or_transports() {
    let graph = Graph::of_workspace();
    for pure in PURE {
        assert_eq!(graph.forbidden_below(pure), [""; 0]);
    }
    // The daemon depends on them, so the search must find them there.
    let daemon = graph.forbidden_below("blixard").join("\n");
    assert!(daemon.contains("-> tonic") && daemon.contains("-> tokio"), "{daemon}");
}

fn graph_of(edges: &[(&str, &str, bool)]) -> Graph {
    let mut graph = Graph::default();
    graph.members.extend(ALLOWED.iter().map(|(name, _)| (*name).to_owned()));
    edges.iter().for_each(|(from, to, linked)| graph.add(from, to, *linked));
    graph
}

#[test]
fn indirect_dependency_on_a_transport_is_found() {
    let graph = graph_of(&[
        ("blixard-sim", "blixard-node", true),
        ("blixard-node", "raft", true),
        ("raft", "some-logger", true),
        ("some-logger", "tokio-util", true),
        // Only linked into a build script.
        ("raft", "tonic-build", false),
        ("tonic-build", "tokio", true),
    ]);
    let path = "blixard-sim -> blixard-node -> raft -> some-logger -> tokio-util";
    assert_eq!(graph.forbidden_below("blixard-sim"), [path]);
}

#[test]
fn dependency_that_is_not_listed_is_found_even_if_only_tests_need_it() {
    let mut graph = graph_of(&[
        ("blixard-runtime", "blixard-node", true),
        ("blixard-node", "blixard-runtime", false),
        ("blixard-sim", "blixard-proto", true),
    ]);
    graph.members.insert("blixard-extras".to_owned());
    assert_eq!(
        graph.not_allowed(),
        ["blixard-extras is not listed", "blixard-node -> blixard-runtime", "blixard-sim -> blixard-proto"]
    );
}
