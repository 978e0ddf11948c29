//! Incoming connections, with what is known about their callers.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use blixard_node::access::UserRole;
use blixard_node::key::Key;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tonic::transport::server::Connected;

use super::http2_memory::Http2Memory;
use super::slots::Slot;
use crate::metrics::OpenConnection;

/// The party that has opened a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A user of this machine, through the daemon's Unix socket.
    LocalUser { uid: u32, role: UserRole },
    /// Anybody who reaches the port. Versions without keys do not prove one.
    Network { key: Option<Key> },
}

/// The number of streams with messages of a node that is not a member, in one connection.
const STREAMS_MAX: usize = 2;

/// The connection of a request.
#[derive(Clone, Debug)]
pub struct Origin {
    caller: Caller,
    ended: Arc<Notify>,
    streams: Arc<Semaphore>,
    has_joined: Arc<AtomicBool>,
    /// The number of frames that calls have read, and that the connection still counts.
    freed: Arc<AtomicUsize>,
}

impl Origin {
    pub(crate) fn caller(&self) -> Caller {
        self.caller
    }

    /// Counts a stream with messages until the result is dropped. None if there are too many.
    pub(crate) fn open_stream(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.streams).try_acquire_owned().ok()
    }

    /// Notes that the caller has become a member. Its connection then takes no room from other callers.
    pub(crate) fn joined(&self) {
        self.has_joined.store(true, Ordering::Relaxed);
    }

    /// Notes that a call has read a frame with data.
    pub(crate) fn has_read(&self) {
        self.freed.fetch_add(1, Ordering::Relaxed);
    }

    /// Ends the connection with all its requests.
    pub(crate) fn hang_up(&self) {
        self.ended.notify_one();
    }
}

/// A connection that a server has accepted.
pub struct Connection {
    /// None after the end.
    stream: Option<AnyStream>,
    origin: Origin,
    /// Ready when the server hangs up.
    ended: Pin<Box<OwnedNotified>>,
    /// None for members.
    limits: Option<Box<(Slot, Http2Memory)>>,
    open: Option<OpenConnection>,
}

/// A connection over any transport, encrypted or not.
pub(super) type AnyStream = Pin<Box<dyn Stream>>;

pub(super) trait Stream: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Stream for T {}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("caller", &self.origin.caller).finish_non_exhaustive()
    }
}

impl Connection {
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static, caller: Caller) -> Self {
        let ended = Arc::<Notify>::default();
        Self {
            stream: Some(Box::pin(stream)),
            ended: Box::pin(Arc::clone(&ended).notified_owned()),
            origin: Origin {
                caller,
                ended,
                streams: Arc::new(Semaphore::new(STREAMS_MAX)),
                has_joined: Arc::default(),
                freed: Arc::default(),
            },
            limits: None,
            open: None,
        }
    }

    /// Counts the connection in the metrics while it is open.
    pub(super) fn counted(self, open: OpenConnection) -> Self {
        Self { open: Some(open), ..self }
    }

    pub(super) fn caller(&self) -> Caller {
        self.origin.caller
    }

    /// Whether it belongs on the [thread for crowds](super::crowd). Members never do. Nor do users of this machine,
    /// whose commands must not wait behind a flood.
    pub(crate) fn is_in_crowd(&self) -> bool {
        matches!(self.caller(), Caller::Network { .. })
            && self.limits.as_ref().is_some_and(|limits| limits.0.is_in_crowd)
    }

    /// Counts the connection's memory in a slot, and ends it with that slot.
    pub(super) fn until(self, slot: Slot) -> Self {
        Self { limits: Some(Box::new((slot, Http2Memory::new()))), ..self }
    }

    /// Closes the connection, and counts it as evicted.
    pub(super) fn evict(self) {
        self.limits.into_iter().for_each(|limits| limits.0.evict());
    }

    fn end_if_asked(&mut self, cx: &mut Context<'_>) {
        if self.origin.has_joined.load(Ordering::Relaxed) {
            self.limits = None;
        }
        let makes_room =
            self.limits.as_mut().is_some_and(|limits| Pin::new(&mut limits.0).poll(cx).is_ready());
        if makes_room || self.ended.as_mut().poll(cx).is_ready() {
            (self.stream, self.limits, self.open) = (None, None, None);
        }
    }

    /// The stream for a write. The connection can end here too, because the server does not read while it
    /// cannot write.
    fn stream(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut (dyn Stream + 'static)>> {
        self.end_if_asked(cx);
        self.stream.as_mut().map(Pin::as_mut).ok_or_else(|| io::ErrorKind::BrokenPipe.into())
    }

    /// Notes that the first `len` bytes of `parts` were sent. Returns `len`.
    fn sent(&mut self, parts: &[IoSlice<'_>], len: usize) -> usize {
        let Some((_, memory)) = self.limits.as_deref_mut() else { return len };
        let mut left = len;
        for part in parts {
            memory.send(&part[..left.min(part.len())]);
            left = left.saturating_sub(part.len());
        }
        len
    }
}

impl Connected for Connection {
    type ConnectInfo = Origin;

    fn connect_info(&self) -> Origin {
        self.origin.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.end_if_asked(cx);
        let Self { stream, limits, origin, .. } = &mut *self;
        // Without a stream, the server sees the end of the caller's data.
        let Some(stream) = stream else { return Poll::Ready(Ok(())) };
        let Some((slot, memory)) = limits.as_deref_mut() else { return stream.as_mut().poll_read(cx, into) };
        ready!(slot.poll_room(cx));
        let before = into.filled().len();
        ready!(stream.as_mut().poll_read(cx, into))?;
        memory.free(origin.freed.swap(0, Ordering::Relaxed));
        slot.grow_to(memory.receive(&into.filled()[before..]));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream(cx)?.poll_write(cx, bytes).map_ok(|len| self.sent(&[IoSlice::new(bytes)], len))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream(cx)?.poll_write_vectored(cx, parts).map_ok(|len| self.sent(parts, len))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.as_ref().is_some_and(AsyncWrite::is_write_vectored)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(cx)?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, repeat, sink};

    use super::*;
    use crate::net::slots::Slots;

    const STRANGER: Caller = Caller::Network { key: None };

    #[tokio::test]
    async fn only_the_connection_of_a_node_that_has_joined_stays_open_in_a_flood() {
        let slots = Slots::default();
        let connect = || Connection::new(tokio::io::join(repeat(1), sink()), STRANGER).until(slots.add(0));
        let (mut stranger, mut member) = (connect(), connect());
        member.connect_info().joined();
        let _flood: Vec<_> = (0..256).map(|_| connect()).collect();
        assert_eq!((stranger.read_u8().await.ok(), member.read_u8().await.ok()), (None, Some(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn connection_ends_while_it_waits_for_a_caller_that_does_not_read() {
        let (near, _far) = duplex(1);
        let mut connection = Connection::new(near, STRANGER);
        let origin = connection.connect_info();
        let written = tokio::time::timeout(std::time::Duration::from_secs(1), connection.write_all(b"12"));
        let (written, ()) = tokio::join!(biased; written, async { origin.hang_up() });
        assert_eq!(written.unwrap().unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
