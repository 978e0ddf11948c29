//! Incoming connections, with what is known about their callers.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use blixard_node::access::UserRole;
use blixard_node::key::Key;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tonic::transport::server::Connected;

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

    /// Ends the connection with all its requests.
    pub(crate) fn hang_up(&self) {
        self.ended.notify_one();
    }
}

/// A connection that a server has accepted.
pub struct Connection {
    stream: AnyStream,
    origin: Origin,
    /// Ready when the server hangs up.
    ended: Pin<Box<OwnedNotified>>,
    /// Ready when the connection has to make room for others.
    closed: Option<oneshot::Receiver<Infallible>>,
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
            stream: Box::pin(stream),
            ended: Box::pin(Arc::clone(&ended).notified_owned()),
            origin: Origin {
                caller,
                ended,
                streams: Arc::new(Semaphore::new(STREAMS_MAX)),
                has_joined: Arc::default(),
            },
            closed: None,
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

    /// Ends the connection when the other half of `closed` is dropped.
    pub(super) fn until(self, closed: oneshot::Receiver<Infallible>) -> Self {
        Self { closed: Some(closed), ..self }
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
        if self.origin.has_joined.load(Ordering::Relaxed) {
            self.closed = None;
        }
        let makes_room = self.closed.as_mut().is_some_and(|closed| Pin::new(closed).poll(cx).is_ready());
        if makes_room || self.ended.as_mut().poll(cx).is_ready() {
            // The server takes it for the end of the caller's data, and closes the connection.
            (self.closed, self.open) = (None, None);
            self.stream = Box::pin(tokio::io::empty());
        }
        self.stream.as_mut().poll_read(cx, into)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, repeat, sink};

    use super::*;

    #[tokio::test]
    async fn connection_of_a_node_that_has_joined_takes_no_room_from_others() {
        let (place, closed) = oneshot::channel();
        let stream = tokio::io::join(repeat(1), sink());
        let mut connection = Connection::new(stream, Caller::Network { key: None }).until(closed);
        for has_joined in [false, true] {
            assert_eq!((connection.read_u8().await.unwrap(), place.is_closed()), (1, has_joined));
            connection.connect_info().joined();
        }
    }
}
