//! Logs and consoles for browsers: an endless answer with a JSON object in each line.
//!
//! Keys arrive in calls of their own. A WebSocket could not carry the session's proof in a header.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use blixard_node::access::UserRole;
use blixard_proto::error::refusal;
use blixard_proto::v1::{ConsoleInput, ConsoleOpen, LogsRequest};
use bytes::Bytes;
use http_body_util::StreamBody;
use hyper::body::Frame;
use serde_json::{Value, json};
use tokio::sync::mpsc::{self, Sender};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{StreamExt as _, once};
use tonic::{Code, Status};

use super::answers::{self, Answer};
use super::login::Session;
use super::server::Browser;
use super::tickets::Ticket;
use crate::api::guest::{Output, console, logs, while_permitted};
use crate::api::revocation::is_refusal;

/// The number of earlier lines with which a log begins.
const LINES: u64 = 1_000;

/// How often the session of an open stream is checked.
const SESSION_CHECK: Duration = Duration::from_secs(1);

/// How long a guest may take to accept input.
const INPUT_MAX: Duration = Duration::from_secs(5);

type Inputs = BTreeMap<(Ticket, u64), Sender<ConsoleInput>>;

/// The input queues of the open consoles, by session and number.
#[derive(Default)]
pub(super) struct Consoles {
    next: AtomicU64,
    inputs: Mutex<Inputs>,
}

impl Consoles {
    fn open(&self) -> MutexGuard<'_, Inputs> {
        let mut inputs = self.inputs.lock().unwrap_or_else(PoisonError::into_inner);
        inputs.retain(|_, input| !input.is_closed());
        inputs
    }
}

impl Browser {
    pub(super) async fn logs(&self, session: &Session, name: String) -> Result<Answer, Status> {
        session.api.require(UserRole::Operator).await?;
        let request =
            LogsRequest { name, lines: Some(LINES), follow: true, stale: true, ..LogsRequest::default() };
        let lines = logs::open(&session.api, request).await?.map(|chunk| {
            chunk.map(|chunk| json!({ "data": STANDARD.encode(chunk.data), "notice": chunk.notice }))
        });
        Ok(self.stream(session, json!({}), Box::pin(lines), None))
    }

    pub(super) async fn console(&self, session: &Session, name: String) -> Result<Answer, Status> {
        session.api.require(UserRole::Operator).await?;
        let open = Some(ConsoleOpen { name: name.clone(), stale: true, vm: None });
        let (keys, typed) = mpsc::channel(1);
        let input = once(ConsoleInput { open, ..ConsoleInput::default() }).chain(ReceiverStream::new(typed));
        let output = console::open(&session.api, Box::pin(input.map(Ok))).await?;
        tracing::info!(name = session.name, vm = name, "opened a console in the dashboard");
        let number = self.dashboard.consoles.next.fetch_add(1, Ordering::Relaxed);
        self.dashboard.consoles.open().insert((session.ticket, number), keys);
        let lines = output.map(|chunk| chunk.map(|chunk| json!({ "data": STANDARD.encode(chunk.data) })));
        Ok(self.stream(session, json!({ "console": number }), Box::pin(lines), Some(number)))
    }

    pub(super) async fn keys(&self, session: &Session, console: u64, text: String) -> Result<Answer, Status> {
        session.require(UserRole::Operator)?;
        let input = self.dashboard.consoles.open().get(&(session.ticket, console)).cloned();
        let keys = ConsoleInput { data: text.into(), ..ConsoleInput::default() };
        if let Some(input) = input
            && let Ok(Ok(())) = timeout(INPUT_MAX, input.send(keys)).await
        {
            return Ok(answers::small(&json!({})));
        }
        let message = "the console is closed, or the guest reads no input. Open the console again.";
        Err(refusal(Code::FailedPrecondition, "BLX-WEB-005", message.into()))
    }

    /// Sends lines until they end, the page leaves, or the session may no longer read them.
    fn stream(&self, session: &Session, first: Value, lines: Output<Value>, console: Option<u64>) -> Answer {
        let (sender, receiver) = mpsc::channel(1);
        let (browser, ticket) = (self.clone(), session.ticket);
        // A session has the role that this host knows, even if the host is cut off.
        let lines = while_permitted(session.api.clone(), lines);
        tokio::spawn(async move {
            let ended = tokio::select! {
                ended = browser.copy(Box::pin(once(Ok(first)).chain(lines)), &sender) => ended,
                refusal = browser.refusal(ticket) => Err(refusal),
                () = sender.closed() => Ok(()),
            };
            if let Some(number) = console {
                // The end of its input closes the console of a silent guest.
                browser.dashboard.consoles.open().remove(&(ticket, number));
            }
            if let Err(status) = ended {
                let _ = sender.send(format!("{}\n", answers::error(&status)).into()).await;
            }
        });
        let frames = ReceiverStream::new(receiver).map(|line| Ok(Frame::data(line)));
        answers::typed("application/x-ndjson", StreamBody::new(frames))
    }

    async fn copy(&self, mut lines: Output<Value>, to: &Sender<Bytes>) -> Result<(), Status> {
        while let Some(line) = lines.try_next().await? {
            if to.send(self.counted(format!("{line}\n"))?).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Waits until a session has ended, or is no longer that of an operator.
    async fn refusal(&self, ticket: Ticket) -> Status {
        loop {
            sleep(SESSION_CHECK).await;
            match self.session(ticket).await.and_then(|session| session.require(UserRole::Operator)) {
                Err(status) if is_refusal(&status) => return status,
                _ => {}
            }
        }
    }
}
