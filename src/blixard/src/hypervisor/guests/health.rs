//! A single health check of a guest. No text of the guest becomes part of the result.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use blixard_node::spec::Check;
use serde_json::json;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::access::Access;

pub const SSH_PORT: u16 = 22;

/// How long a check of a port may take.
pub const CHECK_MAX: Duration = Duration::from_secs(5);

/// How long the agent may take. A snapshot waits for the check.
const AGENT_MAX: Duration = Duration::from_secs(2);

/// The part of an answer that is read, in bytes.
const ANSWER_LEN_MAX: u64 = 4 << 10;

/// The greeting, and the refusals of a busy OpenSSH. Strangers on a forwarded port can cause those, and must
/// not get the VM restarted.
const SSH_GREETINGS: [&str; 3] = ["SSH-", "Exceeded MaxStartups", "Not allowed at this time"];

/// Checks a QEMU guest, which must accept a connection within `connect_max`. Without `access`, it checks
/// a process on the host's loopback.
pub async fn check(check: Check<'_>, access: Option<&Access>, connect_max: Duration) -> Result<(), String> {
    let port = match check {
        Check::Ssh => SSH_PORT,
        Check::Tcp(port) | Check::Http { port, .. } => port,
        Check::Agent => {
            let answer =
                access.ok_or("it has no guest agent")?.ask_agent("guest-ping", json!({}), AGENT_MAX).await;
            return answer.map(drop).map_err(|_| "qemu-guest-agent does not answer in the guest".into());
        }
    };
    let checked = timeout(CHECK_MAX, async {
        match access {
            Some(access) => talk(check, access.connect(port, connect_max).await?).await,
            None => talk(check, TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?).await,
        }
    });
    let checked = checked.await.map_err(|_| format!("port {port}: no answer within {CHECK_MAX:?}"))?;
    checked.map_err(|error| format!("port {port}: {error}"))
}

async fn talk(check: Check<'_>, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    if let Check::Http { host, port, path } = check {
        let host = if port == 80 { host.to_owned() } else { format!("{host}:{port}") };
        let headers = format!("Host: {host}\r\nUser-Agent: blixard\r\nConnection: close\r\n");
        stream.write_all(format!("GET {path} HTTP/1.1\r\n{headers}\r\n").as_bytes()).await?;
    }
    let mut lines = BufReader::new(stream.take(ANSWER_LEN_MAX)).split(b'\n');
    match check {
        Check::Tcp(_) | Check::Agent => Ok(()),
        Check::Ssh => {
            // A server may send other lines first.
            while let Some(line) = lines.next_segment().await? {
                if SSH_GREETINGS.iter().any(|greeting| line.starts_with(greeting.as_bytes())) {
                    return Ok(());
                }
            }
            Err(io::Error::other("the answer is not SSH"))
        }
        Check::Http { .. } => match lines.next_segment().await?.as_deref().and_then(http_status) {
            Some(100..400) => Ok(()),
            Some(status) => Err(io::Error::other(format!("HTTP status {status}"))),
            None => Err(io::Error::other("the answer is not HTTP")),
        },
    }
}

fn http_status(line: &[u8]) -> Option<u16> {
    String::from_utf8_lossy(line).strip_prefix("HTTP/")?.split_whitespace().nth(1)?.parse().ok()
}
