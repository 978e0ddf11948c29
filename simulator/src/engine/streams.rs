//! The random streams of a seed.
//!
//! Each consumer of randomness has its own stream, so that an additional fault changes nothing
//! else. A consumer with many streams numbers them in the lower 56 bits.

pub(crate) const CLOCK: u64 = 3;
pub(crate) const OPERATOR: u64 = 5;
pub(crate) const RECOVERY: u64 = 6;
/// The choice of faults that a seed leaves out.
pub(crate) const LEFT_OUT: u64 = 7;
pub(crate) const CLUSTER: u64 = 8;
pub(crate) const PEOPLE: u64 = 9;
pub(crate) const CHECKPOINTS: u64 = 10;
pub(crate) const REHEARSALS: u64 = 11;
pub(crate) const HYPERVISORS: u64 = 0x100;
pub(crate) const HYPERVISORS_RARE: u64 = 0x180;
pub(crate) const NODES: u64 = 0x200;
/// The times and durations of each fault.
pub(crate) const FAULTS: u64 = 1 << 56;
/// The target hosts of each fault.
pub(crate) const FAULT_TARGETS: u64 = 2 << 56;
/// The effect of each fault.
pub(crate) const FAULT_EFFECTS: u64 = 3 << 56;
pub(crate) const LINKS: u64 = 4 << 56;
pub(crate) const DISKS: u64 = 5 << 56;
pub(crate) const PROCESSES: u64 = 6 << 56;
/// The times of a client's operations.
pub(crate) const CLIENTS: u64 = 7 << 56;
/// The content of a client's operations.
pub(crate) const OPERATIONS: u64 = 8 << 56;
pub(crate) const PROBERS: u64 = 9 << 56;
pub(crate) const RARE_EVENTS: u64 = 10 << 56;

/// The stream of the `nth` use of consumer `number`. They must be below 2²⁴ and 2³².
pub(crate) const fn nth(number: u64, nth: u64) -> u64 {
    number << 24 | nth & 0xff_ffff
}
