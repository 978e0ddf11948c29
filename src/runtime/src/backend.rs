//! The four traits that do a node's I/O. Their comments list everything that the node relies on.

use std::task::Poll;

use blixard_node::hypervisor::HypervisorRequest;
use blixard_node::ids::{NodeId, OpId};
use blixard_node::member::{Member, Peer};
use blixard_node::message::Message;
use blixard_node::stored::{Stored, WriteBatch};
use blixard_node::time::{Now, Time};

/// The clocks of the host.
pub trait Clock {
    /// Reads both clocks. The boot-time clock never goes back within a process, and includes the
    /// time that the host was suspended.
    fn now(&self) -> Now;

    /// Reads the boot-time clock alone.
    fn boot(&self) -> Time {
        self.now().boot
    }
}

/// Messages to other nodes. [`AddressBook`](crate::AddressBook) keeps their addresses.
pub trait Network {
    /// Sends a message to a member. Never blocks, and may drop the message. If it repeats a forwarded
    /// request, the copy may take effect after the client has got a refusal.
    fn send(&mut self, to: NodeId, message: Message);

    /// Answers a node that has sent a message, and may not be a member. May drop the answer.
    fn answer(&mut self, to: Peer, message: Message);

    /// Replaces the member directory.
    fn directory(&mut self, members: Vec<Member>);
}

/// The node's disk.
///
/// The node loads the disk before its first batch, and writes one batch at a time.
///
/// - When `poll` returns `Ready(Ok)`, the batch survives a crash of the process and a power loss.
/// - If a crash comes earlier, the disk contains the batch completely or not at all.
/// - After an error, the disk is not used again. The process exits and opens the disk anew.
pub trait Disk {
    /// Reads everything.
    ///
    /// # Errors
    /// When the disk cannot be read, is not a store, has a newer format, or is corrupt.
    fn load(&mut self) -> Result<Stored, DiskError>;

    /// Starts to write a batch.
    fn begin(&mut self, batch: WriteBatch);

    /// Whether the newest batch is durable.
    fn poll(&mut self) -> Poll<Result<(), DiskError>>;
}

/// Runs VMs. [`blixard_node::hypervisor`] says what each request must do.
pub trait Hypervisor {
    /// Starts an operation and returns immediately. Its result is passed to the node later, as an
    /// input.
    fn submit(&mut self, op: OpId, request: HypervisorRequest);
}

/// Why the disk cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiskError {
    /// The file is not a Blixard store.
    #[error("{path} is not a Blixard store ({reason}); give another --data-dir, or move the file away")]
    Foreign {
        /// The file.
        path: String,
        /// The reason.
        reason: String,
    },
    /// A newer version of Blixard has written the store.
    #[error(
        "{path} has format {found}, this Blixard knows formats up to {known}: run the newer version again"
    )]
    NewerFormat {
        /// The file.
        path: String,
        /// Format of the file.
        found: u32,
        /// Newest format that this version reads.
        known: u32,
    },
    /// A record is missing, fails its checksum, or cannot be decoded.
    #[error(
        "{path} is corrupt: {what}; move this file away, keep the rest of the data directory, and join again with a new node ID"
    )]
    Corrupt {
        /// The file.
        path: String,
        /// The damaged record, and what is wrong with it.
        what: String,
    },
    /// Another process has the file open.
    #[error("{path} is in use by another process; stop that one first")]
    InUse {
        /// The file.
        path: String,
    },
    /// The file system is full.
    #[error("the disk is full, {path} cannot be written; free some space, then start the node again")]
    Full {
        /// The file.
        path: String,
    },
    /// The file cannot be read or written.
    #[error("cannot use {path}: {reason}")]
    Io {
        /// The file.
        path: String,
        /// Error of the system.
        reason: String,
    },
}

impl DiskError {
    /// The stable code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Foreign { .. } => "BLX-DISK-001",
            Self::NewerFormat { .. } => "BLX-DISK-002",
            Self::Corrupt { .. } => "BLX-DISK-003",
            Self::InUse { .. } => "BLX-DISK-004",
            Self::Full { .. } => "BLX-DISK-005",
            Self::Io { .. } => "BLX-DISK-006",
        }
    }
}
