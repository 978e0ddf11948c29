//! The `Ssh` call: a certificate for one login, and a connection to the guest's SSH server.

use std::time::Duration;

use blixard_proto::convert::BadMessage;
use blixard_proto::error::{bad_message, refusal};
use blixard_proto::v1::guest_service_client::GuestServiceClient;
use blixard_proto::v1::{SshInput, SshOpen, SshOutput};
use ssh_key::PublicKey;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::console::OPEN_MAX;
use super::inside::{self, LocalGuest, Place, lacks};
use super::{CHUNKS_MAX, Output, forwarded_error};
use crate::api::{Api, vm_name};
use crate::hypervisor::guests::health::SSH_PORT;
use crate::hypervisor::guests::identity::Identity;

/// How long the guest may take to accept the connection.
const CONNECT_MAX: Duration = Duration::from_secs(3);

/// The size of the buffer for output.
const READ_MAX: usize = 64 << 10;

const USER_LEN_MAX: usize = 64;
const KEY_LEN_MAX: usize = 4 << 10;

type Sender = mpsc::Sender<Result<SshOutput, Status>>;

/// Both directions end when the result is dropped.
pub(super) async fn open(api: &Api, mut input: Streaming<SshInput>) -> Result<Output<SshOutput>, Status> {
    let permit = api.guests.permit()?;
    let first = timeout(OPEN_MAX, input.message()).await;
    let first = first.map_err(|_| Status::deadline_exceeded(format!("no message within {OPEN_MAX:?}")))??;
    let open = first.and_then(|first| first.open);
    let open =
        open.ok_or_else(|| bad_message(&BadMessage::new("open", "is missing in the first message")))?;
    let name = vm_name(&open.name)?;
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    match inside::find(api, &name, open.forwarded.clone()).await? {
        Place::Here(local) => {
            let (first, guest) = log_in(&local, &open).await?;
            // Cannot fail: the channel is empty.
            let _ = sender.try_send(Ok(first));
            tokio::spawn(async move {
                copy(guest, input, sender).await;
                drop(permit);
            });
        }
        Place::There(host, forwarded) => {
            let mut client = GuestServiceClient::new(api.connect_to_host(host, &name).await?);
            let (forward, onward) = mpsc::channel(CHUNKS_MAX);
            let open = Some(SshOpen { forwarded: Some(forwarded), ..open });
            let _ = forward.try_send(SshInput { open, ..SshInput::default() });
            let answer = client.ssh(ReceiverStream::new(onward)).await;
            let mut output = answer.map_err(|status| forwarded_error(status, &name, host))?.into_inner();
            tokio::spawn(async move {
                let inward = async {
                    while let Ok(Some(more)) = input.message().await {
                        let _ = forward.send(more).await;
                    }
                };
                let outward = async {
                    while let Some(more) = output.next().await {
                        let _ =
                            sender.send(more.map_err(|status| forwarded_error(status, &name, host))).await;
                    }
                };
                until_one_ends(&sender, inward, outward).await;
                drop(permit);
            });
        }
    }
    Ok(Box::pin(ReceiverStream::new(receiver)))
}

/// The first message, and the connection to the guest.
async fn log_in(local: &LocalGuest, open: &SshOpen) -> Result<(SshOutput, UnixStream), Status> {
    let (name, user, caller) = (&local.guest.name, &open.user, &local.caller);
    if !(1..=USER_LEN_MAX).contains(&user.len()) || !user.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(bad_message(&BadMessage::new("user", "is not the name of a user")));
    }
    let key = Some(&open.public_key).filter(|key| key.len() <= KEY_LEN_MAX);
    let key = key.and_then(|key| PublicKey::from_openssh(key).ok());
    let key =
        key.ok_or_else(|| bad_message(&BadMessage::new("public_key", "is no public key of OpenSSH")))?;
    let needs = |what| lacks(format!("VM \"{name}\" has no SSH access: add {what} to its VM file."));
    if local.spec.cloud_init.is_none() {
        return Err(needs("[qemu.cloud_init]"));
    }
    if !local.spec.network.has_user_nic() {
        return Err(needs("network = \"user\""));
    }
    let identity = Identity::of(&local.guest.spec.secrets).map_err(lacks)?;
    let guest = local.access.connect(SSH_PORT, CONNECT_MAX).await.map_err(|error| {
        let message = format!(
            "no SSH server answers in VM \"{name}\": {error}. The guest may still boot, or lack an SSH server: \
             see \"blixard vm logs {name}\"."
        );
        refusal(Code::FailedPrecondition, "BLX-GUEST-002", message)
    })?;
    let failed = |error| Status::internal(format!("cannot sign the key: {error}"));
    let certificate = identity.certify(&key, user, caller).map_err(failed)?;
    let host_key = identity.host_key().public_key().to_openssh().map_err(failed)?;
    tracing::info!(%name, user, caller, "opened an SSH connection");
    Ok((SshOutput { certificate, host_key, ..SshOutput::default() }, guest))
}

async fn copy(mut guest: UnixStream, mut input: Streaming<SshInput>, sender: Sender) {
    let (mut from, mut to) = guest.split();
    let inward = async {
        while let Ok(Some(SshInput { data, .. })) = input.message().await {
            // After a failure, `outward` reads the last output, and ends.
            let _ = to.write_all(&data).await;
        }
    };
    let outward = async {
        let mut buffer = vec![0; READ_MAX];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            let data = buffer[..count].to_vec().into();
            let _ = sender.send(Ok(SshOutput { data, ..SshOutput::default() })).await;
        }
    };
    until_one_ends(&sender, inward, outward).await;
}

async fn until_one_ends(
    sender: &Sender,
    inward: impl Future<Output = ()>,
    outward: impl Future<Output = ()>,
) {
    tokio::select! {
        biased;
        () = sender.closed() => {}
        () = inward => {}
        () = outward => {}
    }
}
