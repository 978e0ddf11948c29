//! Modules of the crate `blixard` import each other in one direction only.

use crate::root;
use crate::tree::files;

/// All modules, lowest layer first. A module may import modules of its own layer and of lower ones.
const LAYERS: [&[&str]; 8] = [
    &["allocator", "hypervisor", "metrics", "operators", "recorder", "supervise", "watchdog"],
    &["net"],
    &["mailbox"],
    &["api"],
    &["discovery", "private_network"],
    &["daemon"],
    &["doctor"],
    &["cli"],
];

fn layer(module: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.contains(&module))
}

/// The imports in `text`, a source of `module`, from a higher layer or from an unknown module.
fn wrong_imports(module: &str, text: &str) -> Vec<String> {
    let end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    let imports = text.split("crate::").skip(1).map(|rest| rest.split(end).next().unwrap_or_default());
    let wrong = imports.filter(|import| layer(import).is_none_or(|import| Some(import) > layer(module)));
    wrong.map(|import| format!("{module} imports {import}")).collect()
}

#[test]
fn modules_import_only_lower_layers() {
    let folder = root().join("src/blixard/src");
    let mut found = Vec::new();
    for file in files(&folder, "rs") {
        let path = file.strip_prefix(&folder).expect("below the folder").with_extension("");
        let module = path.iter().next().unwrap_or_default().to_string_lossy().into_owned();
        if ["lib", "main"].contains(&module.as_str()) {
            continue;
        }
        assert!(layer(&module).is_some(), "add the module {module} to LAYERS");
        let text = std::fs::read_to_string(&file).expect("a source file is readable");
        found.extend(wrong_imports(&module, &text));
    }
    assert_eq!(found, [""; 0], "LAYERS has the order");
}

#[test]
fn import_of_a_higher_layer_is_reported() {
    let text = "use crate::net::Peers;\nuse crate::daemon::Config;\nuse crate::{api, cli};\n";
    assert_eq!(wrong_imports("api", text), ["api imports daemon", "api imports "]);
    assert_eq!(wrong_imports("supervise", "crate::hypervisor::tool::find()"), [""; 0]);
}
