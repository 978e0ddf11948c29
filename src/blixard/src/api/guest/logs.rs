//! The `Logs` call: sends the output of a VM from its host to the client, also when the VM moves.

use std::time::Duration;

use blixard_node::error::RequestError;
use blixard_node::ids::{Epoch, NodeId, VmId};
use blixard_node::request::{Consistency, VmView};
use blixard_node::spec::{Phase, VmName};
use blixard_proto::convert::consistency;
use blixard_proto::error::{GuestError, request_error};
use blixard_proto::v1::guest_service_client::GuestServiceClient;
use blixard_proto::v1::{LogsChunk, LogsRequest};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::tail::{Piece, Start, Tail};
use super::{CHUNKS_MAX, forwarded_error, host_of};
use crate::api::{Api, vm_name};

/// The interval at which a file is checked for new output.
const FILE_POLL: Duration = Duration::from_millis(100);

/// The interval at which a follower checks where its VM is, and tries an unreachable host again.
const VM_POLL: Duration = Duration::from_secs(1);

type Sender = mpsc::Sender<Result<LogsChunk, Status>>;

pub(in crate::api) async fn open(
    api: &Api,
    request: LogsRequest,
) -> Result<ReceiverStream<Result<LogsChunk, Status>>, Status> {
    let name = vm_name(&request.name)?;
    let permit = api.guests.permit()?;
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    let follow = request.follow;
    match request.vm {
        // Forwarded by another member.
        Some(id) => {
            let source = Source::local(api, &name, VmId(id), &request).await?;
            tokio::spawn(async move {
                copy(source, follow, &sender).await;
                drop(permit);
            });
        }
        None => {
            let vm = api.vm(&name, consistency(request.stale)).await?;
            let follower = Follower::new(api.clone(), name, request, vm.id);
            let source = match (follow, host_of(&vm)) {
                // The follower opens the source, and reports errors in the stream.
                (true, _) => None,
                (false, Some(host)) => Some(follower.source(host).await?),
                (false, None) => {
                    return Err(GuestError::NoOutput { name: follower.name, node: None }.status());
                }
            };
            tokio::spawn(async move {
                match source {
                    Some(source) => copy(source, false, &sender).await,
                    None => follower.run(*vm, &sender).await,
                }
                drop(permit);
            });
        }
    }
    Ok(ReceiverStream::new(receiver))
}

/// Where the output of a VM comes from.
enum Source {
    /// The files of this host. None while another thread reads them.
    Local(Option<Box<Tail>>),
    /// Another member.
    Remote(Box<Streaming<LogsChunk>>),
}

/// The next item of a source.
enum Next {
    Chunk(LogsChunk),
    /// There is no new output yet.
    Pending,
    /// There will be no more output, perhaps because of an error.
    End(Option<Status>),
}

impl Source {
    async fn local(api: &Api, name: &VmName, vm: VmId, request: &LogsRequest) -> Result<Self, Status> {
        let no_output = || GuestError::NoOutput { name: name.clone(), node: Some(api.me) }.status();
        let state = api.guests.state.clone().ok_or_else(no_output)?;
        let start = match (request.after.as_str(), request.lines) {
            _ if request.previous => Start::Previous,
            ("", None) => Start::Oldest,
            ("", Some(lines)) => Start::Lines(lines),
            (position, _) => Start::After(position.to_owned()),
        };
        let epoch = Epoch(request.epoch.unwrap_or(0));
        let opened = tokio::task::spawn_blocking(move || Tail::open(state, vm, epoch, &start)).await;
        let tail = opened.map_err(|_| shutting_down())?.map_err(|error| unreadable(&error))?;
        if tail.has_run() || request.follow {
            Ok(Self::Local(Some(Box::new(tail))))
        } else {
            Err(no_output())
        }
    }

