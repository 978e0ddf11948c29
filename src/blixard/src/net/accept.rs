//! Accepts the connections of a daemon: from the network, and from users of this machine.

use std::io;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsStream;

use super::browsers::{Browsers, Visit};
use super::connection::{Caller, Connection};
use super::crowd::Accepted;
use super::local_socket::LocalSocket;
use super::packet_stream::{self, PacketStream};
use super::slots::{Slot, Slots};
use super::tls::{FIRST_BYTE, Greeted, Tls};
use super::{Peers, relay, vm_stream};
use crate::hypervisor::run_dir::StateDir;

/// The pause after a failure, which is usually a lack of file descriptors.
const PAUSE: Duration = Duration::from_millis(100);

/// How long a caller may take to prove its key.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

/// Accepts the connections of a daemon until its server ends.
pub(super) fn start(
    network: TcpListener,
    local: Option<LocalSocket>,
    tls: Tls,
    peers: Peers,
    runs: Option<StateDir>,
    accepted: Accepted,
) -> io::Result<()> {
    if let Some(local) = local {
        let (listener, file) = local.into_parts()?;
        let (tls, peers, accepted) = (tls.clone(), peers.clone(), accepted.clone());
        tokio::spawn(async move {
            accept_local(listener, tls, peers, accepted).await;
            drop(file);
        });
    }
    tokio::spawn(accept_from_network(network, tls, peers, runs, accepted));
    Ok(())
}

async fn accept_local(listener: UnixListener, tls: Tls, peers: Peers, accepted: Accepted) {
    let users = Slots::new(peers.metrics().clone());
    while let Some((stream, uid, role)) = next(|| LocalSocket::accept(&listener), &accepted).await {
        let mut slot = users.add(uid);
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
                () = &mut slot => None,
            };
            if let Some(stream) = stream {
                let connection = Connection::new(stream, Caller::LocalUser { uid, role });
                let connection = connection.counted(peers.metrics().connected("local")).until(slot);
                accepted.pass_on(connection).await;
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
    let strangers = Slots::new(peers.metrics().clone());
    while let Some((stream, from)) = next(|| listener.accept(), &accepted).await {
        let slot = strangers.add(0);
        let (tls, peers, accepted) = (tls.clone(), peers.clone(), accepted.clone());
        let runs = runs.clone();
        tokio::spawn(async move {
            match timeout(HANDSHAKE_MAX, identify(stream, &tls, &peers, slot)).await {
                Ok(Ok(Identified::Browser(visit, browsers))) => browsers.admit(visit).await,
                Ok(Ok(Identified::Requests(connection))) => accepted.pass_on(connection).await,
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
async fn identify(stream: TcpStream, tls: &Tls, peers: &Peers, mut slot: Slot) -> io::Result<Identified> {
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
        () = &mut slot => return Err(io::Error::other("too many connections")),
    };
    if let Identified::Browser(visit, browsers) = identified {
        return Ok(Identified::Browser(visit.until(slot), browsers));
    }
    let Identified::Requests(connection) = identified else { return Ok(identified) };
    Ok(Identified::Requests(match connection.caller() {
        Caller::Network { key: Some(key) } if peers.member_with(key).is_some() => {
            connection.counted(peers.metrics().connected("member"))
        }
        _ => connection.counted(peers.metrics().connected("other")).until(slot),
    }))
}
