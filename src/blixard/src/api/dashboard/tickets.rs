//! A bounded table of secrets that expire: links, or sessions.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ring::digest::{SHA256, digest};
use tokio::time::Instant;

/// The number of tickets of all holders, and of each one. A new ticket replaces the oldest one.
const TICKETS_MAX: usize = 1_024;
const HOLDER_MAX: usize = 16;

/// The digest of a secret. The time to compare digests says nothing about the secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket([u8; 32]);

impl Ticket {
    pub(super) fn of(secret: &str) -> Self {
        let mut bytes = [0; 32];
        bytes.copy_from_slice(digest(&SHA256, secret.as_bytes()).as_ref());
        Self(bytes)
    }
}

struct Entry<H> {
    ticket: Ticket,
    holder: H,
    issued: Instant,
}

pub(super) struct Tickets<H> {
    ttl: Duration,
    /// The oldest first.
    entries: Mutex<VecDeque<Entry<H>>>,
}

impl<H: Copy + PartialEq> Tickets<H> {
    pub(super) fn new(ttl: Duration) -> Self {
        Self { ttl, entries: Mutex::default() }
    }

    fn valid(&self) -> MutexGuard<'_, VecDeque<Entry<H>>> {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let expired = entries.partition_point(|entry| entry.issued.elapsed() >= self.ttl);
        entries.drain(..expired);
        entries
    }

    pub(super) fn add(&self, ticket: Ticket, holder: H) {
        let mut entries = self.valid();
        let own: Vec<_> = (0..entries.len()).filter(|at| entries[*at].holder == holder).collect();
        if own.len() == HOLDER_MAX || entries.len() == TICKETS_MAX {
            entries.remove(own.first().copied().unwrap_or(0));
        }
        entries.push_back(Entry { ticket, holder, issued: Instant::now() });
    }

    pub(super) fn get(&self, ticket: Ticket) -> Option<H> {
        self.valid().iter().find(|entry| entry.ticket == ticket).map(|entry| entry.holder)
    }

    pub(super) fn take(&self, ticket: Ticket) -> Option<H> {
        let mut entries = self.valid();
        let at = entries.iter().position(|entry| entry.ticket == ticket)?;
        entries.remove(at).map(|entry| entry.holder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticket(number: usize) -> Ticket {
        Ticket::of(&number.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn ticket_expires_even_if_it_is_used() {
        let tickets = Tickets::new(Duration::from_secs(10));
        tickets.add(ticket(1), 1);
        tokio::time::advance(Duration::from_secs(9)).await;
        tickets.add(ticket(2), 1);
        assert_eq!(tickets.get(ticket(1)), Some(1));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!([tickets.take(ticket(1)), tickets.take(ticket(2))], [None, Some(1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn holder_with_many_tickets_replaces_only_its_own() {
        let tickets = Tickets::new(Duration::from_secs(10));
        tickets.add(ticket(0), 0);
        (1..2_000).for_each(|number| tickets.add(ticket(number), 1));
        assert_eq!([0, 1, 1_999].map(|number| tickets.get(ticket(number))), [Some(0), None, Some(1)]);
        assert_eq!(tickets.valid().len(), 1 + HOLDER_MAX);
        (2_000..4_000).for_each(|number| tickets.add(ticket(number), number));
        assert_eq!(tickets.valid().len(), TICKETS_MAX);
    }
}