    async fn remote(
        api: &Api,
        name: &VmName,
        host: NodeId,
        vm: VmId,
        request: &LogsRequest,
    ) -> Result<Self, Status> {
        let mut client = GuestServiceClient::new(api.connect_to_host(host, name).await?);
        let request = LogsRequest { vm: Some(vm.0), ..request.clone() };
        let answer = client.logs(request).await.map_err(|status| forwarded_error(status, name, host))?;
        Ok(Self::Remote(Box::new(answer.into_inner())))
    }

    /// Returns within [`VM_POLL`].
    async fn next(&mut self) -> Next {
        match self {
            Self::Local(tail) => next_local(tail).await,
            Self::Remote(stream) => match timeout(VM_POLL, stream.message()).await {
                Ok(Ok(Some(chunk))) => Next::Chunk(chunk),
                Ok(Ok(None)) => Next::End(None),
                Ok(Err(status)) => Next::End(Some(status)),
                Err(_) => Next::Pending,
            },
        }
    }
}

async fn next_local(tail: &mut Option<Box<Tail>>) -> Next {
    // Reading may block for long if the file system hangs, so it needs a thread for blocking calls.
    let Some(mut moved) = tail.take() else { return Next::End(Some(shutting_down())) };
    let read = tokio::task::spawn_blocking(move || {
        let piece = moved.next();
        (moved, piece)
    });
    let Ok((back, piece)) = read.await else { return Next::End(Some(shutting_down())) };
    *tail = Some(back);
    match piece {
        Ok(Some(Piece::Data(data, position))) => {
            Next::Chunk(LogsChunk { data: data.into(), place: position, notice: String::new() })
        }
        Ok(Some(Piece::NewRun)) => Next::Chunk(notice("restarted")),
        Ok(Some(Piece::Gap)) => Next::Chunk(notice("printed too fast: some output is missing here")),
        Ok(None) => {
            tokio::time::sleep(FILE_POLL).await;
            Next::Pending
        }
        Err(error) => Next::End(Some(unreadable(&error))),
    }
}

fn shutting_down() -> Status {
    Status::unavailable("this node is shutting down")
}

fn unreadable(error: &std::io::Error) -> Status {
    Status::internal(format!("cannot read the output of the VM: {error}"))
}

/// A chunk with a message for the user.
fn notice(text: impl Into<String>) -> LogsChunk {
    LogsChunk { notice: text.into(), ..LogsChunk::default() }
}

/// Sends the chunks of a source to the client until its end. Without `follow`, a local source ends
/// when there is no new output.
async fn copy(mut source: Source, follow: bool, to: &Sender) {
    loop {
        let chunk = match source.next().await {
            Next::Chunk(chunk) => Ok(chunk),
            // Another member may only be slow, and ends the stream by itself.
            Next::Pending if (follow || matches!(source, Source::Remote(_))) && !to.is_closed() => continue,
            Next::Pending | Next::End(None) => return,
            Next::End(Some(status)) => Err(status),
        };
        let is_end = chunk.is_err();
        if to.send(chunk).await.is_err() || is_end {
            return;
        }
    }
}

/// Follows the output of a VM from host to host.
struct Follower {
    api: Api,
    name: VmName,
    /// The client's request, with the position that was reached.
    request: LogsRequest,
    vm: VmId,
    host: Option<NodeId>,
    /// The last notices to the client, so that they are not repeated.
    last_state: String,
    last_error: String,
}

impl Follower {
    fn new(api: Api, name: VmName, request: LogsRequest, vm: VmId) -> Self {
        Self { api, name, request, vm, host: None, last_state: String::new(), last_error: String::new() }
    }

    async fn source(&self, host: NodeId) -> Result<Source, Status> {
        if host == self.api.me {
            Source::local(&self.api, &self.name, self.vm, &self.request).await
        } else {
            Source::remote(&self.api, &self.name, host, self.vm, &self.request).await
        }
    }

