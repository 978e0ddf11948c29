//! The open connections of callers that are not members, with limits for their number and their memory.
//!
//! So these callers cannot use up the file descriptors and the memory that members need. Other
//! connections close to make room, so a new caller always gets its turn.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use tokio::sync::oneshot;

use super::http2_memory::CONNECTION_LEN;
use crate::metrics::Metrics;

/// The number of connections of each user. All callers from the network count as one user.
const USER_MAX: usize = 256;

/// A connection that finds this many open ones is in a crowd.
const FEW_MAX: usize = 16;

/// The largest total memory of the connections.
const BYTES_MAX: usize = 24 << 20;

/// The connections from the network, or those from this machine.
#[derive(Clone, Debug, Default)]
pub(super) struct Slots(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    /// The connections by their numbers. So the oldest one is first.
    open: BTreeMap<u64, Entry>,
    count: u64,
    /// The memory of the open connections.
    bytes: usize,
    /// The memory of each connection that must close, until it has done so.
    closing: BTreeMap<u64, usize>,
    /// The connections that wait for that memory.
    waiting: BTreeMap<u64, Waker>,
    metrics: Metrics,
}

#[derive(Debug)]
struct Entry {
    uid: u32,
    bytes: usize,
    /// Dropping it closes the connection.
    _open: oneshot::Sender<Infallible>,
}

/// The right of a connection to stay open. As a future, it is ready when the connection must close.
#[derive(Debug)]
pub(super) struct Slot {
    slots: Slots,
    number: u64,
    bytes: usize,
    pub(super) is_in_crowd: bool,
    closed: oneshot::Receiver<Infallible>,
}

impl Slots {
    pub(super) fn new(metrics: Metrics) -> Self {
        Self(Arc::new(Mutex::new(Table { metrics, ..Table::default() })))
    }

    /// Adds a connection. If its user has too many, the oldest one closes.
    pub(super) fn add(&self, uid: u32) -> Slot {
        let (open, closed) = oneshot::channel();
        let mut table = self.lock();
        let oldest = table.of(uid).rev().nth(USER_MAX - 1).map(|(number, _)| number);
        oldest.into_iter().for_each(|oldest| table.evict(oldest));
        let is_in_crowd = table.open.len() >= FEW_MAX;
        table.count += 1;
        let number = table.count;
        table.open.insert(number, Entry { uid, bytes: 0, _open: open });
        table.grow(number, CONNECTION_LEN);
        Slot { slots: self.clone(), number, bytes: CONNECTION_LEN, is_in_crowd, closed }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    /// The numbers and the sizes of a user's connections.
    fn of(&self, uid: u32) -> impl DoubleEndedIterator<Item = (u64, usize)> {
        let own = self.open.iter().filter(move |(_, entry)| entry.uid == uid);
        own.map(|(number, entry)| (*number, entry.bytes))
    }

    fn grow(&mut self, number: u64, more: usize) {
        let Some(entry) = self.open.get_mut(&number) else { return };
        entry.bytes += more;
        self.bytes += more;
        while self.bytes > BYTES_MAX
            && let Some(largest) = self.largest()
        {
            tracing::debug!("closed a connection: the memory for connections is full");
            self.evict(largest);
        }
    }

    /// The largest connection of the user who has the most memory. Of equal ones, the oldest.
    fn largest(&self) -> Option<u64> {
        let mut users = BTreeMap::<u32, usize>::new();
        self.open.values().for_each(|entry| *users.entry(entry.uid).or_default() += entry.bytes);
        let (uid, _) = users.into_iter().max_by_key(|&(_, bytes)| bytes)?;
        self.of(uid).min_by_key(|&(_, bytes)| Reverse(bytes)).map(|(number, _)| number)
    }

    fn evict(&mut self, number: u64) {
        if self.open.contains_key(&number) {
            self.metrics.evicted();
            self.close(number);
        }
    }

    fn close(&mut self, number: u64) {
        let Some(entry) = self.open.remove(&number) else { return };
        self.bytes -= entry.bytes;
        self.closing.insert(number, entry.bytes);
    }

    fn has_room(&self) -> bool {
        self.bytes + self.closing.values().sum::<usize>() <= BYTES_MAX
    }
}

impl Slot {
    /// Ready when the connection may receive more. Otherwise, all connections could grow before the first
    /// one has closed. The calls of a closed connection still end a moment later.
    pub(super) fn poll_room(&self, cx: &Context<'_>) -> Poll<()> {
        let mut table = self.slots.lock();
        if table.has_room() {
            return Poll::Ready(());
        }
        table.waiting.insert(self.number, cx.waker().clone());
        Poll::Pending
    }

