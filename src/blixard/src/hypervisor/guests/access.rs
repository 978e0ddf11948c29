//! The daemon's ways into a QEMU VM that runs on this host.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use blixard_node::spec::{Port, VmName};
use rustix::net::SocketType;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::agent::Agent;
use super::gateway::Request;
use crate::hypervisor::copies::qemu_monitor::QemuMonitor;
use crate::hypervisor::volumes::{self, AGENT_SOCKET, BALLOON_SOCKET, GATEWAY_SOCKET};
use crate::supervise::unix_socket;

/// How long a gateway may take to change its ports.
const FORWARD_MAX: Duration = Duration::from_secs(5);

/// The longest answer of a gateway, in bytes.
const ANSWER_LEN_MAX: u64 = 1_024;

/// Limits the threads that wait for guests, so that silent guests do not use up those of the daemon.
static THREADS: Semaphore = Semaphore::const_new(128);

/// The sockets of one VM.
#[derive(Clone, Debug)]
pub struct Access(PathBuf);

impl Access {
    #[must_use]
    pub fn new(state_dir: &Path, name: &VmName) -> Self {
        Self(volumes::folder(state_dir, name))
    }

    /// Connects to a TCP port. Succeeds only when the guest itself has accepted.
    pub async fn connect(&self, port: u16, time: Duration) -> io::Result<UnixStream> {
        self.ask_gateway(&Request::Connect(port), time).await
    }

    /// False for a VM that an older version has started.
    #[must_use]
    pub fn has_gateway(&self) -> bool {
        self.0.join(GATEWAY_SOCKET).exists()
    }

    /// Replaces the forwarded ports.
    pub async fn forward(&self, ports: &[Port]) -> io::Result<()> {
        self.ask_gateway(&Request::Forward(ports.iter().map(Into::into).collect()), FORWARD_MAX)
            .await
            .map(drop)
    }

    async fn ask_gateway(&self, request: &Request, time: Duration) -> io::Result<UnixStream> {
        let socket = unix_socket::connect(&self.0.join(GATEWAY_SOCKET), SocketType::STREAM);
        let mut stream = UnixStream::from_std(socket.map_err(|error| unreachable_gateway(&error))?.into())?;
        stream.write_all(&serde_json::to_vec(request)?).await?;
        // Data of the guest may follow the line.
        let mut reader = BufReader::with_capacity(1, (&mut stream).take(ANSWER_LEN_MAX));
        let mut line = String::new();
        timeout(time, reader.read_line(&mut line)).await.unwrap_or(Ok(0))?;
        match line.strip_suffix('\n') {
            Some("") => Ok(stream),
            reason => Err(io::Error::other(reason.unwrap_or("the guest does not answer"))),
        }
    }

    /// Asks the guest agent. The error is `NotConnected` if the agent did not get the request.
    pub async fn ask_agent(
        &self,
        command: &'static str,
        arguments: Value,
        time: Duration,
    ) -> io::Result<Value> {
        let socket = self.0.join(AGENT_SOCKET);
        let silent = |_| io::Error::new(io::ErrorKind::NotConnected, "the guest agent does not answer");
        blocking(move || Agent::connect(&socket, time).map_err(silent)?.ask(command, &arguments, time)).await
    }

    /// Asks the guest to get by with this much memory.
    pub async fn set_balloon(&self, mib: u64) -> io::Result<()> {
        let socket = self.0.join(BALLOON_SOCKET);
        blocking(move || QemuMonitor::at(&socket)?.ask("balloon", &json!({ "value": mib << 20 })))
            .await
            .map(drop)
    }
}

/// Suggests a restart only if that helps.
fn unreachable_gateway(error: &io::Error) -> io::Error {
    let message = match error.kind() {
        io::ErrorKind::NotFound => {
            "the VM has no gateway: if an older version has started it, restart it".into()
        }
        io::ErrorKind::WouldBlock => "too many connections wait for the VM's gateway: try again".into(),
        _ => format!("cannot connect to the VM's gateway: {error}"),
    };
    io::Error::new(error.kind(), message)
}

async fn blocking(work: impl FnOnce() -> io::Result<Value> + Send + 'static) -> io::Result<Value> {
    let permit = THREADS.acquire().await;
    tokio::task::spawn_blocking(move || (work(), permit).0).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn busy_gateway_is_no_reason_for_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let (access, path) = (Access(folder.path().into()), folder.path().join(GATEWAY_SOCKET));
        let refusal = async || access.connect(22, FORWARD_MAX).await.unwrap_err().to_string();
        assert!(refusal().await.ends_with("restart it"));

        let gateway = std::os::unix::net::UnixListener::bind(&path).unwrap();
        // With this backlog, one waiting client fills the queue.
        rustix::net::listen(&gateway, 0).unwrap();
        let _waiting = UnixStream::connect(&path).await.unwrap();
        assert_eq!(refusal().await, "too many connections wait for the VM's gateway: try again");
    }
}
