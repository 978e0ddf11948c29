//! Accepts the connections of a daemon: from the network, and from users of this machine.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::mpsc::{self, Sender};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsStream;
use tokio_stream::wrappers::ReceiverStream;

use super::browsers::{Browsers, Visit};
use super::connection::{Caller, Connection};
use super::local_socket::LocalSocket;
use super::packet_stream::{self, PacketStream};
use super::tls::{FIRST_BYTE, Greeted, Tls};
use super::{Peers, relay, vm_stream};
use crate::hypervisor::run_dir::StateDir;

/// The pause after a failure, which is usually a lack of file descriptors.
const PAUSE: Duration = Duration::from_millis(100);

/// How long a caller may take to prove its key.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

/// The number of connections from the network whose callers are not members.
const STRANGERS_MAX: usize = 256;

/// The number of connections of all users of this machine.
const LOCAL_MAX: usize = 1_024;

/// The number of connections of each user of this machine.
const USER_MAX: usize = 256;

type Accepted = Sender<io::Result<Connection>>;

/// The connections of a daemon, until the result is dropped.
pub(super) fn connections(
    network: TcpListener,
    local: Option<LocalSocket>,
    tls: Tls,
    peers: Peers,
    runs: Option<StateDir>,
) -> io::Result<ReceiverStream<io::Result<Connection>>> {
    let (accepted, connections) = mpsc::channel(1);
    if let Some(local) = local {
        let (listener, file) = local.into_parts()?;
        let (tls, peers, accepted) = (tls.clone(), peers.clone(), accepted.clone());
        tokio::spawn(async move {
            accept_local(listener, tls, peers, accepted).await;
            drop(file);
        });
    }
    tokio::spawn(accept_from_network(network, tls, peers, runs, accepted));
    Ok(ReceiverStream::new(connections))
}

/// Connections of which only the newest stay open. So their callers cannot use up the file descriptors
/// that members need, and a new caller always gets its turn.
struct Newest {
    max: usize,
    max_of_user: usize,
    /// The connections with their users. Dropping an entry closes the connection.
    open: VecDeque<(u32, oneshot::Sender<Infallible>)>,
}

impl Newest {
    fn new(max: usize, max_of_user: usize) -> Self {
        Self { max, max_of_user, open: VecDeque::new() }
    }

    /// Adds a connection, which must close when the result is ready.
    fn add(&mut self, uid: u32) -> oneshot::Receiver<Infallible> {
        let (open, closed) = oneshot::channel();
        self.open.retain(|(_, other)| !other.is_closed());
        let is_own = |(user, _): &(u32, _)| *user == uid;
        if self.open.iter().filter(|other| is_own(other)).count() == self.max_of_user {
            self.open.iter().position(is_own).map(|oldest| self.open.remove(oldest));
        } else if self.open.len() == self.max {
            self.open.pop_front();
        }
        self.open.push_back((uid, open));
        closed
    }
}

async fn accept_local(listener: UnixListener, tls: Tls, peers: Peers, accepted: Accepted) {
    let mut users = Newest::new(LOCAL_MAX, USER_MAX);
    while let Some((stream, uid, role)) = next(|| LocalSocket::accept(&listener), &accepted).await {
        let mut closed = users.add(uid);
        let (tls, peers, accepted) = (tls.clone(), peers.clone(), accepted.clone());
        tokio::spawn(async move {
            let relayed = async {
                if !relay::is_wanted(&stream).await? {
                    return io::Result::Ok(Some(stream));
                }
                relay::serve(stream, role, &peers, &tls).await.map(|()| None)
            };
            let stream = tokio::select! {
                stream = relayed => stream?,
                _ = &mut closed => None,
            };
            if let Some(stream) = stream {
                let connection = Connection::new(stream, Caller::LocalUser { uid, role });
                let connection = connection.counted(peers.metrics().connected("local")).until(closed);
                let _ = accepted.send(Ok(connection)).await;
            }
            io::Result::Ok(())
        });
    }
}

async fn accept_from_network(
    listener: TcpListener,
    tls: Tls,
    peers: Peers,
    runs: Option<StateDir>,
    accepted: Accepted,
) {
    let mut strangers = Newest::new(STRANGERS_MAX, STRANGERS_MAX);
    while let Some((stream, from)) = next(|| listener.accept(), &accepted).await {
        let closed = strangers.add(0);
        let (tls, peers, accepted) = (tls.clone(), peers.clone(), accepted.clone());
        let runs = runs.clone();
        tokio::spawn(async move {
            match timeout(HANDSHAKE_MAX, identify(stream, &tls, &peers, closed)).await {
                Ok(Ok(Identified::Browser(visit, browsers))) => browsers.admit(visit).await,
                Ok(Ok(Identified::Requests(connection))) => drop(accepted.send(Ok(connection)).await),
                Ok(Ok(Identified::Vm(stream))) => {
                    let ended = vm_stream::receive(stream, runs.as_ref()).await;
                    tracing::debug!(%from, ?ended, "a stream of a VM ended");
                }
                Ok(Ok(Identified::Packets(stream))) => stream.pass_on(&peers),
                Ok(Err(error)) => tracing::debug!(%from, %error, "a connection failed"),
                Err(_) => tracing::debug!(%from, "closed a connection that said nothing"),
            }
        });
    }
}

