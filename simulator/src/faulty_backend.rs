//! Faulty backends: simulated disks, clocks and hypervisors that break their contract. They prove
//! that the checkers notice.

use crate::scenario::words;

// Each has an entry in `xtask/bugs/environment.toml`, with the properties that it violates.
words! {
    /// How a simulated backend breaks its contract.
    pub enum FaultyBackend {
        /// Disks report a successful sync and keep nothing.
        LyingSync = "lying-sync",
        /// Disks return corrupted data without an error.
        ChecksumIgnored = "checksum-ignored",
        /// Hypervisors let VMs run past their deadlines.
        DeadlineIgnored = "deadline-ignored",
        /// Hypervisors take longer than the kill grace to kill a VM whose deadline has passed.
        KillGraceExceeded = "kill-grace-exceeded",
        /// The clocks of the hosts drift apart faster than the cluster's bound.
        ClockPastBound = "clock-past-bound",
        /// Hypervisors leave out running VMs when they list what runs.
        ListIncomplete = "list-incomplete",
        /// Hypervisors report a VM as stopped as soon as they have asked it to stop.
        StopToldEarly = "stop-told-early",
        /// Hypervisors wait again for a VM that has arrived and ended, and give up its disks for that.
        ArrivalForgotten = "arrival-forgotten",
    }
}
