//! The page of promises has a line for each spec field, request and setting, and its checks exist.

use std::fs;
use std::path::Path;

use crate::root;
use crate::tree::files;

const PAGE: &str = "docs/results/promises.md";

fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The cells in one column of all tables whose header begins with `first`.
fn column(first: &str, number: usize) -> Vec<String> {
    let (page, header) = (read(PAGE), format!("| {first} |"));
    let tables = page.split("\n\n").filter(|block| block.starts_with(&header));
    let rows = tables.flat_map(|table| table.lines().skip(2));
    rows.map(|row| row.split('|').nth(number + 1).unwrap_or_default().trim().to_owned()).collect()
}

fn quoted(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

fn first_word(text: &str) -> &str {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next().unwrap_or_default()
}

/// The fields or variants of some types in a file of the node, such as `VmSpec::ports`.
fn members(file: &str, types: &[&str]) -> Vec<String> {
    let text = read(format!("src/node/src/{file}"));
    let mut found = Vec::new();
    for name in types {
        let start = ["struct", "enum"].iter().find_map(|kind| text.find(&format!("pub {kind} {name} {{")));
        let start = start.unwrap_or_else(|| panic!("{file} has no type {name}"));
        let body = text[start..].lines().take_while(|line| *line != "}");
        let lines = body.filter_map(|line| line.strip_prefix("    "));
        let words = lines.map(|line| first_word(line.trim_start_matches("pub ")));
        found.extend(words.filter(|word| !word.is_empty()).map(|word| format!("{name}::{word}")));
    }
    found
}

fn assert_listed(items: &[String], at_least: usize) {
    assert!(items.len() >= at_least, "only these items were found: {items:?}");
    let cells = column("item", 0);
    let listed: Vec<_> = cells.iter().flat_map(|cell| quoted(cell)).collect();
    let missing: Vec<_> = items.iter().filter(|item| !listed.contains(&item.as_str())).collect();
    assert!(missing.is_empty(), "add a line to {PAGE} for each of {missing:?}");
}

#[test]
fn each_spec_field_has_a_promise() {
    assert_listed(&members("spec.rs", &["VmSpec", "Resources", "Port"]), 14);
    assert_listed(&members("spec/scheduling.rs", &["Scheduling"]), 4);
    assert_listed(&members("spec/health.rs", &["HealthCheck"]), 3);
}

#[test]
fn each_request_and_command_has_a_promise() {
    assert_listed(&members("request.rs", &["Request", "Write", "Read"]), 24);
    assert_listed(&members("command.rs", &["Action"]), 12);
}

#[test]
fn each_rpc_has_a_promise() {
    let text: String = files(&root().join("proto"), "proto").iter().map(read).collect();
    let mut calls = Vec::new();
    for service in text.split("\nservice ").skip(1) {
        let lines = service.lines().filter_map(|line| line.trim_start().strip_prefix("rpc "));
        calls.extend(lines.map(|line| format!("{}.{}", first_word(service), first_word(line))));
    }
    assert_listed(&calls, 38);
}

#[test]
fn each_setting_has_a_promise() {
    let types = ["Settings", "LeaseTimes", "NodeConfig", "RaftConfig", "Limits"];
    assert_listed(&members("config.rs", &types), 34);
    assert_listed(&members("command.rs", &["HostSpec"]), 3);
    let options = [
        "src/blixard/src/cli/node.rs",
        "src/blixard/src/cli/dashboard_port.rs",
        "src/blixard/src/cli/image_store_args.rs",
        "src/blixard/src/cli/metrics_port.rs",
        "src/blixard/src/cli/record_args.rs",
    ]
    .map(read)
    .concat();
    let variables: Vec<_> = options.split("env = \"").skip(1).map(first_word).map(str::to_owned).collect();
    assert_listed(&variables, 20);
}

#[test]
fn named_properties_and_files_exist() {
    // The files that report each property: those in the last table, or the checker of that name.
    let homes: Vec<_> = column("property", 0).into_iter().zip(column("property", 1)).collect();
    let is_reported = |property: &str| {
        let rows = homes.iter().filter(|(names, _)| quoted(names).any(|name| name == property));
        let named = rows.flat_map(|(_, paths)| quoted(paths));
        let mut text: String = named.map(|path| read(format!("simulator/src/{path}"))).collect();
        let own = root().join(format!("simulator/src/checkers/{}.rs", property.replace('-', "_")));
        text.extend(fs::read_to_string(own));
        text.contains(&format!("\"{property}\""))
    };
    let cells = column("item", 2);
    assert!(cells.len() > 100, "only {} promises were found", cells.len());
    for cell in cells.iter().filter(|cell| *cell != "none") {
        for check in cell.split(", ").map(|check| check.trim_matches('`')) {
            let exists = if check.contains('/') { root().join(check).is_file() } else { is_reported(check) };
            assert!(exists, "{PAGE} names {check:?}, which is neither a file nor a property");
        }
    }
}