/// The next connection. None if nobody receives connections any more.
async fn next<T, F: Future<Output = io::Result<T>>>(
    accept: impl Fn() -> F,
    accepted: &Accepted,
) -> Option<T> {
    loop {
        let connection = tokio::select! {
            connection = accept() => connection,
            () = accepted.closed() => return None,
        };
        match connection {
            Ok(connection) => return Some(connection),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                sleep(PAUSE).await;
            }
        }
    }
}

/// A connection from the network.
enum Identified {
    Browser(Visit, Browsers),
    Requests(Connection),
    /// The stream of a member with a part of a VM.
    Vm(Box<TlsStream<TcpStream>>),
    Packets(PacketStream),
}

/// Waits until the caller has proved its key, or the connection is closed. Versions without keys start
/// with a request.
async fn identify(
    stream: TcpStream,
    tls: &Tls,
    peers: &Peers,
    mut closed: oneshot::Receiver<Infallible>,
) -> io::Result<Identified> {
    stream.set_nodelay(true)?;
    let greeted = async {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
        }
        if first != [FIRST_BYTE] {
            return Ok(Identified::Requests(Connection::new(stream, Caller::Network { key: None })));
        }
        let (mut stream, key) = match tls.accept_any(stream).await? {
            (stream, Greeted::Key(key)) => (stream, key),
            (stream, Greeted::Browser(browsers)) => {
                let visit = Visit::new(stream, peers.metrics().connected("other"));
                return Ok(Identified::Browser(visit, browsers.clone()));
            }
        };
        if let (TlsStream::Server(stream), Some(_)) = (&mut stream, peers.member_with(key)) {
            // Copies of images and volumes take fewer writes.
            stream.get_mut().1.set_buffer_limit(Some(256 << 10));
        }
        if stream.get_ref().1.alpn_protocol() == Some(vm_stream::PROTOCOL) {
            let is_member = peers.member_with(key).is_some();
            let refused = || io::Error::other("only members send VMs");
            return is_member.then(|| Identified::Vm(Box::new(stream))).ok_or_else(refused);
        }
        if stream.get_ref().1.alpn_protocol() == Some(packet_stream::PROTOCOL) {
            return PacketStream::accept(stream, key, peers).map(Identified::Packets);
        }
        Ok(Identified::Requests(Connection::new(stream, Caller::Network { key: Some(key) })))
    };
    let identified = tokio::select! {
        identified = greeted => identified?,
        _ = &mut closed => return Err(io::Error::other("too many connections")),
    };
    if let Identified::Browser(visit, browsers) = identified {
        return Ok(Identified::Browser(visit.until(closed), browsers));
    }
    let Identified::Requests(connection) = identified else { return Ok(identified) };
    Ok(Identified::Requests(match connection.caller() {
        Caller::Network { key: Some(key) } if peers.member_with(key).is_some() => {
            connection.counted(peers.metrics().connected("member"))
        }
        _ => connection.counted(peers.metrics().connected("other")).until(closed),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_connection_makes_room_for_a_new_one() {
        let mut connections = Newest::new(2, 2);
        let [mut first, mut second] = [connections.add(0), connections.add(0)];
        assert!(is_open(&mut first) && is_open(&mut second));
        let mut third = connections.add(0);
        assert!(!is_open(&mut first) && is_open(&mut second));
        drop(second);
        let mut fourth = connections.add(0);
        assert!(is_open(&mut third) && is_open(&mut fourth), "a connection that has ended takes no room");
    }

    #[test]
    fn user_with_many_connections_closes_no_others() {
        let mut connections = Newest::new(3, 2);
        let mut other = connections.add(1);
        let [mut first, mut second, mut third] = [2, 2, 2].map(|uid| connections.add(uid));
        assert!(!is_open(&mut first));
        assert!(is_open(&mut other) && is_open(&mut second) && is_open(&mut third));
    }

    fn is_open(closed: &mut oneshot::Receiver<Infallible>) -> bool {
        closed.try_recv() == Err(oneshot::error::TryRecvError::Empty)
    }
}
