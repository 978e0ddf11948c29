//! The packets that wait for one guest or one member.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use blixard_node::hypervisor::Run;
use tokio::sync::Notify;

const BYTES_MAX: usize = 2 << 20;

/// The share of one sender. So a flood from one guest leaves room for others.
const SENDER_BYTES_MAX: usize = BYTES_MAX / 4;

/// The memory of a packet besides its bytes.
const OVERHEAD: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Queue {
    content: Mutex<Content>,
    filled: Notify,
}

#[derive(Debug, Default)]
struct Content {
    packets: Vec<Vec<u8>>,
    bytes: usize,
    bytes_of: BTreeMap<Run, usize>,
}

impl Queue {
    /// Drops the packet if there is no room. The sender's TCP then slows down.
    pub(super) fn push(&self, sender: Run, packet: Vec<u8>) {
        let (mut content, len) = (self.content(), packet.len() + OVERHEAD);
        let share = content.bytes_of.get(&sender).unwrap_or(&0) + len;
        if share > SENDER_BYTES_MAX || content.bytes + len > BYTES_MAX {
            return tracing::trace!(?sender, "dropped a packet: the queue is full");
        }
        content.bytes += len;
        content.bytes_of.insert(sender, share);
        content.packets.push(packet);
        self.filled.notify_one();
    }

    /// Waits for packets, and takes all of them.
    pub(super) async fn take(&self) -> Vec<Vec<u8>> {
        loop {
            let packets = std::mem::take(&mut *self.content()).packets;
            if !packets.is_empty() {
                return packets;
            }
            self.filled.notified().await;
        }
    }

    fn content(&self) -> MutexGuard<'_, Content> {
        self.content.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
