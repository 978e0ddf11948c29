//! Measurements for `docs/results/benchmarks.md`. Each takes minutes, so all are ignored:
//!
//! ```console
//! $ cargo build --release -p blixard
//! $ export BLIXARD_TEST_BINARY=$PWD/target/release/blixard
//! $ cargo test -p blixard-tests --test real_processes -- --ignored --nocapture --test-threads 1 measurements::
//! ```
//!
//! `BLIXARD_ROUNDS` sets the number of rounds.

mod apply;
mod dashboard;
mod failover;
mod first_ssh;
mod hundred;
mod image_distribution;
mod large_state;
mod leader_killed;
mod list;
mod live_move;
mod private_network;
mod scrape;
mod start;
mod what_if;
mod writes;

use std::fmt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use super::cluster::Place;

/// Number of rounds of a measurement.
pub(crate) fn rounds(default: usize) -> usize {
    std::env::var("BLIXARD_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// The results of all rounds.
struct Spread(Vec<Duration>);

impl Spread {
    fn percentile(&self, percent: usize) -> Duration {
        let mut sorted = self.0.clone();
        sorted.sort();
        let rank = (sorted.len() * percent).div_ceil(100).max(1);
        sorted.get(rank - 1).copied().unwrap_or_default()
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (median, p99, max) = (self.percentile(50), self.percentile(99), self.percentile(100));
        write!(f, "median {median:.1?}, p99 {p99:.1?}, max {max:.1?}")
    }
}

/// A place where every sync takes this long: a folder in memory, and the library of `tests/shim`.
fn timed_sync(sync: Duration) -> Option<Place> {
    let folder = PathBuf::from("/dev/shm");
    let shim = shim()?;
    let env = vec![
        ("LD_PRELOAD".to_owned(), shim.display().to_string()),
        ("SHIM_SYNC_US".to_owned(), sync.as_micros().to_string()),
    ];
    folder.is_dir().then(|| Place { folder: Some(folder), env, ..Place::default() })
}

/// The library of `tests/shim`, or `None` if there is no C compiler.
pub(crate) fn shim() -> Option<PathBuf> {
    // The tests of a process would otherwise write to the same file at the same time.
    static SHIM: OnceLock<Option<PathBuf>> = OnceLock::new();
    SHIM.get_or_init(build_shim).clone()
}

/// Builds that library, or prints why it cannot.
fn build_shim() -> Option<PathBuf> {
    let target = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("shim.so");
    let new = target.with_extension(std::process::id().to_string());
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/shim/shim.c");
    let built =
        Command::new("cc").args(["-shared", "-fPIC", "-O1", "-o"]).arg(&new).arg(source).arg("-ldl").output();
    match built {
        Ok(done) if done.status.success() => {
            std::fs::rename(new, &target).unwrap();
            Some(target)
        }
        Ok(done) => {
            let errors = String::from_utf8_lossy(&done.stderr);
            eprintln!("skipped: cc cannot build the shim: {}", errors.lines().next().unwrap_or_default());
            None
        }
        Err(error) => {
            eprintln!("skipped: the shim needs a C compiler, cc: {error}");
            None
        }
    }
}

/// Duration of a sync after a small write in `folder`.
fn measure_sync(folder: &std::path::Path) -> Spread {
    use std::io::{Seek as _, Write as _};
    let mut file = tempfile::tempfile_in(folder).unwrap();
    let once = |_| {
        file.rewind().unwrap();
        file.write_all(&[7; 4096]).unwrap();
        let began = std::time::Instant::now();
        file.sync_data().unwrap();
        began.elapsed()
    };
    Spread((0..200).map(once).collect())
}
