//! The `Console` call: connects a client to the console of a VM on its host.

use std::pin::Pin;
use std::time::Duration;

use blixard_node::ids::VmId;
use blixard_node::request::VmView;
use blixard_node::spec::{Phase, VmName, Wanted};
use blixard_proto::convert::{BadMessage, consistency};
use blixard_proto::error::{GuestError, bad_message};
use blixard_proto::v1::guest_service_client::GuestServiceClient;
use blixard_proto::v1::{ConsoleInput, ConsoleOpen, ConsoleOutput};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Status, Streaming};

use super::{CHUNKS_MAX, forwarded_error};
use crate::api::{Api, vm_name};

/// How long a client may take to send the first message, which names the VM.
pub(super) const OPEN_MAX: Duration = Duration::from_secs(10);

type Sender = mpsc::Sender<Result<ConsoleOutput, Status>>;

/// The messages of a client: a command, or a browser.
pub(in crate::api) type Input = Pin<Box<dyn Stream<Item = Result<ConsoleInput, Status>> + Send>>;

pub(in crate::api) async fn open(
    api: &Api,
    mut input: Input,
) -> Result<ReceiverStream<Result<ConsoleOutput, Status>>, Status> {
    let permit = api.guests.permit()?;
    let first = timeout(OPEN_MAX, input.try_next()).await;
    let first = first.map_err(|_| Status::deadline_exceeded(format!("no message within {OPEN_MAX:?}")))??;
    let open = first
        .and_then(|first| first.open)
        .ok_or_else(|| bad_message(&BadMessage::new("open", "is missing in the first message")))?;
    let name = vm_name(&open.name)?;
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    match open.vm {
        // Forwarded by another member.
        Some(id) => attach(api, &name, VmId(id), input, sender, permit).await?,
        None => {
            let vm = api.vm(&name, consistency(open.stale)).await?;
            let not_running =
                || GuestError::NotRunning { name: name.clone(), stands: describe(&vm) }.status();
            let (host, _) = vm.assigned.filter(|_| may_have_guest(vm.phase)).ok_or_else(not_running)?;
            if host == api.me {
                attach(api, &name, vm.id, input, sender, permit).await?;
            } else {
                let mut client = GuestServiceClient::new(api.connect_to_host(host, &name).await?);
                let open = ConsoleOpen { vm: Some(vm.id.0), ..open };
                let (forward, forwarded) = mpsc::channel(CHUNKS_MAX);
                // Cannot fail: the channel is empty.
                let _ = forward.try_send(ConsoleInput { open: Some(open), ..ConsoleInput::default() });
                let answer = client.console(ReceiverStream::new(forwarded)).await;
                let output = answer.map_err(|status| forwarded_error(status, &name, host))?.into_inner();
                tokio::spawn(async move {
                    relay(input, forward, output, sender).await;
                    drop(permit);
                });
            }
        }
    }
    Ok(ReceiverStream::new(receiver))
}

fn may_have_guest(phase: Phase) -> bool {
    matches!(phase, Phase::Starting | Phase::Running | Phase::Paused | Phase::Stopping)
}

/// The state of a VM that has no console, and how to start it.
pub(super) fn describe(vm: &VmView) -> String {
    let why = if vm.reason.is_empty() { String::new() } else { format!(" ({})", vm.reason) };
    let can_start =
        matches!((vm.wanted, vm.phase), (Wanted::Stopped, Phase::Stopped) | (Wanted::Running, Phase::Exited));
    let fix = if can_start && !vm.deleting {
        format!("; run \"blixard vm start {}\" to start it", vm.name)
    } else {
        String::new()
    };
    format!("{}{why}{fix}", vm.phase)
}

/// Copies between the client and the VM's host until the host or the client closes its side.
async fn relay(
    mut input: Input,
    forward: mpsc::Sender<ConsoleInput>,
    mut output: Streaming<ConsoleOutput>,
    sender: Sender,
) {
    let inward = async {
        while let Ok(Some(more)) = input.try_next().await {
            if forward.send(ConsoleInput { open: None, ..more }).await.is_err() {
                break;
            }
        }
        drop(forward);
        // The client may still read after its last input.
        sender.closed().await;
    };
    let outward = async {
        while let Some(chunk) = output.message().await.transpose() {
            let is_end = chunk.is_err();
            if sender.send(chunk).await.is_err() || is_end {
                return;
            }
        }
    };
    tokio::select! {
        // Without `biased`, tokio picks a branch at random, and a simulation could not repeat it.
        biased;
        () = outward => {}
        () = inward => {}
    }
}

/// Connects the client to a VM on this host.
async fn attach(
    api: &Api,
    name: &VmName,
    vm: VmId,
    input: Input,
    sender: Sender,
    permit: OwnedSemaphorePermit,
) -> Result<(), Status> {
    let socket = super::socket::connect(api, name, vm).await?;
    tokio::spawn(async move {
        super::socket::serve(socket, input, sender).await;
        drop(permit);
    });
    Ok(())
}
