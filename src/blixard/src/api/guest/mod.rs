//! The `GuestService` of the gRPC interface: the output and consoles of VMs, and the ways into them.
//!
//! ```text
//! client ──▶ any member ── finds the VM's host ──▶ that host ──▶ files and sockets of the VM's run
//! ```
//!
//! A request is forwarded once at most. A forwarded request has the ID of the VM, and its receiver
//! only uses its own files and sockets.

pub(super) mod console;
pub(super) mod exec;
mod inside;
pub(super) mod logs;
mod socket;
mod ssh;
mod tail;
mod usage;

use std::error::Error as _;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use blixard_node::access::{Caller, UserRole};
use blixard_node::error::RequestError;
use blixard_node::ids::NodeId;
use blixard_node::request::{Consistency, Read, Response, VmView};
use blixard_node::spec::VmName;
use blixard_proto::error::{GuestError, status};
use blixard_proto::v1::guest_service_server::GuestService;
use blixard_proto::v1::{
    ConsoleInput, ConsoleOutput, ExecRequest, ExecResponse, LogsChunk, LogsRequest, SshInput, SshOutput,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::transport::Channel;
use tonic::{Request, Response as Answer, Status, Streaming};

use super::{Api, Services, unexpected};
use crate::hypervisor::run_dir::StateDir;
use crate::net::{Address, Connect, root_cause};

/// The number of logs and consoles that a member serves or forwards at a time. More are refused.
const STREAMS_MAX: usize = 256;

/// The length of the queue between a source and its connection.
const CHUNKS_MAX: usize = 2;

/// How long a VM's host may take to accept a connection.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// The messages to a client.
pub(super) type Output<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Access to the guests of this host and of others.
#[derive(Clone)]
pub(super) struct Guests {
    /// The folder with the output and consoles of this host's VMs, if there is one.
    state: Option<StateDir>,
    connect: Connect,
    streams: Arc<Semaphore>,
}

impl Guests {
    pub(super) fn new(state: Option<StateDir>, connect: Connect) -> Self {
        Self { state, connect, streams: Arc::new(Semaphore::new(STREAMS_MAX)) }
    }

    fn permit(&self) -> Result<OwnedSemaphorePermit, Status> {
        Arc::clone(&self.streams).try_acquire_owned().map_err(|_| {
            let what = "this member's list of open logs and consoles".into();
            status(&RequestError::Overloaded { what, max: STREAMS_MAX as u64 })
        })
    }
}

#[tonic::async_trait]
impl GuestService for Services {
    type LogsStream = Output<LogsChunk>;
    type ConsoleStream = Output<ConsoleOutput>;
    type SshStream = Output<SshOutput>;

    async fn logs(&self, request: Request<LogsRequest>) -> Result<Answer<Self::LogsStream>, Status> {
        let api = self.api(&request);
        api.require(UserRole::Operator).await?;
        let output = logs::open(&api, request.into_inner()).await?;
        Ok(Answer::new(while_permitted(api, output)))
    }

    async fn console(
        &self,
        request: Request<Streaming<ConsoleInput>>,
    ) -> Result<Answer<Self::ConsoleStream>, Status> {
        let api = self.api(&request);
        api.require(UserRole::Operator).await?;
        let output = console::open(&api, Box::pin(request.into_inner())).await?;
        Ok(Answer::new(while_permitted(api, output)))
    }

    async fn ssh(&self, request: Request<Streaming<SshInput>>) -> Result<Answer<Self::SshStream>, Status> {
        let api = self.api(&request);
        api.require(UserRole::Operator).await?;
        let output = ssh::open(&api, request.into_inner()).await?;
        Ok(Answer::new(while_permitted(api, output)))
    }

    async fn exec(&self, request: Request<ExecRequest>) -> Result<Answer<ExecResponse>, Status> {
        let api = self.api(&request);
        api.require(UserRole::Operator).await?;
        tokio::select! {
            result = exec::run(&api, request.into_inner()) => result.map(Answer::new),
            refusal = api.role_lost(UserRole::Operator) => Err(refusal),
        }
    }
}

/// Ends the stream of a person who has lost the role for it.
pub(super) fn while_permitted<T: Send + 'static>(
    api: Api,
    mut stream: impl Stream<Item = Result<T, Status>> + Send + Unpin + 'static,
) -> Output<T> {
    if matches!(api.caller, Caller::User { .. }) {
        return Box::pin(stream);
    }
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let copy = async {
            while let Some(item) = stream.next().await {
                let ends = item.is_err();
                if sender.send(item).await.is_err() || ends {
                    return;
                }
            }
        };
        let refusal = tokio::select! {
            () = copy => return,
            () = sender.closed() => return,
            refusal = api.role_lost(UserRole::Operator) => refusal,
        };
        // First, because a person who does not read could otherwise go on writing.
        drop(stream);
        let _ = sender.send(Err(refusal)).await;
    });
    Box::pin(ReceiverStream::new(receiver))
}

impl Api {
    pub(super) async fn vm(&self, name: &VmName, consistency: Consistency) -> Result<Box<VmView>, Status> {
        match self.read(Read::GetVm { name: name.clone() }, consistency).await? {
            Response::Vm { vm, .. } => Ok(vm),
            other => Err(unexpected(&other)),
        }
    }

    /// Connects to another member, which is the host of the VM `name`.
    pub(super) async fn connect_to_host(&self, node: NodeId, name: &VmName) -> Result<Channel, Status> {
        let unreachable = |reason| GuestError::HostUnreachable { name: name.clone(), node, reason }.status();
        self.connect_to(node).await?.map_err(unreachable)
    }

    /// Connects to another member, or says why it cannot be reached.
    pub(super) async fn connect_to(&self, node: NodeId) -> Result<Result<Channel, String>, Status> {
        self.connect_with(node, &self.guests.connect).await
    }

    pub(super) async fn connect_with(
        &self,
        node: NodeId,
        connect: &Connect,
    ) -> Result<Result<Channel, String>, Status> {
        let address = match self.peers.address(node) {
            Some(address) => address,
            None => {
                let cluster = self.cluster(Consistency::Stale).await?;
                let member = cluster.members.into_iter().find(|member| member.node == node);
                let Some(member) = member else { return Ok(Err("it is not in the cluster".into())) };
                Address { at: member.address, key: None }
            }
        };
        Ok(match tokio::time::timeout(CONNECT_MAX, connect(address)).await {
            Ok(Ok(channel)) => Ok(channel),
            Ok(Err(error)) => Err(root_cause(&*error)),
            Err(_) => Err("it accepts no connection".into()),
        })
    }
}

/// The current or last host of a VM.
fn host_of(vm: &VmView) -> Option<NodeId> {
    vm.assigned.map(|(node, _)| node).or(vm.last_host)
}

/// The error of a forwarded request: that of the VM's host, or that the host is unreachable.
pub(super) fn forwarded_error(status: Status, name: &VmName, node: NodeId) -> Status {
    if blixard_proto::error::error_detail(&status).is_some() || status.code() == tonic::Code::Unimplemented {
        return status;
    }
    let reason = status.source().map_or_else(|| status.message().to_owned(), root_cause);
    GuestError::HostUnreachable { name: name.clone(), node, reason }.status()
}
