//! The connections of a client command.
//!
//! A command only uses members of one cluster: the cluster of the first member that answers. An
//! address from an earlier command is used only if a member of that cluster answers there.

use std::io;
use std::time::Duration;

use blixard_node::ids::ClusterId;
use blixard_proto::error::error_detail;
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use blixard_proto::v1::{HelloRequest, HelloResponse, MemberAddress};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use super::{Client, Failure, Transient};
use crate::cli::accounts;
use crate::cli::error::CliError;
use crate::net::{Tls, local_socket, relay, root_cause};

/// How long a member may take to accept a connection.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// The same if other members are known that may answer instead.
const CONNECT_MAX_WITH_OTHERS: Duration = Duration::from_secs(1);
/// How long daemons of this machine may take to reach another member.
const RELAY_MAX: Duration = Duration::from_millis(500);
/// How long a member may take to identify itself, which needs no other member.
const HELLO_MAX: Duration = Duration::from_secs(3);

/// A connection to a member that has identified itself.
#[derive(Debug)]
pub(in crate::cli) struct Greeting {
    pub(in crate::cli) channel: Channel,
    /// Absent if the member has an older version and there is no leader.
    pub(in crate::cli) hello: Option<HelloResponse>,
}

/// Why a server did not identify itself.
#[derive(Clone, Debug, PartialEq, Eq)]
enum NoGreeting {
    /// It did not accept a connection.
    Unreachable(String),
    /// It accepted a connection, but did not answer.
    NoAnswer,
}

impl NoGreeting {
    fn reason(self) -> String {
        match self {
            Self::Unreachable(reason) => reason,
            Self::NoAnswer => "accepts connections, but does not answer".into(),
        }
    }
}

/// Connects to an address and asks which member is there.
pub(in crate::cli) async fn greet(address: &str) -> Result<Greeting, String> {
    let endpoint = endpoint(address).map_err(|error| error.to_string())?;
    greet_at(address, endpoint, CONNECT_MAX).await.map_err(NoGreeting::reason)
}

fn endpoint(server: &str) -> Result<Endpoint, CliError> {
    Endpoint::from_shared(format!("http://{server}")).map_err(|error| {
        CliError::Usage(format!(
            "invalid address {server:?}: {error}. Write HOST:PORT, such as 127.0.0.1:7001"
        ))
    })
}

/// Connects to the daemon at a `HOST:PORT` through its Unix socket, if it runs on this machine and
/// accepts this user. Otherwise with the user's key, if there is an account. Otherwise through a daemon of
/// this machine that knows the member there. Without one, the direct connection remains, and the answer
/// says that commands are not permitted there.
async fn dial(server: String) -> io::Result<TokioIo<Box<dyn Stream>>> {
    let account = accounts::for_server(&server);
    if let Some(stream) = dial_socket(&server).await? {
        return Ok(TokioIo::new(Box::new(stream)));
    }
    let direct = TcpStream::connect(&server).await?;
    direct.set_nodelay(true)?;
    // The daemon may have started in between.
    if let Some(stream) = dial_socket(&server).await? {
        return Ok(TokioIo::new(Box::new(stream)));
    }
    if let Some(account) = account {
        let tls = Tls::new(&account.key_pair()?).map_err(io::Error::other)?;
        return Ok(TokioIo::new(Box::new(tls.connect(direct, |key| account.is_member(key)).await?)));
    }
    match timeout(RELAY_MAX, through_a_daemon(&server)).await {
        Ok(Some(stream)) => Ok(TokioIo::new(Box::new(stream))),
        _ => Ok(TokioIo::new(Box::new(direct))),
    }
}

/// Connects to the Unix socket of a daemon on this machine, if there is one that accepts this user.
async fn dial_socket(server: &str) -> io::Result<Option<UnixStream>> {
    let Some(socket) = local_socket::find(server) else { return Ok(None) };
    match UnixStream::connect(socket).await {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(None),
        connected => connected.map(Some),
    }
}

