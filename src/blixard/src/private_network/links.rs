//! Packets on the streams between members. Each stream has one direction.
//!
//! A packet is sent as VM and epoch of its sender, the same of its receiver, and its length, followed by
//! its bytes. All five numbers have 64 bits, in network byte order.

use std::io;
use std::time::Duration;

use blixard_node::hypervisor::Run;
use blixard_node::ids::{Epoch, NodeId, VmId};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::{sleep, timeout};

use super::Packet;
use super::queue::Queue;
use crate::hypervisor::private_nic::MTU;
use crate::net::packet_stream::PacketStream;
use crate::net::{Peers, Tls};

/// The sender closes a stream that has been idle for this time. The receiver waits twice as long.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// How long a member may take for the content of a queue.
const WRITE_MAX: Duration = Duration::from_secs(10);

const BUFFER_LEN: usize = 64 << 10;

pub(super) fn encode(Packet { from, to, bytes }: &Packet) -> Vec<u8> {
    let header = [from.vm.0, from.epoch.0, to.vm.0, to.epoch.0, bytes.len() as u64].map(u64::to_be_bytes);
    [header.as_flattened(), bytes].concat()
}

async fn decode(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Packet> {
    let mut header = [[0; 8]; 5];
    stream.read_exact(header.as_flattened_mut()).await?;
    let [from, from_epoch, to, to_epoch, len] = header.map(u64::from_be_bytes);
    if len > u64::from(MTU) {
        return Err(io::Error::other(format!("a packet has {len} bytes, and the limit is {MTU}")));
    }
    let mut bytes = vec![0; len as usize];
    stream.read_exact(&mut bytes).await?;
    let run = |vm, epoch| Run { vm: VmId(vm), epoch: Epoch(epoch) };
    Ok(Packet { from: run(from, from_epoch), to: run(to, to_epoch), bytes })
}

/// Connects to a member, and sends the queue's packets until the stream is idle or fails.
pub(super) async fn send(to: NodeId, queue: &Queue, peers: &Peers, tls: &Tls) -> io::Result<()> {
    let PacketStream { mut stream, mut member } = PacketStream::connect(to, peers, tls).await?;
    loop {
        let packets = tokio::select! {
            packets = queue.take() => packets.concat(),
            // The member sends nothing but the end of the stream.
            ended = stream.read_u8() => return ended.map(drop),
            () = sleep(IDLE_MAX) => return Ok(()),
        };
        member.check(peers)?;
        let write = async {
            stream.write_all(&packets).await?;
            stream.flush().await
        };
        timeout(WRITE_MAX, write).await??;
    }
}

/// Passes on the packets of a member until its stream ends.
pub(super) async fn receive(
    PacketStream { stream, mut member }: PacketStream,
    peers: &Peers,
    handle: impl Fn(NodeId, Packet),
) -> io::Result<()> {
    let mut stream = BufReader::with_capacity(BUFFER_LEN, stream);
    loop {
        let packet = timeout(2 * IDLE_MAX, decode(&mut stream)).await??;
        handle(member.check(peers)?, packet);
        // A single read may contain thousands of packets. Their receivers and the heartbeats need this thread too.
        tokio::task::consume_budget().await;
    }
}
