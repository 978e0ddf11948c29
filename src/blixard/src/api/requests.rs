//! The memory for the requests of clients.
//!
//! A message is received only if there is room for the length that it announces. It is decoded only if
//! there is room for its lists, too. A call keeps the room of its largest message, because the buffer of
//! its decoder never shrinks.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use blixard_node::error::RequestError;
use blixard_proto::convert::BadMessage;
use blixard_proto::error::{bad_message, status};
use blixard_proto::shape::Shape;
use bytes::{Bytes, BytesMut};
use hyper::body::{Body as _, Frame};
use tokio::sync::Semaphore;
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Request;

use crate::net::Origin;

/// The largest total size of the requests that are received or worked on.
pub(super) const REQUESTS_BYTES_MAX: usize = 16 << 20;

/// The memory that each call has without the budget. So a small request passes a full budget.
const FREE_LEN: usize = 4 << 10;

/// The longest message.
const MESSAGE_LEN_MAX: usize = 4 << 20;

/// How long a client may take to send a request, or the first message of a stream.
const REQUEST_MAX: Duration = Duration::from_secs(10);

/// The length of the head of a gRPC message: whether it is compressed, and its length.
pub(super) const HEAD_LEN: usize = 5;

/// The memory of a request. It is free when the call is answered and its body is dropped.
#[derive(Debug)]
pub(super) struct Received {
    who: &'static str,
    budget: Arc<Semaphore>,
    taken: Mutex<usize>,
}

impl Received {
    pub(super) fn new(who: &'static str, budget: Arc<Semaphore>) -> Arc<Self> {
        Arc::new(Self { who, budget, taken: Mutex::new(0) })
    }

    fn grow_to(&self, len: usize) -> Result<(), Status> {
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        let missing = len.saturating_sub(FREE_LEN + *taken);
        let room =
            self.budget.try_acquire_many(u32::try_from(missing).unwrap_or(u32::MAX)).map_err(|_| {
                let what = format!("this member's memory (in bytes) for requests of {}", self.who);
                status(&RequestError::Overloaded { what, max: REQUESTS_BYTES_MAX as u64 })
            })?;
        room.forget();
        *taken += missing;
        Ok(())
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        self.budget.add_permits(*self.taken.get_mut().unwrap_or_else(PoisonError::into_inner));
    }
}

/// Makes a request tell its connection when data was read. That data no longer counts there.
pub(super) fn report_reads(request: Request<Body>) -> Request<Body> {
    let Some(origin) = request.extensions().get::<Origin>().cloned() else { return request };
    let report = move |frame: &Frame<Bytes>| frame.data_ref().iter().for_each(|_| origin.has_read());
    request.map(|body| Body::new(http_body_util::BodyExt::inspect_frame(body, report)))
}

/// The body of a request. Each of its frames is a whole message that has room.
pub(super) struct Incoming {
    body: Body,
    shape: Shape,
    received: Arc<Received>,
    /// Received, but not part of `message` yet.
    rest: Bytes,
    /// The next message with its head, as far as it was received.
    message: BytesMut,
    /// Whether the client may be silent for any time.
    may_pause: bool,
    /// Set when the request has to be waited for. Most arrive at once.
    late: Option<Pin<Box<Sleep>>>,
}

impl Incoming {
    pub(super) fn new(body: Body, shape: Shape, received: Arc<Received>) -> Self {
        let (rest, message) = Default::default();
        Self { body, shape, received, rest, message, may_pause: false, late: None }
    }

    /// The length of the next message without its head, once that is known.
    fn announced(&self) -> Option<usize> {
        let [_compressed, len @ ..] = *self.message.first_chunk::<HEAD_LEN>()?;
        Some(u32::from_be_bytes(len) as usize)
    }

    fn missing(&self) -> usize {
        HEAD_LEN + self.announced().unwrap_or(0) - self.message.len()
    }

    /// Moves received bytes into the head or the content of the message.
    fn fill(&mut self) -> Result<(), Status> {
        let part = self.rest.split_to(self.missing().min(self.rest.len()));
        self.message.extend_from_slice(&part);
        let Some(len) = self.announced().filter(|_| self.message.len() == HEAD_LEN) else { return Ok(()) };
        if len > MESSAGE_LEN_MAX {
            return Err(invalid(format!("has {len} bytes. The limit is {MESSAGE_LEN_MAX}")));
        }
        self.received.grow_to(len)?;
        self.message.reserve(len);
        Ok(())
    }

    fn finish(&mut self) -> Result<Bytes, Status> {
        let message = std::mem::take(&mut self.message).freeze();
        let memory = self.shape.memory_of(&message[HEAD_LEN..]);
        self.received.grow_to(memory.ok_or_else(|| invalid("is not a Protobuf message".into()))?)?;
        self.may_pause = self.shape.is_stream;
        Ok(message)
    }

    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        while self.missing() > 0 {
            if !self.rest.is_empty() {
                self.fill()?;
                continue;
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)).transpose()? {
                // No method reads trailers.
                Some(frame) => self.rest = frame.into_data().unwrap_or_default(),
                None if self.message.is_empty() => return Poll::Ready(Ok(None)),
                None => return Poll::Ready(Err(invalid("ends in the middle of a message".into()))),
            }
        }
        Poll::Ready(self.finish().map(Some))
    }

    fn is_late(&mut self, cx: &mut Context<'_>) -> bool {
        !self.may_pause
            && self.late.get_or_insert_with(|| Box::pin(sleep(REQUEST_MAX))).as_mut().poll(cx).is_ready()
    }
}

