//! Clients over gRPC.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use blixard::net::local_socket;
use blixard_node::error::RequestError;
use blixard_node::ids::{ClientId, Generation, NodeId, RequestId, Revision};
use blixard_node::request::{
    ClusterView, Consistency, Read, Reply, Request, Response, VmPage, VmView, Write,
};
use blixard_node::rng::Rng;
use blixard_node::spec::{Resources, VmName, VmSpec};
use blixard_proto::error::request_error;
use blixard_proto::v1;
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use blixard_proto::v1::vm_service_client::VmServiceClient;
use blixard_sim::workload::history::Outcome;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tonic::transport::{Channel, Endpoint};

use super::cluster::draw;
use super::history::History;

/// The longest time for one attempt.
const ATTEMPT: Duration = Duration::from_secs(2);
/// The longest time for a request with all its attempts.
const GIVE_UP: Duration = Duration::from_secs(45);

/// Connections to all members. Broken connections are opened again.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    members: BTreeMap<u64, Member>,
}

#[derive(Clone, Debug)]
struct Member {
    address: String,
    channel: Arc<Mutex<Channel>>,
}

impl Member {
    fn new(address: &str) -> Self {
        Self { address: address.to_owned(), channel: Arc::new(Mutex::new(connect(address))) }
    }
}

fn connect(address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let address = address.to_owned();
    let dial = tower::service_fn(move |_| dial(address.clone()));
    endpoint.connect_timeout(Duration::from_millis(500)).connect_with_connector_lazy(dial)
}

impl Caller {
    pub(crate) fn new<'a>(members: impl Iterator<Item = (u64, &'a str)>) -> Self {
        Self { members: members.map(|(id, address)| (id, Member::new(address))).collect() }
    }

    /// Sends a request to a member. Returns `None` if the connection failed before there was an
    /// answer.
    pub(crate) async fn call(&self, member: u64, request: &Request) -> Option<Reply> {
        let answered = tokio::time::timeout(ATTEMPT, self.send(member, request)).await.ok()?;
        match answered {
            Ok(response) => Some(Ok(response)),
            Err(status) => match request_error(&status) {
                Some(RequestError::UnknownCaller) => {
                    // The member listened, but had no socket yet.
                    let member = &self.members[&member];
                    *member.channel.lock().unwrap() = connect(&member.address);
                    None
                }
                error => error.map(Err),
            },
        }
    }

    async fn send(&self, member: u64, request: &Request) -> Result<Response, tonic::Status> {
        let channel = self.members[&member].channel.lock().unwrap().clone();
        let mut vms = VmServiceClient::new(channel.clone());
        let mut cluster = ClusterServiceClient::new(channel);
        Ok(match request {
            Request::Write { id, write } => {
                let written = send_write(&mut vms, *id, write).await?;
                let (revision, generation) = (Revision(written.revision), Generation(written.generation));
                Response::Written { revision, generation }
            }
            Request::Read { read, consistency } => {
                let stale = *consistency == Consistency::Stale;
                match read {
                    Read::GetVm { name } => {
                        let request = v1::GetVmRequest { name: name.to_string(), stale };
                        let got = vms.get(request).await?.into_inner();
                        let vm = VmView::try_from(got.vm.unwrap()).unwrap();
                        Response::Vm { revision: Revision(got.revision), vm: Box::new(vm) }
                    }
                    Read::ListVms(page) => {
                        assert_eq!(*page, VmPage::default(), "no test uses other pages");
                        let request = v1::ListVmsRequest { stale, ..Default::default() };
                        let listed = vms.list(request).await?.into_inner();
                        let vms = listed.vms.into_iter().map(|vm| VmView::try_from(vm).unwrap()).collect();
                        Response::Vms { revision: Revision(listed.revision), vms, next: None }
                    }
                    Read::VmEvents { .. }
                    | Read::Volumes { .. }
                    | Read::Route(_)
                    | Read::ChangedSecrets { .. }
                    | Read::People
                    | Read::Changes { .. }
                    | Read::Caller => {
                        unreachable!("no test sends {read:?}")
                    }
                    Read::ClusterStatus => {
                        let view = cluster.status(v1::StatusRequest { stale }).await?.into_inner();
                        Response::Cluster(Box::new(ClusterView::try_from(view).unwrap()))
                    }
                }
            }
            Request::Backup { .. } => unreachable!("no test sends this request"),
            Request::TransferLeader { to } => {
                let request = v1::TransferLeaderRequest { to: to.map(|node| node.0) };
                let to = cluster.transfer_leader(request).await?.into_inner().to;
                Response::Transferring { to: NodeId(to) }
            }
        })
    }

    /// The cluster as `member` sees it.
    pub(crate) async fn status(&self, member: u64, stale: bool) -> Option<ClusterView> {
        let consistency = if stale { Consistency::Stale } else { Consistency::Linearizable };
        match self.call(member, &Request::Read { read: Read::ClusterStatus, consistency }).await {
            Some(Ok(Response::Cluster(view))) => Some(*view),
            _ => None,
        }
    }

    /// All VMs.
    pub(crate) async fn list(&self, member: u64) -> Option<Vec<VmView>> {
        match self.call(member, &list()).await {
            Some(Ok(Response::Vms { vms, .. })) => Some(vms),
            _ => None,
        }
    }

    /// Creates and starts a VM, in a test without faults.
    pub(crate) async fn create_and_start(&self, name: &str, spec: VmSpec) {
        let name = VmName::new(name).unwrap();
        let spec = Arc::new(spec);
        let start = Write::StartVm { name: name.clone(), generation: None };
        self.change(&[Write::CreateVm { name, spec }, start]).await;
    }

    /// Makes changes through the first member, one after the other, in a test without faults.
    pub(crate) async fn change(&self, writes: &[Write]) {
        let mut session = Session::new();
        for write in writes {
            let request = Request::Write { id: session.next(), write: write.clone() };
            let began = Instant::now();
            loop {
                match self.call(*self.members.keys().next().unwrap(), &request).await {
                    Some(Ok(_)) => break,
                    Some(Err(error)) if !error.is_transient() => panic!("{write:?}: {error}"),
                    _ => assert!(began.elapsed() < GIVE_UP, "no answer to {write:?}"),
                }
            }
        }
    }
}

