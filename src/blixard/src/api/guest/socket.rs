//! The console socket of a VM on this host. The VM's supervisor serves it.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use blixard_node::error::RequestError;
use blixard_node::ids::VmId;
use blixard_node::spec::VmName;
use blixard_proto::error::{GuestError, status};
use blixard_proto::v1::{ConsoleInput, ConsoleOutput};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::StreamExt as _;
use tonic::Status;

use super::console::Input;
use super::tail::newest_run;
use crate::api::Api;
use crate::hypervisor::run_dir::StateDir;
use crate::supervise::unix_socket::BACKLOG;

/// How long to wait for the socket of a VM that is starting, or whose supervisor is busy.
const SOCKET_MAX: Duration = Duration::from_secs(1);

/// The pause between two attempts to connect.
const POLL: Duration = Duration::from_millis(50);

/// The size of the buffer for output.
const READ_MAX: usize = 16 << 10;

/// Connects to the console of a VM on this host. Waits a moment if it is not ready.
pub(super) async fn connect(api: &Api, name: &VmName, vm: VmId) -> Result<UnixStream, Status> {
    let node = Some(api.me);
    let no_console = || GuestError::NoConsole { name: name.clone(), node }.status();
    let not_running = || {
        let stands = format!("not running on node {}", api.me.0);
        GuestError::NotRunning { name: name.clone(), stands }.status()
    };
    let busy = || {
        let what = format!("the queue for the console of VM {name}");
        status(&RequestError::Overloaded { what, max: BACKLOG.into() })
    };
    let state = api.guests.state.clone().ok_or_else(no_console)?;
    let until = Instant::now() + SOCKET_MAX;
    loop {
        let status = match try_connect(state.clone(), vm).await {
            Ok(Some(socket)) => return Ok(socket),
            Ok(None) => not_running(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => no_console(),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => not_running(),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => busy(),
            Err(error) => {
                return Err(Status::internal(format!("cannot open the console of VM \"{name}\": {error}")));
            }
        };
        if Instant::now() >= until {
            return Err(status);
        }
        sleep(POLL).await;
    }
}

/// Connects to the console of a VM's newest run. None if the VM does not run.
async fn try_connect(state: StateDir, vm: VmId) -> io::Result<Option<UnixStream>> {
    let newest = move || newest_run(&state, |run, dir| run.vm == vm && !dir.has_ended());
    match tokio::task::spawn_blocking(newest).await.map_err(io::Error::other)?? {
        Some(run) => connect_to(&run.console()).await.map(Some),
        None => Ok(None),
    }
}

/// Connects through the folder's descriptor, because the path of a socket may have 108 bytes at
/// most.
async fn connect_to(path: &Path) -> io::Result<UnixStream> {
    let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::NotFound.into());
    };
    let folder = File::open(folder)?;
    UnixStream::connect(Path::new("/proc/self/fd").join(folder.as_raw_fd().to_string()).join(name)).await
}

/// Copies between the client and the VM until one of them closes its side.
pub(super) async fn serve(
    socket: UnixStream,
    mut input: Input,
    sender: mpsc::Sender<Result<ConsoleOutput, Status>>,
) {
    let (mut from, mut to) = socket.into_split();
    let inward = async {
        while let Ok(Some(ConsoleInput { data, end, .. })) = input.try_next().await {
            if to.write_all(&data).await.is_err() {
                // The VM has closed its side. Wait until `outward` has read the last output.
                return std::future::pending().await;
            }
            if end {
                return;
            }
        }
        // The client may still read after its last input.
        sender.closed().await;
    };
    let outward = async {
        let mut buffer = vec![0; READ_MAX];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            let data = buffer[..count].to_vec().into();
            if sender.send(Ok(ConsoleOutput { data })).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = outward => {}
        () = inward => {}
    }
}
