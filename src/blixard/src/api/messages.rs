//! The memory for messages of other nodes.
//!
//! A message of a member is received when there is room for all of it. So halves of messages cannot
//! keep whole ones out. Each message keeps its room until the node has handled it.
//!
//! Other nodes can only ask to join. Their messages are short, and need room when they are complete.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use blixard_node::codec::MESSAGE_LEN_MAX;
use blixard_node::key::Key;
use bytes::{Buf as _, Bytes, BytesMut};
use hyper::body::{Body as _, Frame};
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tower::Service;

use super::access;
use super::pace::Pace;
use super::peer::Room;
use super::requests::{HEAD_LEN, report_reads};
use crate::net::{Origin, Peers};

/// Small messages have a budget of their own. Heartbeats must not wait behind large messages.
const SMALL_LEN_MAX: usize = 64 << 10;

/// The largest total size of the small messages from members, of the large ones, and of messages from
/// other nodes.
const SMALL_BYTES_MAX: usize = 16 << 20;
const LARGE_BYTES_MAX: usize = 2 * MESSAGE_LEN_MAX;
const STRANGERS_BYTES_MAX: usize = 4 << 20;

/// The largest message of a node that is not a member.
const STRANGER_LEN_MAX: usize = 64 << 10;

/// How long a node may take to send a message, including the time until there is room for it.
const MESSAGE_MAX: Duration = Duration::from_secs(60);
const STRANGER_MESSAGE_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
struct Budgets {
    small: Arc<Semaphore>,
    large: Arc<Semaphore>,
    strangers: (Arc<Semaphore>, Arc<Pace>),
}

/// The `PeerService`, whose messages use a budget.
#[derive(Clone, Debug)]
pub(super) struct Budgeted<S> {
    service: S,
    peers: Peers,
    budgets: Budgets,
}

impl<S> Budgeted<S> {
    pub(super) fn new(service: S, peers: Peers) -> Self {
        let budget = |len| Arc::new(Semaphore::new(len));
        let budgets = Budgets {
            small: budget(SMALL_BYTES_MAX),
            large: budget(LARGE_BYTES_MAX),
            strangers: (budget(STRANGERS_BYTES_MAX), Arc::default()),
        };
        Self { service, peers, budgets }
    }
}

impl<S: NamedService> NamedService for Budgeted<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Budgeted<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let key = access::key_in(request.extensions());
        let is_stranger = !self.peers.may_be_member(key);
        let origin = request.extensions().get::<Origin>().cloned();
        let stream = origin.as_ref().and_then(Origin::open_stream);
        if is_stranger && stream.is_none() {
            let reason = "a node needs one stream only";
            return Box::pin(async move { Ok(Status::resource_exhausted(reason).into_http()) });
        }
        let room = Room::new(self.budgets.strangers.clone());
        request.extensions_mut().insert(room.clone());
        let (peers, budgets) = (self.peers.clone(), self.budgets.clone());
        let request = report_reads(request).map(|body| {
            Body::new(Messages {
                body,
                rest: Bytes::new(),
                head: BytesMut::new(),
                // The first message must come soon.
                is_idle: false,
                left: 0,
                waiting: None,
                late: Box::pin(sleep(STRANGER_MESSAGE_MAX)),
                key,
                is_stranger,
                origin,
                peers,
                budgets,
                room,
                _stream: stream,
            })
        });
        Box::pin(self.service.call(request))
    }
}

type Waiting = Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send>>;

/// The body of a request. Each of its frames belongs to one message.
struct Messages {
    body: Body,
    /// Received, but not passed on.
    rest: Bytes,
    /// The head of the next message, as far as it was received.
    head: BytesMut,
    /// Whether the last message is complete.
    is_idle: bool,
    /// The length of the current message's rest.
    left: usize,
    /// Ready when there is room for the next message.
    waiting: Option<Waiting>,
    late: Pin<Box<Sleep>>,
    key: Option<Key>,
    is_stranger: bool,
    /// The connection, until its caller is known to be a member.
    origin: Option<Origin>,
    peers: Peers,
    budgets: Budgets,
    room: Room,
    _stream: Option<OwnedSemaphorePermit>,
}

impl Messages {
    /// Begins to receive a message of `len` bytes.
    fn begin(&mut self, len: usize) -> Result<(), Status> {
        (self.left, self.is_idle) = (len, false);
        self.is_stranger = self.is_stranger && !self.peers.may_be_member(self.key);
        if self.is_stranger {
            self.late.as_mut().reset(Instant::now() + STRANGER_MESSAGE_MAX);
            if len > STRANGER_LEN_MAX {
                let reason = format!("{len} bytes are too many for a node that is not a member");
                return Err(Status::resource_exhausted(reason));
            }
            return Ok(());
        }
        let is_member = |_: &mut _| self.key.is_some_and(|key| self.peers.member_with(key).is_some());
        self.origin.take_if(is_member).iter().for_each(Origin::joined);
        self.late.as_mut().reset(Instant::now() + MESSAGE_MAX);
        let budget = if len <= SMALL_LEN_MAX { &self.budgets.small } else { &self.budgets.large };
        // Longer messages are refused when their head is read.
        let len = len.min(MESSAGE_LEN_MAX) as u32;
        self.waiting = Some(Box::pin(Arc::clone(budget).acquire_many_owned(len)));
        Ok(())
    }

