//! The gRPC server for clients and members.

mod access;
mod backup;
// Simulated connections have no HTTP.
#[cfg(not(madsim))]
mod budget;
mod cluster;
#[cfg(not(madsim))]
mod dashboard;
// Simulated hosts have no output files and console sockets.
#[cfg(not(madsim))]
mod guest;
#[cfg(not(madsim))]
mod images;
#[cfg(not(madsim))]
mod messages;
pub(crate) mod metrics;
mod pace;
mod peer;
mod people;
#[cfg(not(madsim))]
mod record;
mod refusals;
#[cfg(not(madsim))]
mod requests;
mod revocation;
mod sessions;
#[cfg(not(madsim))]
mod unread;
mod vm;
#[cfg(not(madsim))]
mod volumes;

use std::ops::Deref;
use std::sync::Arc;

use blixard_node::access::{Caller, UserRole};
use blixard_node::error::RequestError;
use blixard_node::ids::NodeId;
use blixard_node::request::{ClusterView, Consistency, Read, Reply, Request, Response};
use blixard_node::spec::VmName;
use blixard_proto::convert::{BadMessage, Change};
use blixard_proto::error::{bad_message, status};
use blixard_proto::v1::WriteResponse;
use blixard_proto::v1::access_service_server::AccessServiceServer;
use blixard_proto::v1::cluster_service_server::ClusterServiceServer;
use blixard_proto::v1::peer_service_server::PeerServiceServer;
use blixard_proto::v1::vm_service_server::VmServiceServer;
use tokio::sync::Semaphore;
use tonic::Status;
#[cfg(not(madsim))]
use tonic::service::interceptor::InterceptedService;

use crate::hypervisor::image_store::Store;
use crate::hypervisor::run_dir::StateDir;
use crate::mailbox::NodeHandle;
use crate::net::{AnyError, Connect, KeyPair, Peers, Router};
use crate::recorder::Recorder;
#[cfg(not(madsim))]
use budget::Budgeted;
#[cfg(not(madsim))]
pub(crate) use guest::exec::EXEC_LEN_MAX;
use refusals::Refusals;
use sessions::Pool;

/// The implementation of all services.
#[derive(Clone)]
pub(crate) struct Services(Arc<Shared>);

/// The parts that all requests of a daemon share.
pub(crate) struct Shared {
    me: NodeId,
    node: NodeHandle,
    peers: Peers,
    sessions: Pool,
    /// Signs invites.
    key: Option<Arc<KeyPair>>,
    refusals: Refusals,
    #[cfg(not(madsim))]
    dashboard: std::sync::OnceLock<Arc<dashboard::Dashboard>>,
    /// Limits the number of open backups.
    backups: Arc<Semaphore>,
    #[cfg(not(madsim))]
    guests: guest::Guests,
    #[cfg(not(madsim))]
    images: images::Images,
    #[cfg(not(madsim))]
    volumes: volumes::Volumes,
    #[cfg(not(madsim))]
    records: record::Records,
}

/// The number of calls in one connection.
#[cfg(not(madsim))]
const STREAMS_MAX: usize = 128;

/// The largest size of what a connection has received and no call has read yet. A part of a snapshot
/// fits into it.
#[cfg(not(madsim))]
const WINDOW_LEN: u32 = 256 << 10;

/// The cluster as a caller may use it.
#[derive(Clone)]
struct Api {
    shared: Arc<Shared>,
    caller: Caller,
}

