//! The programs of this repository, as the tests run them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::SystemTime;

/// The program `blixard`, or the one that `BLIXARD_TEST_BINARY` names.
///
/// # Panics
/// When it cannot be built.
pub fn blixard() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    let set = || std::env::var_os("BLIXARD_TEST_BINARY").map(PathBuf::from);
    PROGRAM.get_or_init(|| set().unwrap_or_else(|| program("blixard")))
}

/// The program `blixard-sim`, or the one that `BLIXARD_TEST_SIMULATOR` names.
///
/// # Panics
/// When it cannot be built.
#[must_use]
pub fn simulator() -> PathBuf {
    std::env::var_os("BLIXARD_TEST_SIMULATOR").map_or_else(|| program("blixard-sim"), PathBuf::from)
}

/// The program `name`, built with the same profile as the test.
///
/// `cargo test --workspace` has built it already. It is only built here if it is missing, or older
/// than its sources: cargo would build many dependencies again, with the features that this package
/// needs.
///
/// # Panics
/// When the program cannot be built.
#[must_use]
pub fn program(name: &str) -> PathBuf {
    program_with_profile(name, &profile_folder())
}

/// As [`program`], with the profile whose programs are in this folder of the target directory.
///
/// # Panics
/// When the program cannot be built.
#[must_use]
pub fn program_with_profile(name: &str, folder: &str) -> PathBuf {
    let target = target_folder();
    let program = target.join(folder).join(name);
    if !is_up_to_date(&program) {
        let profile = if folder == "debug" { "dev" } else { folder };
        let built = Command::new(env!("CARGO"))
            .args(["build", "--quiet", "--package", name, "--bin", name])
            .args(["--profile", profile, "--target-dir"])
            .arg(target)
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
            .status();
        assert!(built.is_ok_and(|status| status.success()), "{name} does not build");
    }
    program
}

/// Whether the program is newer than all sources.
fn is_up_to_date(program: &Path) -> bool {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let sources = ["Cargo.toml", "Cargo.lock", "src", "proto", "simulator"];
    let changed = sources.iter().filter_map(|source| newest_change(&root.join(source))).max();
    newest_change(program).is_some_and(|built| Some(built) > changed)
}

/// Time of the newest change of a file, or of all files below a folder.
fn newest_change(path: &Path) -> Option<SystemTime> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().filter_map(|entry| newest_change(&entry.path())).max(),
        Err(_) => fs::metadata(path).and_then(|file| file.modified()).ok(),
    }
}

/// The folder of this test in the target directory: `TARGET/PROFILE/deps/TEST` is the test.
fn profile_path() -> PathBuf {
    let test = std::env::current_exe().unwrap_or_default();
    let folder = test.parent().filter(|folder| folder.ends_with("deps")).and_then(Path::parent);
    folder.unwrap_or_else(|| panic!("{} is not in a target directory", test.display())).to_owned()
}

fn profile_folder() -> String {
    profile_path().file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn target_folder() -> PathBuf {
    profile_path().parent().map(Path::to_owned).unwrap_or_default()
}
