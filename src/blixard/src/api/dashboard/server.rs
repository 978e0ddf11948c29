//! The HTTP server for one connection. A stranger gets the page or an error, and no body of theirs is read.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use blixard_node::error::RequestError;
use blixard_proto::convert::BadMessage;
use blixard_proto::error::{bad_message, status};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper::{Method, Request};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::time::timeout;
use tonic::Status;

use super::answers::{self, Answer};
use super::calls::Call;
use super::{Dashboard, login, page};
use crate::api::Shared;
use crate::net::{Origin, STREAM_ERRORS_MAX, Visit};

/// The largest head and the largest body of a request, in bytes.
const HEAD_LEN_MAX: u32 = 16 << 10;
const BODY_LEN_MAX: usize = 16 << 10;

/// How long a browser may take to send a head, a body, or the answer to a keepalive.
const SEND_MAX: Duration = Duration::from_secs(10);

/// The number of requests in one connection. All tabs of a browser share it.
const STREAMS_MAX: u32 = 32;

/// The largest size of what a connection has received and no call has read yet.
const WINDOW_LEN: u32 = 64 << 10;

/// The number of calls of all browsers that wait for their answer.
pub(super) const CALLS_MAX: usize = 512;

/// The server's side of a browser's connection.
#[derive(Clone)]
pub(super) struct Browser {
    pub(super) shared: Arc<Shared>,
    pub(super) dashboard: Arc<Dashboard>,
    pub(super) origin: Origin,
}

impl Browser {
    pub(super) async fn serve(self, Visit { connection, is_http2 }: Visit) {
        let service = service_fn(move |request| self.clone().answer(request));
        // With HTTP/1, browsers open six connections at most, and each console needs one. An error matters
        // only to the browser.
        let _ = if is_http2 {
            http2::Builder::new(TokioExecutor::new())
                .timer(TokioTimer::new())
                .keep_alive_interval(SEND_MAX)
                .keep_alive_timeout(SEND_MAX)
                .max_concurrent_streams(STREAMS_MAX)
                .max_local_error_reset_streams(STREAM_ERRORS_MAX)
                .max_header_list_size(HEAD_LEN_MAX)
                .max_send_buf_size(WINDOW_LEN as usize)
                .initial_stream_window_size(WINDOW_LEN)
                .initial_connection_window_size(WINDOW_LEN)
                .serve_connection(TokioIo::new(connection), service)
                .await
        } else {
            http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(SEND_MAX)
                .max_buf_size(HEAD_LEN_MAX as usize)
                .serve_connection(TokioIo::new(connection), service)
                .await
        };
    }

    async fn answer(self, request: Request<Incoming>) -> Result<Answer, Infallible> {
        // The box frees the large future while the answer waits for a slow browser.
        let mut answer =
            Box::pin(self.route(request)).await.unwrap_or_else(|status| answers::failure(&status));
        page::protect(answer.headers_mut());
        Ok(answer)
    }

    async fn route(&self, request: Request<Incoming>) -> Result<Answer, Status> {
        let (head, body) = request.into_parts();
        let not_found = || Status::not_found("the dashboard is at /");
        if head.method != Method::POST {
            let is_page = head.uri.path() == "/" && matches!(head.method, Method::GET | Method::HEAD);
            return is_page.then(page::answer).ok_or_else(not_found);
        }
        login::check_origin(&head)?;
        match head.uri.path() {
            "/login" => self.log_in(&head).await,
            "/logout" => self.log_out(&head),
            "/call" => {
                // A stranger is refused without a wait, and so holds no permit.
                let _permit = self.dashboard.calls.try_acquire().map_err(|_| {
                    let what = "this member's list of calls from browsers".into();
                    status(&RequestError::Overloaded { what, max: CALLS_MAX as u64 })
                })?;
                let session = self.session(login::ticket(&head)).await?;
                let call =
                    read(body).await.map_err(|reason| bad_message(&BadMessage::new("body", reason)))?;
                self.call(&session, call).await
            }
            _ => Err(not_found()),
        }
    }
}

async fn read(body: Incoming) -> Result<Call, String> {
    let body = timeout(SEND_MAX, Limited::new(body, BODY_LEN_MAX).collect()).await;
    let body = body.map_err(|_| format!("did not arrive within {SEND_MAX:?}"))?;
    let body = body.map_err(|_| format!("is incomplete, or has more than {BODY_LEN_MAX} bytes"))?;
    serde_json::from_slice(&body.to_bytes()).map_err(|error| error.to_string())
}
