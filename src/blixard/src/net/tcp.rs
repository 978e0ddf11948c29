//! Opens TCP connections, and does so quickly when an outage ends.
//!
//! TCP repeats a lost first packet only after a second. By then, the host can have been marked lost.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

/// How long connecting may take.
const CONNECT_MAX: Duration = Duration::from_millis(500);

/// A second attempt begins after this time. The first one continues, because the peer may be far away.
const SECOND_AFTER: Duration = Duration::from_millis(250);

/// Connects to a `HOST:PORT`.
pub(super) async fn connect(at: &str) -> io::Result<TcpStream> {
    let connect = async { try_twice(&lookup_host(at).await?.collect::<Vec<_>>()).await };
    timeout(CONNECT_MAX, connect).await?
}

async fn try_twice(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let attempt = || TcpStream::connect(addresses);
    let (mut first, mut second) = (pin!(attempt()), pin!(attempt()));
    match timeout(SECOND_AFTER, &mut first).await {
        // The kernel's ARP requests have timed out. It sends another one only for a new packet.
        Ok(Err(error)) if error.kind() == io::ErrorKind::HostUnreachable => second.await,
        Ok(ended) => ended,
        Err(_) => tokio::select! {
            biased;
            ended = &mut first => if ended.is_ok() { ended } else { second.await },
            ended = &mut second => if ended.is_ok() { ended } else { first.await },
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "current_thread", start_paused = true)]
    async fn lost_first_packet_does_not_cost_a_second() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = socket.listen(0).unwrap().into_std().unwrap();
        listener.set_nonblocking(false).unwrap();
        let addresses = [listener.local_addr().unwrap()];
        // While this connection fills the backlog, the kernel drops the packets of others.
        let _waiting = std::net::TcpStream::connect(addresses[0]).unwrap();
        let make_room = async {
            tokio::time::sleep(SECOND_AFTER / 2).await;
            listener.accept().unwrap()
        };
        let began = std::time::Instant::now();
        let (connected, _) = tokio::join!(try_twice(&addresses), make_room);
        connected.unwrap();
        assert!(began.elapsed() < Duration::from_millis(900), "it took {:?}", began.elapsed());
    }
}
