//! Runs OpenSSH's programs over a connection that the VM's host has opened.
//!
//! The key, its certificate and the guest's host key lie in a private folder for the time of the command.
//! `ssh` gets the connection from its `ProxyCommand`, which is `blixard ssh-proxy`.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, IoSlice, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::pin::pin;
use std::process::ExitCode;

use blixard_proto::v1::guest_service_client::GuestServiceClient;
use blixard_proto::v1::{SshInput, SshOpen, SshOutput};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketType, sendmsg};
use rustix::process::{Pid, Signal, kill_process};
use ssh_key::{LineEnding, PrivateKey};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use super::client::{Client, error_of};
use super::console::signalled;
use super::error::CliError;
use crate::hypervisor::guests::identity::new_key;
use crate::supervise::unix_socket;

/// The exit code if the command did not run, or if its result is unknown. `ssh` has the same.
pub(super) const FAILED: u8 = 255;

/// The variable that tells `ssh-proxy` where the connection is.
const SOCKET_VAR: &str = "BLIXARD_SSH_SOCKET";

/// The size of the buffer for input, and the length of the queue behind it.
const READ_MAX: usize = 64 << 10;
const CHUNKS_MAX: usize = 4;

const OPTIONS: [&str; 9] = [
    "ProxyUseFdpass=yes",
    "BatchMode=yes",
    "IdentitiesOnly=yes",
    "StrictHostKeyChecking=yes",
    "HostKeyAlias=guest",
    "GlobalKnownHostsFile=/dev/null",
    "UpdateHostKeys=no",
    "ConnectTimeout=60",
    "LogLevel=ERROR",
];

/// A connection to the SSH server of a guest, and all that a login needs.
pub(super) struct Tunnel {
    user: String,
    key: PrivateKey,
    first: SshOutput,
    input: mpsc::Sender<SshInput>,
    output: Streaming<SshOutput>,
}

fn local_error(message: String) -> CliError {
    CliError::Refused { code: "BLX-GUEST-005".into(), message }
}

impl Tunnel {
    pub(super) async fn open(client: &mut Client, name: &str, user: &str) -> Result<Self, CliError> {
        let failed = |error| local_error(format!("cannot create an SSH key: {error}"));
        let key = new_key().map_err(failed)?;
        let public_key = key.public_key().to_openssh().map_err(failed)?;
        let open = &SshOpen { name: name.into(), user: user.into(), public_key, forwarded: None };
        let call = |channel| async move {
            let (input, receiver) = mpsc::channel(CHUNKS_MAX);
            // Cannot fail: the channel is empty.
            let _ = input.try_send(SshInput { open: Some(open.clone()), ..SshInput::default() });
            let answer = GuestServiceClient::new(channel).ssh(ReceiverStream::new(receiver)).await?;
            let mut output = answer.into_inner();
            let first = output.message().await?.ok_or_else(|| Status::aborted("the connection has ended"))?;
            Ok(Response::new((first, input, output)))
        };
        let (first, input, output) = client.call(call).await?;
        Ok(Self { user: user.into(), key, first, input, output })
    }

    /// Runs `ssh` or `scp`, and returns its exit code.
    pub(super) async fn run(self, program: &str, args: &[String]) -> Result<u8, CliError> {
        let failed =
            |error| local_error(format!("cannot run {program}: {error}. Check the folder in TMPDIR."));
        let mut signalled = pin!(signalled().map_err(failed)?);
        let private = Permissions::from_mode(0o700);
        let folder = tempfile::Builder::new().prefix("blixard-ssh-").permissions(private).tempdir();
        let folder = folder.map_err(failed)?;
        let (mut command, listener) = self.prepare(program, folder.path()).map_err(failed)?;
        let mut child = command.args(args).spawn().map_err(|error| {
            local_error(format!("cannot run {program}: {error}. Install OpenSSH (openssh-client on Debian)."))
        })?;
        let mut broke = Ok(());
        let copy = async {
            broke = self.copy(listener).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = copy => {}
            _ = child.wait() => {}
            () = &mut signalled => {}
        }
        // With this signal, `ssh` restores the terminal. A child that has ended has no ID.
        if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _ = kill_process(pid, Signal::TERM);
        }
        let code = child.wait().await.map_err(failed)?.code().and_then(|code| code.try_into().ok());
        match (code.unwrap_or(FAILED), broke) {
            (FAILED, Err(status)) => Err(error_of("the connection to the guest broke", &status)),
            (code, _) => Ok(code),
        }
    }

    fn prepare(&self, program: &str, folder: &Path) -> io::Result<(Command, UnixListener)> {
        let key = self.key.to_openssh(LineEnding::LF).map_err(io::Error::other)?;
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(folder.join("key"))?;
        file.write_all(key.as_bytes())?;
        fs::write(folder.join("key-cert.pub"), &self.first.certificate)?;
        fs::write(folder.join("hosts"), format!("guest {}\n", self.first.host_key))?;
        let socket = folder.join("socket");
        let listener = UnixListener::from_std(unix_socket::listen(&socket, SocketType::STREAM)?.into())?;
        let folder = folder.display().to_string().replace('%', "%%");
        let own = [
            format!("ProxyCommand=/proc/{}/exe ssh-proxy", std::process::id()),
            format!("IdentityFile=\"{folder}/key\""),
            format!("UserKnownHostsFile=\"{folder}/hosts\""),
            format!("User={}", self.user),
        ];
        let mut command = Command::new(program);
        // The user's settings could give the guest their SSH agent.
        command.args(["-F", "/dev/null"]).env("SHELL", "/bin/sh").env(SOCKET_VAR, socket);
        for option in own.iter().map(String::as_str).chain(OPTIONS) {
            command.args(["-o", option]);
        }
        Ok((command, listener))
    }

    /// Copies between `ssh` and the guest until the guest's side ends.
    async fn copy(self, listener: UnixListener) -> Result<(), Status> {
        let Self { input, mut output, .. } = self;
        let (mut from, mut to) = listener.accept().await?.0.into_split();
        tokio::spawn(async move {
            let mut buffer = vec![0; READ_MAX];
            while let Ok(count @ 1..) = from.read(&mut buffer).await {
                // If the stream has ended, the receiving side reports why.
                let _ = input.send(SshInput { open: None, data: buffer[..count].to_vec().into() }).await;
            }
        });
        while let Some(SshOutput { data, .. }) = output.message().await? {
            let _ = to.write_all(&data).await;
        }
        Ok(())
    }
}

/// `blixard ssh-proxy`: passes the connection to `ssh`, through standard output.
pub(super) fn proxy() -> ExitCode {
    let path = std::env::var_os(SOCKET_VAR).unwrap_or_default();
    let passed = unix_socket::connect(Path::new(&path), SocketType::STREAM).and_then(|socket| {
        let files = [socket.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&files));
        Ok(sendmsg(io::stdout(), &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?)
    });
    // `ssh` reports a failure.
    passed.map_or(ExitCode::FAILURE, |_| ExitCode::SUCCESS)
}
