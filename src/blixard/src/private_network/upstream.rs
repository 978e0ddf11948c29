//! DNS queries that the name servers of the host answer.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use smoltcp::wire::{DnsFlags, DnsPacket};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::dns::{PORT, Query};
use super::frames::DATAGRAM_LEN_MAX;
use crate::hypervisor::private_nic::host_name_servers;

/// How long each server may take. Most guests wait for 5 s.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// The frame with the answer of the first server that has one.
pub(super) async fn resolve(query: &Query) -> Vec<u8> {
    for server in host_name_servers() {
        if let Ok(Ok(reply)) = timeout(ANSWER_MAX, ask((server, PORT).into(), &query.message)).await {
            return query.frame(&reply);
        }
    }
    query.failure()
}

async fn ask(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut reply = vec![0; DATAGRAM_LEN_MAX];
    let len = socket.recv(&mut reply).await?;
    reply.truncate(len);
    if DnsPacket::new_checked(&reply).is_ok_and(|reply| reply.flags().contains(DnsFlags::TRUNCATED)) {
        // The guest cannot repeat the query over TCP, so it gets the whole answer in one datagram.
        return Ok(ask_over_tcp(server, query).await.unwrap_or(reply));
    }
    Ok(reply)
}

async fn ask_over_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[&(query.len() as u16).to_be_bytes(), query].concat()).await?;
    let len = usize::from(stream.read_u16().await?);
    if len > DATAGRAM_LEN_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut reply = vec![0; len];
    stream.read_exact(&mut reply).await?;
    Ok(reply)
}
