//! The memory for the calls of clients.
//!
//! Users of this machine and people from other machines have a budget each, in bytes. Neither can use
//! up what the other needs, or what members need.
//!
//! A call waits for enough room for a large answer. From the encoded answer on, it keeps room for the
//! actual size, until the client has received it. A client that does not read its answers loses its
//! connection. [`requests`](super::requests) has the rules for what a client sends.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use blixard_node::access::Caller;
use blixard_node::error::RequestError;
use blixard_proto::error::status;
use blixard_proto::shape::Shape;
use bytes::Bytes;
use hyper::body::{Body as _, Frame};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tower::Service;

use super::requests::{Incoming, REQUESTS_BYTES_MAX, Received, report_reads};
use super::unread::{Unread, UnreadAnswers};
use crate::net::Origin;

/// The largest total size of the answers that are made or sent.
const ANSWERS_BYTES_MAX: usize = 16 << 20;

/// How long a call waits for room.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// How long a client may take to receive an answer.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(30);

/// The kinds of methods, by their answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    /// It may have a long answer, or a stream of them. While an answer is made, it is in memory in several forms.
    Long(u32),
    /// It reads something that is nearly always small. A large answer is refused if there is no room for it.
    Get,
    Short,
    /// It waits for a guest, and takes no room meanwhile.
    Exec,
    /// It may last for hours. Its answer is short, or a stream whose queue has a limit of its own.
    Lasting,
}

impl Method {
    fn at(path: &str) -> Self {
        let (service, method) = path.rsplit_once('/').unwrap_or_default();
        match (service.rsplit('.').next().unwrap_or_default(), method) {
            ("ImageService", "List") | (_, "Get" | "Notes" | "Usage" | "Snapshots") => Self::Get,
            (_, "Exec") => Self::Exec,
            ("GuestService" | "ImageService" | "VolumeService" | "Health" | "ServerReflection", _) => {
                Self::Lasting
            }
            (_, "List" | "Changes" | "Backup") => Self::Long(4 << 20),
            (_, "Status") => Self::Long(1 << 20),
            _ => Self::Short,
        }
    }

    fn room(self) -> u32 {
        match self {
            Self::Long(len) => len,
            Self::Get | Self::Short => 64 << 10,
            Self::Exec | Self::Lasting => 0,
        }
    }
}

/// The budgets of all clients.
#[derive(Clone, Debug)]
pub(super) struct Budgets {
    users: Arc<Budget>,
    people: Arc<Budget>,
}

/// The budget of one kind of caller.
#[derive(Debug)]
struct Budget {
    who: &'static str,
    calls_max: usize,
    calls: Arc<Semaphore>,
    /// Calls that wait for guests and disks must not keep the others out.
    slow_calls: Arc<Semaphore>,
    requests: Arc<Semaphore>,
    answers: Arc<Semaphore>,
    unread: UnreadAnswers,
}

impl Default for Budgets {
    fn default() -> Self {
        Self { users: Budget::new("users of its machine", 1_024), people: Budget::new("people", 256) }
    }
}

impl Budget {
    fn new(who: &'static str, calls_max: usize) -> Arc<Self> {
        Arc::new(Self {
            who,
            calls_max,
            calls: Arc::new(Semaphore::new(calls_max)),
            slow_calls: Arc::new(Semaphore::new(calls_max)),
            requests: Arc::new(Semaphore::new(REQUESTS_BYTES_MAX)),
            answers: Arc::new(Semaphore::new(ANSWERS_BYTES_MAX)),
            unread: UnreadAnswers::default(),
        })
    }

    fn is_full(&self, what: &str, max: usize) -> Status {
        let what = format!("this member's {what} {}", self.who);
        status(&RequestError::Overloaded { what, max: max as u64 })
    }

    /// Waits for room for an answer.
    async fn enter(&self, method: Method) -> Result<Room, Status> {
        let calls =
            if matches!(method, Method::Exec | Method::Lasting) { &self.slow_calls } else { &self.calls };
        let call = Arc::clone(calls).try_acquire_owned();
        let call = call.map_err(|_| self.is_full("queue of requests from", self.calls_max))?;
        match timeout(WAIT_MAX, Arc::clone(&self.answers).acquire_many_owned(method.room())).await {
            Ok(Ok(answer)) => Ok(Room { method, _call: call, answer, unread: self.unread.clone() }),
            _ => Err(self.is_full("memory (in bytes) for answers to", ANSWERS_BYTES_MAX)),
        }
    }
}

