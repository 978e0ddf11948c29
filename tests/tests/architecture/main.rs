//! Rules that the compiler does not check: dependencies between crates and modules, and rules for
//! the files of the repository.

mod crates;
mod modules;
mod promises;
mod simulator;
mod tree;

use std::path::{Path, PathBuf};

/// The root of the repository.
fn root() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    root.canonicalize().expect("the repository still exists")
}
