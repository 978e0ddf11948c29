//! Commands reach other members through the daemon of their own machine. The daemon has a key that the
//! other members know, and the user of the command has none.
//!
//! The command writes `>HOST:PORT` and a newline. The daemon connects to the member there, and answers
//! `+`, or `-` and a reason. From then on, it copies everything in both directions.
//!
//! The hypervisor reaches that of another host in the same way, with a request of [`vm_stream`].

use std::io;
use std::path::Path;

use blixard_node::access::UserRole;
use rustix::net::RecvFlags;
use tokio::io::copy_bidirectional;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Interest};
use tokio::net::UnixStream;

use super::transport::dial;
use super::{Peers, Tls, vm_stream};

/// The first byte of a request. A command for the daemon itself starts with `P`.
const REQUEST: u8 = b'>';

/// The longest request or answer, in bytes.
const LINE_MAX: u64 = 1_024;

/// Connects to the member at `address` through the daemon with this socket.
///
/// # Errors
/// When the daemon or the member cannot be reached.
pub async fn connect(daemon: &Path, address: &str) -> io::Result<UnixStream> {
    let mut stream = UnixStream::connect(daemon).await?;
    stream.write_all(format!(">{address}\n").as_bytes()).await?;
    if stream.read_u8().await? == b'+' {
        return Ok(stream);
    }
    let mut reason = String::new();
    stream.take(LINE_MAX).read_to_string(&mut reason).await?;
    Err(io::Error::other(reason.trim_end().to_owned()))
}

/// Whether the caller wants to reach another member. Waits for its first byte.
pub(super) async fn is_wanted(stream: &UnixStream) -> io::Result<bool> {
    let mut first = [0];
    let look = || Ok(rustix::net::recv(stream, &mut first[..], RecvFlags::PEEK)?.0);
    stream.async_io(Interest::READABLE, look).await?;
    Ok(first == [REQUEST])
}

/// Connects a caller to another member, until either side ends the connection.
///
/// The other member trusts this one, and gives the caller all rights. So only admins may do that.
pub(super) async fn serve(
    mut stream: UnixStream,
    role: UserRole,
    peers: &Peers,
    tls: &Tls,
) -> io::Result<()> {
    // The caller waits for the answer, so the buffer contains the request only.
    let mut request = String::new();
    BufReader::new((&mut stream).take(LINE_MAX)).read_line(&mut request).await?;
    let request = request.trim_start_matches('>').trim_end();
    let for_vm = vm_stream::parse_request(request);
    let is_admin = role == UserRole::Admin;
    let member = for_vm.as_ref().map_or_else(|| peers.member_at(request), |(to, _)| peers.address(*to));
    let member = match member {
        _ if !is_admin => {
            Err(io::Error::other("only root and the daemon's own user reach other members this way"))
        }
        Some(member) if for_vm.is_some() => dial(&member, &tls.for_protocol(vm_stream::PROTOCOL)).await,
        Some(member) => dial(&member, tls).await,
        None => Err(io::Error::other("no member of this cluster has this address")),
    };
    match member {
        Ok(mut member) => {
            match for_vm {
                // The other member answers.
                Some((_, line)) => {
                    member.write_all(line.as_bytes()).await?;
                    member.flush().await?;
                }
                None => stream.write_all(b"+").await?,
            }
            copy_bidirectional(&mut stream, &mut member).await.map(drop)
        }
        Err(error) => stream.write_all(format!("-{error}\n").as_bytes()).await,
    }
}