impl Deref for Services {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

impl Deref for Api {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl Services {
    /// The services of the node `me`. The `seed` is for the IDs of [sessions](Pool). `runs` is the
    /// folder with the output of VMs, if there is one.
    pub(crate) fn new(
        me: NodeId,
        seed: u64,
        node: NodeHandle,
        peers: Peers,
        (runs, images, recorder): (Option<StateDir>, Option<Arc<Store>>, Option<Recorder>),
        (connect, key): (Connect, Option<Arc<KeyPair>>),
    ) -> Self {
        #[cfg(madsim)]
        drop((runs, images, recorder, connect));
        Self(Arc::new(Shared {
            me,
            node,
            peers,
            sessions: Pool::new(seed),
            key,
            refusals: Refusals::default(),
            #[cfg(not(madsim))]
            dashboard: std::sync::OnceLock::new(),
            backups: Arc::new(Semaphore::new(backup::BACKUPS_MAX)),
            #[cfg(not(madsim))]
            volumes: volumes::Volumes::new(me, runs.clone()),
            #[cfg(not(madsim))]
            records: record::Records::new(recorder),
            #[cfg(not(madsim))]
            images: images::Images::new(images),
            #[cfg(not(madsim))]
            guests: guest::Guests::new(runs, connect),
        }))
    }

    /// A router with all services.
    pub(crate) fn router(self) -> Result<Router, AnyError> {
        let peers = PeerServiceServer::new(self.clone());
        // 64 bytes for the frame around the encoded message.
        #[cfg(not(madsim))]
        let peers = peers.max_decoding_message_size(blixard_node::codec::MESSAGE_LEN_MAX + 64);
        let (vms, cluster) = (VmServiceServer::new(self.clone()), ClusterServiceServer::new(self.clone()));
        let people = AccessServiceServer::new(self.clone());
        #[cfg(madsim)]
        let router = server().add_service(vms).add_service(cluster).add_service(people).add_service(peers);
        #[cfg(not(madsim))]
        let budgets = budget::Budgets::default();
        #[cfg(not(madsim))]
        let router = with_unsimulated_services(
            server()
                .add_service(budgeted(vms, &budgets, access::known(&self)))
                .add_service(budgeted(cluster, &budgets, access::known(&self)))
                .add_service(budgeted(people, &budgets, access::known(&self)))
                .add_service(messages::Budgeted::new(peers, self.peers.clone())),
            self,
            &budgets,
        )?;
        Ok(router)
    }

    /// The cluster as the caller of `request` may use it.
    fn api<T>(&self, request: &tonic::Request<T>) -> Api {
        Api { shared: Arc::clone(&self.0), caller: access::caller(request, self.me) }
    }
}

impl Api {
    async fn send(&self, request: Request) -> Reply {
        self.node.request(self.caller, request).await
    }

    async fn request(&self, request: Request) -> Result<Response, Status> {
        self.send(request).await.map_err(|error| {
            if matches!(error, RequestError::UnknownCaller | RequestError::RoleTooLow { .. }) {
                self.refusals.log(self.caller, &error);
            }
            status(&error)
        })
    }

    /// The name and the role of the caller.
    async fn identity(&self, consistency: Consistency) -> Result<(String, UserRole), Status> {
        if let Caller::User { node, uid, role } = self.caller {
            return Ok((format!("user {uid} of node {}", node.0), role));
        }
        match self.read(Read::Caller, consistency).await? {
            Response::Caller { name, role } => Ok((name, role)),
            other => Err(unexpected(&other)),
        }
    }

    /// Refuses a caller whose role is below `needs`. For what the node does not decide.
    async fn require(&self, needs: UserRole) -> Result<(), Status> {
        self.require_as_of(needs, Consistency::Linearizable).await
    }

    async fn require_as_of(&self, needs: UserRole, consistency: Consistency) -> Result<(), Status> {
        let (name, role) = self.identity(consistency).await?;
        if role >= needs {
            return Ok(());
        }
        let error = RequestError::RoleTooLow { name, role, needs };
        self.node.metrics().failed(&error);
        self.refusals.log(self.caller, &error);
        Err(status(&error))
    }

    async fn read(&self, read: Read, consistency: Consistency) -> Result<Response, Status> {
        self.request(Request::Read { read, consistency }).await
    }

    async fn cluster(&self, consistency: Consistency) -> Result<Box<ClusterView>, Status> {
        match self.read(Read::ClusterStatus, consistency).await? {
            Response::Cluster(view) => Ok(view),
            other => Err(unexpected(&other)),
        }
    }