fn invalid(reason: String) -> Status {
    bad_message(&BadMessage::new("request", reason))
}

impl hyper::body::Body for Incoming {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let message = self.poll_message(cx);
        if message.is_pending() && self.is_late(cx) {
            let late = format!("the request was not complete within {REQUEST_MAX:?}");
            return Poll::Ready(Some(Err(Status::deadline_exceeded(late))));
        }
        message.map(Result::transpose).map_ok(Frame::data)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use http_body_util::{BodyExt as _, StreamBody};
    use tokio::time::timeout;
    use tokio_stream::StreamExt as _;
    use tonic::Code;

    use super::*;

    const EXEC: &str = "/blixard.v1.GuestService/Exec";
    const SSH: &str = "/blixard.v1.GuestService/Ssh";

    fn framed(content: &[u8]) -> Vec<u8> {
        [&[0][..], &(content.len() as u32).to_be_bytes(), content].concat()
    }

    /// A message of `len` bytes with numbers only.
    pub(in crate::api) fn message(len: usize) -> Vec<u8> {
        framed(&vec![0x08; len])
    }

    /// A request that stays open after these parts, and its budget of 100,000 bytes.
    fn request<'a>(path: &str, parts: impl IntoIterator<Item = &'a [u8]>) -> (Incoming, Arc<Semaphore>) {
        let frame = |part| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(part)));
        let frames = tokio_stream::iter(parts.into_iter().map(frame).collect::<Vec<_>>());
        let body = Body::new(StreamBody::new(frames.chain(tokio_stream::pending())));
        let budget = Arc::new(Semaphore::new(100_000));
        (Incoming::new(body, Shape::at(path), Received::new("people", Arc::clone(&budget))), budget)
    }

    async fn next(body: &mut Incoming) -> Result<Vec<u8>, Code> {
        let frame = body.frame().await.unwrap().map_err(|status| status.code())?;
        Ok(frame.into_data().unwrap().into())
    }

    #[tokio::test]
    async fn messages_are_whole_however_they_arrive() {
        let messages = [message(10), message(0), message(90)];
        let bytes = messages.concat();
        for len in 1..=bytes.len() {
            let (mut body, _) = request(SSH, bytes.chunks(len));
            for message in &messages {
                assert_eq!(next(&mut body).await.as_ref(), Ok(message), "in parts of {len} bytes");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn head_takes_room_for_the_whole_message_until_it_is_late() {
        let (mut body, budget) = request(EXEC, [&message(FREE_LEN + 60_000)[..HEAD_LEN]]);
        assert_eq!(next(&mut body).await, Err(Code::DeadlineExceeded));
        assert_eq!(budget.available_permits(), 40_000);
        drop(body);
        assert_eq!(budget.available_permits(), 100_000);
    }

    #[tokio::test]
    async fn only_small_message_passes_a_full_budget() {
        let (mut body, budget) = request(SSH, [&message(FREE_LEN)[..], &message(FREE_LEN + 2)[..HEAD_LEN]]);
        budget.forget_permits(100_000);
        assert!(next(&mut body).await.is_ok());
        assert_eq!(next(&mut body).await, Err(Code::ResourceExhausted));
    }

    #[tokio::test]
    async fn short_message_with_a_long_list_is_refused() {
        let (mut body, _) = request(EXEC, [&framed(&[0x12, 0].repeat(2_000))[..]]);
        assert_eq!(next(&mut body).await, Err(Code::ResourceExhausted));
    }

    #[tokio::test]
    async fn stream_keeps_the_room_of_its_largest_message() {
        let messages = [40_000, 60_000, 50_000].map(|len| message(FREE_LEN + len));
        let (mut body, budget) = request(SSH, messages.iter().map(Vec::as_slice));
        for _ in &messages {
            next(&mut body).await.unwrap();
        }
        assert_eq!(budget.available_permits(), 40_000);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_stream_may_stay_open_after_its_first_message() {
        for (path, expected) in [(EXEC, Some(Err(Code::DeadlineExceeded))), (SSH, None)] {
            let (mut body, _) = request(path, [&message(2)[..]]);
            next(&mut body).await.unwrap();
            assert_eq!(timeout(9 * REQUEST_MAX, next(&mut body)).await.ok(), expected);
        }
    }

    #[tokio::test]
    async fn invalid_message_is_refused() {
        for message in [&message(MESSAGE_LEN_MAX + 2)[..HEAD_LEN], &message(1)] {
            assert_eq!(next(&mut request(EXEC, [message]).0).await, Err(Code::InvalidArgument));
        }
    }
}