    async fn run(mut self, mut vm: VmView, to: &Sender) {
        let mut source = None;
        let mut checked = Instant::now();
        while !to.is_closed() {
            if source.is_none() || host_of(&vm) != self.host {
                // First the last output from the old host.
                if let Some(old) = source.take()
                    && !self.drain(old, to).await
                {
                    return;
                }
                source = self.open_source(&vm, to).await;
            }
            let next = match &mut source {
                Some(source) => source.next().await,
                None => Next::End(None),
            };
            match next {
                Next::Chunk(chunk) => match self.send(chunk, to).await {
                    true => continue,
                    false => return,
                },
                Next::Pending => {}
                Next::End(status) => {
                    source = None;
                    if let Some(status) = status {
                        tracing::debug!(name = %self.name, %status, "lost the output of a VM");
                    }
                    tokio::time::sleep(VM_POLL).await;
                }
            }
            if checked.elapsed() < VM_POLL {
                continue;
            }
            checked = Instant::now();
            match self.api.vm(&self.name, Consistency::Stale).await {
                Ok(now) if now.id == self.vm => {
                    self.report_state(&now, to).await;
                    vm = *now;
                }
                // No member knows the state at the moment.
                Err(status) if !matches!(request_error(&status), Some(RequestError::VmNotFound { .. })) => {}
                // Deleted, or another VM has the name now.
                Ok(_) | Err(_) => {
                    if let Some(old) = source.take() {
                        self.drain(old, to).await;
                    }
                    send_notice("was deleted", to).await;
                    return;
                }
            }
        }
    }

    /// Opens the output on the VM's current host. None if that is impossible at the moment.
    async fn open_source(&mut self, vm: &VmView, to: &Sender) -> Option<Source> {
        let host = host_of(vm);
        if self.host.is_some() && self.host != host {
            // `--lines` only applies to the first output. On a new host, all output is new, except
            // for that of an earlier assignment.
            if !self.request.after.is_empty() {
                self.request.lines = None;
            }
            self.request.epoch = vm.assigned.map(|(_, epoch)| epoch.0);
            if let Some(host) = host {
                send_notice(format!("moved to node {}", host.0), to).await;
            }
        }
        self.host = host;
        match self.source(host?).await {
            Ok(source) => {
                self.last_error.clear();
                Some(source)
            }
            Err(status) => {
                if self.last_error != status.message() {
                    self.last_error = status.message().to_owned();
                    send_notice(format!("{}; still trying", self.last_error), to).await;
                }
                None
            }
        }
    }

    /// Reports the state of a VM that does not run, and so prints nothing.
    async fn report_state(&mut self, vm: &VmView, to: &Sender) {
        let state = if vm.phase == Phase::Running { String::new() } else { describe(vm) };
        if !state.is_empty() && state != self.last_state {
            send_notice(state.clone(), to).await;
        }
        self.last_state = state;
    }

    /// Sends the rest of a source. False if the client is gone.
    async fn drain(&mut self, mut source: Source, to: &Sender) -> bool {
        while let Next::Chunk(chunk) = source.next().await {
            if !self.send(chunk, to).await {
                return false;
            }
        }
        true
    }

    async fn send(&mut self, chunk: LogsChunk, to: &Sender) -> bool {
        if !chunk.place.is_empty() {
            self.request.after.clone_from(&chunk.place);
        }
        to.send(Ok(chunk)).await.is_ok()
    }
}

async fn send_notice(text: impl Into<String>, to: &Sender) {
    // If the client is gone, the follower notices it by itself.
    let _ = to.send(Ok(notice(text))).await;
}

/// The state of a VM in words, such as `failed on node 2 (exit status 1)`.
fn describe(vm: &VmView) -> String {
    let host = vm.assigned.map(|(node, _)| format!(" on node {}", node.0)).unwrap_or_default();
    let why = if vm.reason.is_empty() { String::new() } else { format!(" ({})", vm.reason) };
    format!("{}{host}{why}", vm.phase)
}