    fn poll_part(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            if let Some(waiting) = &mut self.waiting {
                let room = ready!(waiting.as_mut().poll(cx));
                self.waiting = None;
                room.into_iter().for_each(|room| self.room.put(room));
            }
            if self.head.len() == HEAD_LEN {
                self.is_idle = self.left == 0;
                return Poll::Ready(Some(Ok(Frame::data(self.head.split().freeze()))));
            }
            if self.rest.is_empty() {
                match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                    Some(Ok(frame)) => match frame.into_data() {
                        Ok(data) => self.rest = data,
                        Err(other) => return Poll::Ready(Some(Ok(other))),
                    },
                    end => return Poll::Ready(end),
                }
            } else if self.left > 0 {
                let part = self.rest.split_to(self.left.min(self.rest.len()));
                self.left -= part.len();
                self.is_idle = self.left == 0;
                return Poll::Ready(Some(Ok(Frame::data(part))));
            } else {
                let missing = HEAD_LEN - self.head.len();
                self.head.extend_from_slice(&self.rest.split_to(missing.min(self.rest.len())));
                if self.head.len() == HEAD_LEN {
                    let len = (&self.head[1..]).get_u32();
                    if let Err(status) = self.begin(len as usize) {
                        return Poll::Ready(Some(Err(status)));
                    }
                }
            }
        }
    }
}

impl hyper::body::Body for Messages {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let part = self.poll_part(cx);
        if part.is_pending() && !self.is_idle && self.late.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Some(Err(Status::deadline_exceeded("a message was not complete in time"))));
        }
        part
    }
}

#[cfg(test)]
mod tests {
    use blixard_node::ids::NodeId;
    use http_body_util::{BodyExt as _, StreamBody};
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;
    use crate::metrics::Metrics;
    use crate::net::Own;

    /// A stream to a node that knows no members, so everybody may be one. Returns the sender of its
    /// parts, its body, and the room of its newest message.
    fn stream(budgets: &Budgets) -> (mpsc::Sender<Result<Frame<Bytes>, Status>>, Body, Room) {
        let own = Own { me: NodeId(1), address: "a:1".into(), invite: None };
        let (peers, _) =
            Peers::new(own, Arc::new(|_| Box::pin(async { Err("refused".into()) })), Metrics::default());
        let (passed, mut calls) = mpsc::channel(1);
        let service = tower::service_fn(move |request: Request<Body>| {
            let passed = passed.clone();
            async move {
                let room = request.extensions().get::<Room>().unwrap().clone();
                passed.try_send((request.into_body(), room)).unwrap();
                Ok(Response::new(Body::empty()))
            }
        });
        let (parts, received) = mpsc::channel(9);
        let body = Body::new(StreamBody::new(ReceiverStream::new(received)));
        let call = Budgeted { service, peers, budgets: budgets.clone() }.call(Request::new(body));
        assert!(futures_now(call).is_ok());
        let (body, room) = calls.try_recv().unwrap();
        (parts, body, room)
    }

    fn futures_now<T>(future: impl Future<Output = T>) -> T {
        match std::pin::pin!(future).poll(&mut Context::from_waker(std::task::Waker::noop())) {
            Poll::Ready(done) => done,
            Poll::Pending => panic!("it does not wait"),
        }
    }

    fn budgets() -> Budgets {
        let budget = |len| Arc::new(Semaphore::new(len));
        Budgets {
            small: budget(100),
            large: budget(SMALL_LEN_MAX + 10),
            strangers: (budget(9), Arc::default()),
        }
    }

    fn message(len: usize) -> Vec<u8> {
        [&[0][..], &(len as u32).to_be_bytes(), &vec![7; len]].concat()
    }

    #[tokio::test]
    async fn part_belongs_to_one_message_that_has_room() {
        let budgets = budgets();
        let (parts, mut body, room) = stream(&budgets);
        let bytes = [message(10), message(0), message(90)].concat();
        for part in bytes.chunks(7) {
            let _ = parts.try_send(Ok(Frame::data(Bytes::copy_from_slice(part))));
            let mut passed = Vec::new();
            while let Some(Ok(frame)) =
                tokio::time::timeout(Duration::from_millis(1), body.frame()).await.unwrap_or(None)
            {
                passed.extend(frame.into_data());
            }
            assert!(passed.iter().all(|part| part.len() <= 7));
        }
        assert_eq!(budgets.small.available_permits(), 10, "only the newest message has room");
        assert!(room.take(0, Default::default()).await.is_some());
        assert_eq!(budgets.small.available_permits(), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn large_message_waits_until_there_is_room_for_all_of_it() {
        let budgets = budgets();
        let large = Bytes::from(message(SMALL_LEN_MAX + 1));
        let (first, mut first_body, first_room) = stream(&budgets);
        let (second, mut second_body, _) = stream(&budgets);
        for parts in [&first, &second] {
            parts.try_send(Ok(Frame::data(large.slice(..9)))).unwrap();
        }
        assert!(first_body.frame().await.is_some());
        let waits = tokio::time::timeout(Duration::from_secs(1), second_body.frame()).await;
        assert!(waits.is_err(), "half of the first message has arrived, and there is room for it only");
        drop(first_room.take(0, Default::default()).await);
        assert!(second_body.frame().await.unwrap().is_ok());
        second_body.frame().await.unwrap().unwrap();
        let late = second_body.frame().await.unwrap().unwrap_err();
        assert_eq!(late.code(), tonic::Code::DeadlineExceeded, "the rest does not come");
    }
}