/// Connects to a daemon of this machine. Older versions have no socket, but accept everybody.
async fn dial(address: String) -> io::Result<TokioIo<Box<dyn Stream>>> {
    let socket = local_socket::path(address.parse().unwrap());
    Ok(TokioIo::new(match UnixStream::connect(&socket).await {
        Ok(stream) => Box::new(stream),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) => Box::new(TcpStream::connect(address).await?),
    }))
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

async fn send_write(
    vms: &mut VmServiceClient<Channel>,
    id: RequestId,
    write: &Write,
) -> Result<v1::WriteResponse, tonic::Status> {
    let change = |name: &VmName, generation: &Option<Generation>| v1::ChangeVmRequest {
        id: Some(id.into()),
        name: name.to_string(),
        generation: generation.map(|generation| generation.0),
    };
    let written = match write {
        Write::CreateVm { name, spec } => {
            let spec = Some(spec.as_ref().into());
            vms.create(v1::CreateVmRequest { id: Some(id.into()), name: name.to_string(), spec }).await
        }
        Write::StartVm { name, generation } => vms.start(change(name, generation)).await,
        Write::StopVm { name, generation } => vms.stop(change(name, generation)).await,
        Write::DeleteVm { name, generation, keep_volumes } => {
            let v1::ChangeVmRequest { id, name, generation } = change(name, generation);
            vms.delete(v1::DeleteVmRequest { id, name, generation, keep_volumes: *keep_volumes }).await
        }
        Write::UpdateVm { name, generation, spec } => {
            let v1::ChangeVmRequest { id, name, generation } = change(name, generation);
            let spec = Some(spec.as_ref().into());
            vms.update(v1::UpdateVmRequest { id, name, generation, spec }).await
        }
        _ => {
            unreachable!("no test makes the change {write:?}")
        }
    };
    written.map(tonic::Response::into_inner)
}