    async fn write(&self, change: Result<Change, BadMessage>) -> Result<WriteResponse, Status> {
        let Change { id, write } = change.map_err(|error| bad_message(&error))?;
        let reply = match id {
            Some(id) => self.send(Request::Write { id, write }).await,
            None => self.sessions.write(self, write).await,
        };
        match reply.map_err(|error| status(&error))? {
            Response::Written { revision, generation } => {
                Ok(WriteResponse { revision: revision.0, generation: generation.0 })
            }
            other => Err(unexpected(&other)),
        }
    }
}

/// The error for a response that does not belong to the request. A leader of another version may
/// send one.
fn unexpected(response: &Response) -> Status {
    Status::internal(format!("unexpected response from the leader: {response:?}"))
}

fn vm_name(text: &str) -> Result<VmName, Status> {
    VmName::new(text).map_err(|error| bad_message(&BadMessage::new("name", error.to_string())))
}

fn server() -> tonic::transport::Server {
    let server = tonic::transport::Server::builder();
    // Simulated connections have no such settings.
    #[cfg(not(madsim))]
    let server = server
        .http2_keepalive_interval(Some(std::time::Duration::from_secs(5)))
        .http2_keepalive_timeout(Some(std::time::Duration::from_secs(5)))
        // Many times what a client needs. The node limits how long each request waits.
        .max_concurrent_streams(STREAMS_MAX as u32)
        // tonic turns off the default limit of hyper.
        .http2_max_local_error_reset_streams(Some(crate::net::STREAM_ERRORS_MAX))
        .initial_stream_window_size(WINDOW_LEN)
        .initial_connection_window_size(WINDOW_LEN);
    server
}

/// Adds the services for guests, images, volumes, records, health checks and reflection.
#[cfg(not(madsim))]
fn with_unsimulated_services(
    router: Router,
    services: Services,
    budgets: &budget::Budgets,
) -> Result<Router, AnyError> {
    use blixard_proto::v1::guest_service_server::GuestServiceServer;
    use blixard_proto::v1::image_service_server::ImageServiceServer;
    use blixard_proto::v1::record_service_server::RecordServiceServer;
    use blixard_proto::v1::usage_service_server::UsageServiceServer;
    use blixard_proto::v1::volume_service_server::VolumeServiceServer;

    services.connect_image_store();
    let (health, health_service) = tonic_health::server::health_reporter();
    tokio::spawn(async move {
        health.set_serving::<VmServiceServer<Services>>().await;
        health.set_serving::<ClusterServiceServer<Services>>().await;
        health.set_serving::<GuestServiceServer<Services>>().await;
        health.set_serving::<ImageServiceServer<Services>>().await;
        health.set_serving::<VolumeServiceServer<Services>>().await;
        health.set_serving::<PeerServiceServer<Services>>().await;
    });
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(blixard_proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()?;
    let (known, trusted) = (access::known(&services), access::trusted(&services));
    Ok(router
        .add_service(budgeted(RecordServiceServer::new(services.clone()), budgets, known.clone()))
        .add_service(budgeted(UsageServiceServer::new(services.clone()), budgets, known.clone()))
        .add_service(budgeted(GuestServiceServer::new(services.clone()), budgets, known.clone()))
        .add_service(budgeted(ImageServiceServer::new(services.clone()), budgets, known.clone()))
        .add_service(budgeted(VolumeServiceServer::new(services), budgets, known))
        .add_service(budgeted(health_service, budgets, trusted.clone()))
        .add_service(budgeted(reflection, budgets, trusted)))
}

/// A service for the callers that `admit` accepts. Their calls use a budget.
#[cfg(not(madsim))]
fn budgeted<S, A>(service: S, budgets: &budget::Budgets, admit: A) -> InterceptedService<Budgeted<S>, A> {
    InterceptedService::new(Budgeted::new(service, budgets), admit)
}