/// Asks all daemons of this machine at once, because one of them may hang.
async fn through_a_daemon(server: &str) -> Option<UnixStream> {
    let mut relays = JoinSet::new();
    for daemon in local_socket::all() {
        let server = server.to_owned();
        relays.spawn(async move { relay::connect(&daemon, &server).await });
    }
    while let Some(relay) = relays.join_next().await {
        if let Ok(Ok(stream)) = relay {
            return Some(stream);
        }
    }
    None
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

async fn greet_at(server: &str, endpoint: Endpoint, connect_max: Duration) -> Result<Greeting, NoGreeting> {
    let server = server.to_owned();
    let connector = tower::service_fn(move |_| dial(server.clone()));
    let endpoint = endpoint.connect_timeout(connect_max);
    let connect = endpoint.connect_with_connector(connector);
    let channel = match timeout(connect_max, connect).await {
        Ok(Ok(channel)) => channel,
        Ok(Err(error)) => return Err(NoGreeting::Unreachable(root_cause(&error))),
        Err(_) => return Err(NoGreeting::Unreachable("accepts no connection".into())),
    };
    let hello = HelloRequest { stale: true };
    match timeout(HELLO_MAX, ClusterServiceClient::new(channel.clone()).hello(hello)).await {
        Ok(Ok(hello)) => Ok(Greeting { channel, hello: Some(hello.into_inner()) }),
        Ok(Err(status)) if error_detail(&status).is_none() && super::is_connection_error(status.code()) => {
            Err(NoGreeting::Unreachable(status.message().to_owned()))
        }
        // If there is another problem, the request itself will show it.
        Ok(Err(_)) => Ok(Greeting { channel, hello: None }),
        Err(_) => Err(NoGreeting::NoAnswer),
    }
}

impl Client {
    /// Connects to the current server.
    pub(super) async fn connect(&mut self) -> Result<Channel, Failure> {
        let Some(server) = self.servers.get(self.current).cloned() else {
            return Err(CliError::Usage("--server is empty: write HOST:PORT".into()).into());
        };
        let refused = |reason: &str| Err(Transient::disconnected(&server, reason).into());
        let connect_max = if self.others().is_empty() { CONNECT_MAX } else { CONNECT_MAX_WITH_OTHERS };
        let greeting = greet_at(&server, endpoint(&server)?, connect_max.min(self.time_left())).await;
        let Greeting { channel, hello } = match greeting {
            Ok(greeting) => greeting,
            Err(failure) => {
                self.reached |= failure == NoGreeting::NoAnswer;
                return refused(&failure.reason());
            }
        };
        self.reached = true;
        let is_given = self.current < self.given;
        match (hello, self.cluster) {
            (None, _) if is_given => {}
            (None, _) => return refused("does not say which cluster it belongs to"),
            (Some(hello), _) if hello.cluster == 0 => return refused("has not joined a cluster yet"),
            (Some(hello), Some(cluster)) if cluster.0 != hello.cluster => {
                return refused(&format!(
                    "belongs to cluster {:016x}, not to {:016x}",
                    hello.cluster, cluster.0
                ));
            }
            (Some(hello), _) => self.note_cluster(hello, is_given.then_some(&server)),
        }
        Ok(channel)
    }

    /// Records the cluster of this command and its members. `given` is the server from the command
    /// line that has answered.
    fn note_cluster(&mut self, hello: HelloResponse, given: Option<&String>) {
        let cluster = ClusterId(hello.cluster);
        accounts::update(cluster, &hello.members);
        self.cluster = Some(cluster);
        self.member = Some(hello.node);
        let members = hello.members.into_iter().map(|MemberAddress { address, .. }| address).collect();
        self.known.note(cluster, given.map(String::as_str), members);
    }

    /// The cluster of this command. If no member has answered yet, the last known one of the
    /// servers.
    pub(in crate::cli) fn cluster(&self) -> Option<ClusterId> {
        self.cluster.or_else(|| self.known.cluster_at(&self.servers))
    }

    /// The servers, and addresses of other members of their cluster.
    pub(in crate::cli) fn known_addresses(&self) -> Vec<String> {
        self.servers.iter().cloned().chain(self.others()).collect()
    }

    /// Known members of the cluster that are not among the servers.
    fn others(&self) -> Vec<String> {
        let members = self.cluster().map_or(&[][..], |cluster| self.known.members_of(cluster));
        members.iter().filter(|member| !self.servers.contains(member)).cloned().collect()
    }

    /// Tries all known members that are not among the servers, and continues with the first that
    /// answers. `with_leader` skips members that know no leader.
    pub(super) async fn find_another(&mut self, with_leader: bool) -> bool {
        let Some(cluster) = self.cluster() else { return false };
        let mut greetings = JoinSet::new();
        for address in self.others() {
            greetings.spawn(async move { (greet(&address).await, address) });
        }
        while let Some(answer) = greetings.join_next().await {
            let Ok((Ok(Greeting { channel, hello: Some(hello) }), address)) = answer else { continue };
            if hello.cluster != cluster.0 || (with_leader && hello.leader.is_none()) {
                continue;
            }
            let given = self.servers.get(..self.given).unwrap_or_default().join(", ");
            self.output
                .progress(&format!("no answer from {given}; using node {} at {address} instead", hello.node));
            self.note_cluster(hello, None);
            self.reached = true;
            self.channel = Some(channel);
            self.current = self.servers.len();
            self.servers.push(address);
            return true;
        }
        false
    }
}
