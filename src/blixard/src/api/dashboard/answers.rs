//! HTTP answers, and the limit of their memory.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use blixard_node::error::RequestError;
use blixard_proto::error::{error_detail, status};
use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Body;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::server::Browser;

/// The size of all answers that browsers have not received yet.
pub(super) const MEMORY_MAX: usize = 16 << 20;

/// How long a browser may take to receive an answer.
const RECEIVE_MAX: Duration = Duration::from_secs(30);

pub(super) type Answer = Response<UnsyncBoxBody<Bytes, Infallible>>;

pub(super) fn typed(
    kind: &'static str,
    body: impl Body<Data = Bytes, Error = Infallible> + Send + 'static,
) -> Answer {
    let mut answer = Response::new(body.boxed_unsync());
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    answer
}

pub(super) fn json(text: Bytes) -> Answer {
    typed("application/json", Full::new(text))
}

/// An answer that is too short to count.
pub(super) fn small(value: &Value) -> Answer {
    json(value.to_string().into())
}

pub(super) fn error(status: &Status) -> Value {
    let code = error_detail(status).map(|detail| detail.code);
    json!({ "error": { "code": code, "message": super::views::clipped(status.message(), 1_024) } })
}

pub(super) fn failure(status: &Status) -> Answer {
    let mut answer = small(&error(status));
    *answer.status_mut() = match status.code() {
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::FailedPrecondition | Code::Aborted => StatusCode::CONFLICT,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    answer
}

/// A text that holds its share of [`MEMORY_MAX`] until the connection has sent it.
struct Counted {
    text: Box<str>,
    _memory: OwnedSemaphorePermit,
    _unsent: oneshot::Sender<Infallible>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

impl Browser {
    /// Counts a text until it is sent. Closes the connection if that takes too long.
    pub(super) fn counted(&self, text: String) -> Result<Bytes, Status> {
        let len = u32::try_from(text.len()).unwrap_or(u32::MAX);
        let memory = Arc::clone(&self.dashboard.memory).try_acquire_many_owned(len).map_err(|_| {
            let what = "this member's memory for answers to browsers".into();
            status(&RequestError::Overloaded { what, max: MEMORY_MAX as u64 })
        })?;
        let (unsent, sent) = oneshot::channel();
        let origin = self.origin.clone();
        tokio::spawn(async move {
            if timeout(RECEIVE_MAX, sent).await.is_err() {
                origin.hang_up();
            }
        });
        Ok(Bytes::from_owner(Counted { text: text.into(), _memory: memory, _unsent: unsent }))
    }
}