/// A small VM for the `process` hypervisor.
pub(crate) fn spec(payload: &str) -> VmSpec {
    spec_of("process", payload.into(), 64)
}

/// The small guest of `tests/guest`, for the `qemu` hypervisor.
pub(crate) fn qemu_spec(kernel: &Path, name: &str) -> VmSpec {
    qemu_vm(&format!("kernel = {kernel:?}\ncmdline = \"name={name}\"\naccel = \"tcg\"\n"), 32)
}

/// A VM for the `qemu` hypervisor.
pub(crate) fn qemu_vm(payload: &str, memory_mib: u64) -> VmSpec {
    spec_of("qemu", payload.into(), memory_mib)
}

fn spec_of(hypervisor: &str, payload: String, memory_mib: u64) -> VmSpec {
    let v1_spec = v1::VmSpec {
        resources: Some(Resources { vcpus: 1, memory_mib }.into()),
        hypervisor: hypervisor.into(),
        payload,
        ..v1::VmSpec::default()
    };
    VmSpec::try_from(v1_spec).unwrap()
}

pub(crate) fn list() -> Request {
    Request::Read { read: Read::ListVms(VmPage::default()), consistency: Consistency::Linearizable }
}

pub(crate) fn get(name: VmName) -> Request {
    Request::Read { read: Read::GetVm { name }, consistency: Consistency::Linearizable }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Session {
    client: ClientId,
    sequence: u64,
    born: Revision,
}

impl Session {
    pub(crate) fn new() -> Self {
        Self { client: ClientId(draw()), sequence: 0, born: Revision(0) }
    }

    pub(crate) fn next(&mut self) -> RequestId {
        self.sequence += 1;
        RequestId { client: self.client, sequence: self.sequence, born: self.born }
    }
}

/// A client whose operations are recorded. It repeats a request with the same ID until there is an
/// answer.
#[derive(Debug)]
pub(crate) struct Client {
    number: usize,
    caller: Caller,
    history: Arc<History>,
    rng: Rng,
    session: Session,
}

impl Client {
    pub(crate) fn new(number: usize, seed: u64, caller: Caller, history: Arc<History>) -> Self {
        let mut rng = Rng::new(seed, number as u64);
        let session = Session { client: ClientId(rng.u64().max(1)), sequence: 0, born: Revision(0) };
        Self { number, caller, history, rng, session }
    }

    pub(crate) fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// Makes a change. Sometimes it sends the request again after the answer, and expects the same
    /// answer.
    pub(crate) async fn write(&mut self, write: Write) -> Outcome {
        let request = Request::Write { id: self.session.next(), write };
        let outcome = self.perform(request.clone()).await;
        if let Outcome::Answered(first) = &outcome
            && self.rng.ratio(1, 8)
            && let Outcome::Answered(second) = self.ask(&request).await.0
        {
            assert_eq!(*first, second, "two different answers to {request:?}");
        }
        outcome
    }

    /// Performs a request and records it.
    pub(crate) async fn perform(&mut self, request: Request) -> Outcome {
        let (invoked, floor) = self.history.invoke();
        let (outcome, attempts) = self.ask(&request).await;
        self.history.end(self.number, request, invoked, floor, attempts, outcome.clone());
        outcome
    }

    async fn ask(&mut self, request: &Request) -> (Outcome, u32) {
        let members: Vec<u64> = self.caller.members.keys().copied().collect();
        let (mut attempts, mut maybe) = (0, false);
        let began = Instant::now();
        while began.elapsed() < GIVE_UP {
            attempts += 1;
            let member = *self.rng.pick(&members).unwrap();
            match self.caller.call(member, request).await {
                Some(Err(error)) if error.is_transient() => maybe |= !error.had_no_effect(),
                Some(Err(RequestError::SessionExpired { floor })) => {
                    panic!("a session in use has expired: floor {floor}, request {request:?}");
                }
                Some(reply) => return (Outcome::Answered(reply), attempts),
                None => maybe = true,
            }
            let pause = Duration::from_millis(self.rng.between(20, 200));
            tokio::time::sleep(pause).await;
        }
        (if maybe { Outcome::Unknown } else { Outcome::Refused }, attempts)
    }
}