/// The part of a budget that a call has.
#[derive(Debug)]
struct Room {
    method: Method,
    _call: OwnedSemaphorePermit,
    answer: OwnedSemaphorePermit,
    unread: UnreadAnswers,
}

impl Room {
    /// Keeps exactly `len` bytes. Returns false if that is more than the budget has left.
    fn resize(&mut self, len: usize) -> bool {
        drop(self.answer.split(self.answer.num_permits().saturating_sub(len)));
        let missing = len - self.answer.num_permits();
        let more = Arc::clone(self.answer.semaphore()).try_acquire_many_owned(missing as u32);
        more.map(|more| self.answer.merge(more)).is_ok()
    }
}

/// A service whose calls use a budget.
#[derive(Clone, Debug)]
pub(super) struct Budgeted<S> {
    service: S,
    budgets: Budgets,
}

impl<S> Budgeted<S> {
    pub(super) fn new(service: S, budgets: &Budgets) -> Self {
        Self { service, budgets: budgets.clone() }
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

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let budget = match request.extensions().get() {
            Some(Caller::User { .. }) => self.budgets.users.clone(),
            _ => self.budgets.people.clone(),
        };
        let origin = request.extensions().get::<Origin>().cloned();
        // The clone may not be ready.
        let clone = self.service.clone();
        let mut service = std::mem::replace(&mut self.service, clone);
        Box::pin(async move {
            let room = match budget.enter(Method::at(request.uri().path())).await {
                Ok(room) => room,
                Err(status) => return Ok(status.into_http()),
            };
            let shape = Shape::at(request.uri().path());
            let received = Received::new(budget.who, Arc::clone(&budget.requests));
            let request = report_reads(request)
                .map(|body| Body::new(Incoming::new(body, shape, Arc::clone(&received))));
            let response = service.call(request).await?;
            drop(received);
            Ok(if room.method == Method::Lasting {
                response
            } else {
                keep_room(response, room, origin).await
            })
        })
    }
}

/// Encodes an answer, and keeps room for it until the client has received it.
async fn keep_room(response: Response<Body>, mut room: Room, origin: Option<Origin>) -> Response<Body> {
    let (head, mut body) = response.into_parts();
    // A stream may have no message yet.
    let first = poll_fn(|cx| match Pin::new(&mut body).poll_frame(cx) {
        Poll::Ready(frame) => Poll::Ready(frame),
        Poll::Pending => Poll::Ready(None),
    })
    .await;
    let len = first.iter().flatten().next().map(|frame| frame.data_ref().map_or(0, Bytes::len));
    if len.is_some_and(|len| !room.resize(len)) && room.method == Method::Get {
        let what = "this member's memory (in bytes) for answers".into();
        return status(&RequestError::Overloaded { what, max: ANSWERS_BYTES_MAX as u64 }).into_http();
    }
    let unread = origin.filter(|_| len.is_some()).map(|origin| room.unread.add(origin));
    Response::from_parts(head, Body::new(Outgoing { first, unread, body, room: Some(Arc::new(room)) }))
}

/// The body of an answer. Its parts keep the room until the connection has sent them.
struct Outgoing {
    first: Option<Result<Frame<Bytes>, Status>>,
    /// Dropped when the first part is sent. Streams go on after that.
    unread: Option<Unread>,
    body: Body,
    room: Option<Arc<Room>>,
}

struct Part {
    data: Bytes,
    _unread: Option<Unread>,
    _room: Arc<Room>,
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl hyper::body::Body for Outgoing {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match self.first.take() {
            Some(frame) => Poll::Ready(Some(frame)),
            None => Pin::new(&mut self.body).poll_frame(cx),
        };
        let Some(room) = self.room.take() else { return frame };
        // Other answers have a single part. Their room is free before the client can send its next request.
        self.room = matches!(room.method, Method::Long(_)).then(|| Arc::clone(&room));
        let unread = self.unread.take();
        let keep = |data| Bytes::from_owner(Part { data, _unread: unread, _room: room });
        frame.map_ok(|frame| frame.map_data(keep))
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, Full};
    use tokio::io::AsyncReadExt as _;
    use tonic::transport::server::Connected as _;

    use super::*;
    use crate::api::requests::tests::message;
    use crate::net::{self, Connection};

    /// Calls a service that answers with `len` bytes.
    async fn call(budgets: &Budgets, path: &str, len: usize) -> Response<Body> {
        let service = tower::service_fn(move |request: Request<Body>| async move {
            request.into_body().collect().await.unwrap();
            Ok(Response::new(Body::new(Full::new(Bytes::from(vec![1; len])))))
        });
        let request = Request::post(path).body(Body::new(Full::new(Bytes::from(message(10_000))))).unwrap();
        Budgeted::new(service, budgets).call(request).await.unwrap()
    }

