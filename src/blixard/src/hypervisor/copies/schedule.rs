//! Snapshots that a host takes by itself, as the VM file asks for them.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use blixard_node::spec::VmName;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::{Copies, CopyError, RECORD, Record, SNAPSHOTS, names_in, now_ms};
use crate::hypervisor::disks::volumes_space;
use crate::hypervisor::volumes::create_private_folder;

/// The file with the schedule of a VM, in the folder with its snapshots.
const FILE: &str = "schedule.json";

/// How long a VM has no further attempt after a snapshot that failed.
const RETRY: Duration = Duration::from_secs(600);

/// The key `snapshots` of a VM file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Schedule {
    /// The time between two snapshots.
    pub every: Interval,
    /// The number of snapshots that stay.
    pub keep: Keep,
}

/// A time from a minute to a year, written as `1h`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Interval(Duration);

impl TryFrom<String> for Interval {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let range = Duration::from_secs(60)..=Duration::from_secs(366 * 24 * 3_600);
        let time = humantime::parse_duration(&text).ok().filter(|time| range.contains(time));
        time.map(Self)
            .ok_or_else(|| format!("invalid time {text:?}: write 1m or more, as in \"1h\" or \"1day\""))
    }
}

impl From<Interval> for String {
    fn from(Interval(time): Interval) -> Self {
        humantime::format_duration(time).to_string()
    }
}

/// A number from 1 to 1,000.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "i64", into = "i64")]
pub struct Keep(u16);

impl TryFrom<i64> for Keep {
    type Error = String;

    fn try_from(number: i64) -> Result<Self, String> {
        let keep = u16::try_from(number).ok().filter(|keep| (1..=1_000).contains(keep));
        keep.map(Self).ok_or_else(|| format!("{number} snapshots cannot be kept: write 1 to 1000"))
    }
}

impl From<Keep> for i64 {
    fn from(Keep(number): Keep) -> Self {
        number.into()
    }
}

/// Remembers the schedule of a VM that is about to start on this host.
pub(in crate::hypervisor) fn remember(
    state_dir: &Path,
    vm: &VmName,
    schedule: Option<Schedule>,
) -> Result<(), String> {
    let folder = state_dir.join("volumes").join(SNAPSHOTS).join(vm.as_str());
    let explain =
        |error: io::Error| format!("cannot store when to take snapshots: {}: {error}", folder.display());
    let Some(schedule) = schedule else {
        return match fs::remove_file(folder.join(FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(explain(error)),
            _ => Ok(()),
        };
    };
    create_private_folder(&folder)?;
    let new = folder.join("schedule.json.new");
    let text = serde_json::to_vec(&schedule).map_err(io::Error::from);
    text.and_then(|text| fs::write(&new, text))
        .and_then(|()| fs::rename(&new, folder.join(FILE)))
        .map_err(explain)
}

/// A snapshot that the host has taken by itself.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Taken {
    taken_ms: u64,
    vm: VmName,
    name: VmName,
}

/// Takes and removes scheduled snapshots.
pub(super) struct Scheduler {
    copies: Copies,
    /// The times of the last attempts that have failed.
    failed: BTreeMap<VmName, Instant>,
}

impl fmt::Debug for Scheduler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scheduler").field("failed", &self.failed).finish_non_exhaustive()
    }
}

impl Scheduler {
    pub(super) fn new(copies: Copies) -> Self {
        Self { copies, failed: BTreeMap::new() }
    }

    fn folder(&self) -> PathBuf {
        self.copies.volumes().join(SNAPSHOTS)
    }

    /// Does everything that is due.
    pub(super) fn run(&mut self) {
        for vm in names_in(&self.folder()).unwrap_or_default() {
            let schedule = fs::read(self.folder().join(vm.as_str()).join(FILE)).ok();
            if let Some(schedule) = schedule.and_then(|text| serde_json::from_slice(&text).ok()) {
                self.serve(&vm, schedule);
            }
        }
        self.make_room();
    }

    /// The scheduled snapshots of a VM, oldest first.
    fn taken(&self, vm: &VmName) -> Vec<Taken> {
        let folder = self.folder().join(vm.as_str());
        let taken = |name: VmName| {
            let record = fs::read(folder.join(name.as_str()).join(RECORD)).ok()?;
            let record: Record = serde_json::from_slice(&record).ok()?;
            record.scheduled.then(|| Taken { taken_ms: record.taken_ms, vm: vm.clone(), name })
        };
        let mut all: Vec<_> = names_in(&folder).unwrap_or_default().into_iter().filter_map(taken).collect();
        all.sort();
        all
    }