    /// Gives up the slot to make room, unless that has happened already.
    pub(super) fn evict(self) {
        self.slots.lock().evict(self.number);
    }

    /// Notes the memory of the connection. It keeps its peak, because the tables of HTTP/2 never shrink.
    pub(super) fn grow_to(&mut self, bytes: usize) {
        if bytes > self.bytes {
            self.slots.lock().grow(self.number, bytes - self.bytes);
            self.bytes = bytes;
        }
    }
}

impl Future for Slot {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.closed).poll(cx).map(drop)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut table = self.slots.lock();
        table.close(self.number);
        table.closing.remove(&self.number);
        if table.has_room() {
            std::mem::take(&mut table.waiting).into_values().for_each(Waker::wake);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(slots: &Slots, uid: u32, count: usize) -> Vec<Slot> {
        (0..count).map(|_| slots.add(uid)).collect()
    }

    /// The positions of the connections that must close.
    fn closed(slots: &mut [Slot]) -> Vec<usize> {
        let is_closed = |slot: &mut Slot| slot.closed.try_recv() != Err(oneshot::error::TryRecvError::Empty);
        slots.iter_mut().enumerate().filter_map(|(at, slot)| is_closed(slot).then_some(at)).collect()
    }

    #[test]
    fn oldest_connection_makes_room_for_a_new_one() {
        let slots = Slots::default();
        let mut all = add(&slots, 0, USER_MAX + 1);
        assert_eq!(closed(&mut all), [0]);
        all.pop();
        all.push(slots.add(0));
        assert_eq!(closed(&mut all), [0], "a connection that has ended takes no room");
    }

    #[test]
    fn user_with_many_connections_closes_no_others() {
        let slots = Slots::default();
        let mut other = add(&slots, 1, 1);
        other[0].grow_to(BYTES_MAX / 4);
        let mut many = add(&slots, 2, USER_MAX + 1);
        many.iter_mut().for_each(|slot| slot.grow_to(BYTES_MAX / 8));
        assert_eq!((closed(&mut other).len(), many.len() - closed(&mut many).len()), (0, 6));
    }

    #[test]
    fn largest_connection_closes_when_the_memory_is_full() {
        let slots = Slots::default();
        let mut all = add(&slots, 0, 3);
        all[1].grow_to(BYTES_MAX / 2);
        all[1].grow_to(0);
        all[2].grow_to(BYTES_MAX / 2 - CONNECTION_LEN);
        assert!(closed(&mut all).is_empty());
        all.push(slots.add(0));
        assert_eq!(closed(&mut all), [1]);
        all[1].grow_to(BYTES_MAX);
        assert_eq!(closed(&mut all), [1], "a closed connection takes no room");
        all.clear();
        assert_eq!(slots.lock().bytes, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn connections_wait_until_the_memory_of_a_closing_one_is_free() {
        let slots = Slots::default();
        let (mut large, other) = (slots.add(0), slots.add(0));
        large.grow_to(BYTES_MAX);
        let waiting = tokio::spawn(std::future::poll_fn(move |cx| other.poll_room(cx)));
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        drop(large);
        tokio::time::timeout(std::time::Duration::from_secs(1), waiting).await.unwrap().unwrap();
    }

    #[test]
    fn connections_of_many_users_share_the_memory() {
        let slots = Slots::default();
        let mut all: Vec<_> = (0..10).flat_map(|uid| add(&slots, uid, USER_MAX)).collect();
        assert_eq!(all.len() - closed(&mut all).len(), 768);
    }
}