    fn free(budgets: &Budgets) -> [usize; 3] {
        let Budget { calls, requests, answers, .. } = &*budgets.people;
        [calls, requests, answers].map(|budget| budget.available_permits())
    }

    const ALL: [usize; 3] = [256, REQUESTS_BYTES_MAX, ANSWERS_BYTES_MAX];

    #[tokio::test]
    async fn answer_keeps_room_for_its_size_until_it_is_sent() {
        let budgets = Budgets::default();
        let mut answer = call(&budgets, "/Service/List", 1_000).await;
        assert_eq!(free(&budgets), [255, REQUESTS_BYTES_MAX, ANSWERS_BYTES_MAX - 1_000]);
        let part = answer.body_mut().frame().await.unwrap().unwrap().into_data().unwrap();
        drop(answer);
        assert_eq!(free(&budgets), [255, REQUESTS_BYTES_MAX, ANSWERS_BYTES_MAX - 1_000], "it is not sent");
        drop(part);
        assert_eq!(free(&budgets), ALL);
    }

    #[tokio::test(start_paused = true)]
    async fn call_without_room_for_its_answer_is_refused_after_a_while() {
        let budgets = Budgets::default();
        let mut unread = Vec::new();
        for _ in 0..ANSWERS_BYTES_MAX / (3 << 20) {
            unread.push(call(&budgets, "/Service/List", 3 << 20).await);
        }
        let refused = call(&budgets, "/Service/List", 1).await;
        let status = Status::from_header_map(refused.headers()).unwrap();
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        assert_eq!(call(&budgets, "/Service/Start", 1).await.headers().get("grpc-status"), None);
        unread.clear();
        assert_eq!(call(&budgets, "/Service/List", 1).await.headers().get("grpc-status"), None);
    }

    #[tokio::test(start_paused = true)]
    async fn unread_answer_ends_its_connection() {
        let (near, _far) = tokio::io::duplex(1);
        let mut connection = Connection::new(near, net::Caller::Network { key: None });
        let budgets = Budgets::default();
        let room = budgets.people.enter(Method::at("Hello")).await.unwrap();
        let answer = Response::new(Body::new(Full::new(Bytes::from_static(b"1"))));
        let began = tokio::time::Instant::now();
        let unread = keep_room(answer, room, Some(connection.connect_info())).await;
        assert_eq!(connection.read(&mut [0]).await.unwrap(), 0);
        assert_eq!(began.elapsed(), ANSWER_MAX);
        drop(unread);
        assert_eq!(free(&budgets), ALL);
    }

    #[tokio::test(start_paused = true)]
    async fn stream_stays_open_while_it_is_read() {
        let (near, _far) = tokio::io::duplex(1);
        let mut connection = Connection::new(near, net::Caller::Network { key: None });
        let room = Budgets::default().people.enter(Method::at("Backup")).await.unwrap();
        let parts =
            tokio_stream::iter(["1", "2"].map(|text| Ok::<_, Status>(Frame::data(Bytes::from(text)))));
        let answer = Response::new(Body::new(http_body_util::StreamBody::new(parts)));
        let mut stream = keep_room(answer, room, Some(connection.connect_info())).await;
        drop(stream.body_mut().frame().await.unwrap());
        assert!(timeout(2 * ANSWER_MAX, connection.read(&mut [0])).await.is_err(), "the connection is open");
        assert!(stream.body_mut().frame().await.is_some());
    }

    #[tokio::test]
    async fn large_vm_takes_more_room_or_is_refused() {
        let budgets = Budgets::default();
        let _unread =
            [call(&budgets, "/Service/Get", 100).await, call(&budgets, "/Service/Get", 15 << 20).await];
        assert_eq!(free(&budgets), [254, REQUESTS_BYTES_MAX, (1 << 20) - 100]);
        let refused = call(&budgets, "/Service/Get", 2 << 20).await;
        assert_eq!(
            Status::from_header_map(refused.headers()).unwrap().code(),
            tonic::Code::ResourceExhausted
        );
    }

    #[tokio::test]
    async fn commands_in_guests_do_not_keep_other_calls_out() {
        let budgets = Budgets::default();
        let mut running = Vec::new();
        while let Ok(room) = budgets.people.enter(Method::at("/blixard.v1.GuestService/Exec")).await {
            running.push(room);
        }
        assert_eq!((running.len(), free(&budgets)), (256, ALL));
    }
}