    fn serve(&mut self, vm: &VmName, schedule: Schedule) {
        let now = now_ms();
        let is_due = is_due(schedule, self.taken(vm).iter().map(|taken| taken.taken_ms), now);
        let may_try = self.failed.get(vm).is_none_or(|at| at.elapsed() >= RETRY);
        // The volumes of a stopped VM do not change. A copy could delay its next start.
        let is_running = || self.copies.state.living_run(vm).is_ok_and(|run| run.is_some());
        if is_due && may_try && is_running() {
            self.take(vm, now);
        }
        let taken = self.taken(vm);
        let surplus = taken.len().saturating_sub(schedule.keep.0.into());
        taken[..surplus].iter().for_each(|old| self.remove(old, "there are enough newer ones"));
    }

    fn take(&mut self, vm: &VmName, now: u64) {
        self.failed.remove(vm);
        match self.copies.take_snapshot(vm, &name_at(now), true, &mut |_| Ok(())) {
            Ok(snapshot) => info!(%vm, snapshot = %snapshot.name, "took a scheduled snapshot"),
            // The VM has no volumes yet, or something else copies them.
            Err(CopyError::NoVolumes { .. } | CopyError::Busy { .. }) => {}
            Err(error) => {
                self.failed.insert(vm.clone(), Instant::now());
                warn!(%vm, %error, "a scheduled snapshot failed");
            }
        }
    }

    fn remove(&self, Taken { vm, name, .. }: &Taken, reason: &str) {
        match self.copies.delete_snapshot(vm, name) {
            Ok(()) => info!(%vm, snapshot = %name, reason, "removed a scheduled snapshot"),
            Err(CopyError::Busy { .. }) => {}
            Err(error) => warn!(%vm, snapshot = %name, %error, "cannot remove a scheduled snapshot"),
        }
    }

    /// Removes the oldest snapshot if the disk is nearly full, but never the newest one of a VM. File systems
    /// may free its space later, so only one is removed at a time.
    fn make_room(&self) {
        if !volumes_space(self.copies.state.root()).is_ok_and(|space| space.is_low()) {
            return;
        }
        let vms = names_in(&self.folder()).unwrap_or_default();
        let old = vms.iter().flat_map(|vm| {
            let mut taken = self.taken(vm);
            taken.pop();
            taken
        });
        if let Some(oldest) = old.min() {
            self.remove(&oldest, "the disk is nearly full");
        }
    }
}

/// Whether the last interval has no snapshot. The clock of the host may have been changed.
fn is_due(schedule: Schedule, taken: impl IntoIterator<Item = u64>, now: u64) -> bool {
    let every = schedule.every.0.as_millis();
    !taken.into_iter().any(|taken| now.checked_sub(taken).is_some_and(|age| u128::from(age) < every))
}

/// A name such as `auto-2026-12-24-180000`.
fn name_at(now_ms: u64) -> VmName {
    let time = std::time::SystemTime::UNIX_EPOCH + Duration::from_millis(now_ms);
    let text = humantime::format_rfc3339_seconds(time).to_string();
    let text = format!("auto-{}", text.replace('T', "-").replace([':', 'Z'], ""));
    VmName::new(text).unwrap_or_else(|_| unreachable!("invariant: digits and dashes are a valid name"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(every: &str, keep: i64) -> Schedule {
        Schedule { every: every.to_owned().try_into().unwrap(), keep: keep.try_into().unwrap() }
    }

    #[test]
    fn snapshot_is_due_once_in_each_interval() {
        const HOUR: u64 = 3_600_000;
        let is_due = |taken: &[u64], now| super::is_due(schedule("1h", 3), taken.iter().copied(), now);
        assert!(is_due(&[], HOUR) && is_due(&[0], HOUR) && !is_due(&[0], HOUR - 1));
        assert!(!is_due(&[0, HOUR], HOUR + 5));
        assert!(is_due(&[0, 9 * HOUR], 2 * HOUR), "the clock was wrong when the last one was taken");
        assert!(!is_due(&[0, 2 * HOUR, 9 * HOUR], 2 * HOUR + 5));
        assert_eq!(name_at(1_798_135_200_000).as_str(), "auto-2026-12-24-180000");
    }

    #[test]
    fn schedule_has_limits() {
        let read = |text: &str| toml::from_str::<Schedule>(text).map_err(|error| error.to_string());
        assert_eq!(read("every = '90m'\nkeep = 24"), Ok(schedule("1h 30m", 24)));
        for (wrong, reason) in [
            ("every = '10s'\nkeep = 24", "invalid time \"10s\": write 1m or more"),
            ("every = '1h'\nkeep = 0", "0 snapshots cannot be kept: write 1 to 1000"),
            ("every = '1h'", "missing field `keep`"),
        ] {
            assert!(read(wrong).unwrap_err().contains(reason), "{wrong}");
        }
    }
}
