//! The `VolumeService` of the gRPC interface: snapshots and copies of volumes.
//!
//! ```text
//! client ──▶ any member ── finds the host with the volumes ──▶ that host ──▶ its disk
//! ```
//!
//! A request is forwarded once at most: a forwarded request names its receiver as `node`.

mod changes;
mod copying;
mod fetching;
mod hosts;

use std::sync::Arc;
use std::time::Duration;

use blixard_node::access::UserRole;
use blixard_node::error::RequestError;
use blixard_node::ids::NodeId;
use blixard_node::spec::VmName;
use blixard_proto::convert::BadMessage;
use blixard_proto::error::{bad_message, refusal, status};
use blixard_proto::v1::volume_service_client::VolumeServiceClient;
use blixard_proto::v1::volume_service_server::VolumeService;
use blixard_proto::v1::{
    AttachDiskRequest, AttachDiskResponse, CopyProgress, CopyVolumesRequest, CreateDiskRequest,
    CreateDiskResponse, DeleteSnapshotRequest, DeleteSnapshotResponse, DeleteVolumesRequest,
    DeleteVolumesResponse, DiskFormat, ExportChangesInput, ExportChangesOpen, ExportChunk, ExportRequest,
    ImportInput, ImportOpen, ResizeRequest, ResizeResponse, RestoreRequest, SnapshotRequest,
    SnapshotsRequest, SnapshotsResponse,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tonic::transport::Channel;
use tonic::{Code, Request, Response as Answer, Status, Streaming};

use super::guest::{Output, forwarded_error, while_permitted};
use super::{Api, Services, vm_name};
use crate::hypervisor::copies::archive::Form;
use crate::hypervisor::copies::{Copies, CopyError};
use crate::hypervisor::run_dir::StateDir;
use crate::hypervisor::volumes::{Format, Size};

/// The number of copies that a member makes at a time. More are refused.
const COPIES_MAX: usize = 8;

/// How long a client may take to send the first message.
const OPEN_MAX: Duration = Duration::from_secs(10);

type Answered<T> = Result<Answer<T>, Status>;

/// The volumes of this host.
pub(super) struct Volumes {
    /// None if the host runs no VMs.
    copies: Option<Copies>,
    places: Arc<Semaphore>,
}

impl Volumes {
    pub(super) fn new(me: NodeId, state: Option<StateDir>) -> Self {
        let copies = state.map(|state| Copies::new(state, me));
        Self { copies, places: Arc::new(Semaphore::new(COPIES_MAX)) }
    }

    pub(super) fn open(&self) -> Result<(Copies, OwnedSemaphorePermit), Status> {
        let copies =
            self.copies.clone().ok_or_else(|| Status::failed_precondition("this host runs no VMs"))?;
        let place = Arc::clone(&self.places).try_acquire_owned().map_err(|_| {
            let what = "this host's list of copies of volumes".into();
            status(&RequestError::Overloaded { what, max: COPIES_MAX as u64 })
        })?;
        Ok((copies, place))
    }
}

#[tonic::async_trait]
impl VolumeService for Services {
    type SnapshotStream = Output<CopyProgress>;
    type RestoreStream = Output<CopyProgress>;
    type ExportStream = Output<ExportChunk>;
    type ExportChangesStream = Output<ExportChunk>;
    type CopyVolumesStream = Output<CopyProgress>;
    type ImportStream = Output<CopyProgress>;

    async fn snapshot(&self, request: Request<SnapshotRequest>) -> Answered<Self::SnapshotStream> {
        let api = self.operator(&request).await?;
        let request = request.into_inner();
        let (vm, name) = (vm_name(&request.vm)?, snapshot_name(&request.name)?);
        let host = api.volume_host(&vm, request.node).await?;
        if host != api.me {
            let request = SnapshotRequest { node: Some(host.0), ..request };
            return forwarded(api.volume_client(host, &vm).await?.snapshot(request).await, vm, host);
        }
        copying::copy(&api, move |copies, watch| copies.snapshot(&vm, &name, watch).map(Some))
    }

    async fn snapshots(&self, request: Request<SnapshotsRequest>) -> Answered<SnapshotsResponse> {
        let api = self.operator(&request).await?;
        let SnapshotsRequest { vm, node } = request.into_inner();
        let vm = (!vm.is_empty()).then(|| vm_name(&vm)).transpose()?;
        api.snapshots(vm, node.map(NodeId)).await.map(Answer::new)
    }

    async fn restore(&self, request: Request<RestoreRequest>) -> Answered<Self::RestoreStream> {
        let api = self.operator(&request).await?;
        let request = request.into_inner();
        let (vm, snapshot) = (vm_name(&request.vm)?, snapshot_name(&request.snapshot)?);
        let to = (!request.to.is_empty()).then(|| vm_name(&request.to)).transpose()?;
        let host = api.volume_host(&vm, request.node).await?;
        if host != api.me {
            let request = RestoreRequest { node: Some(host.0), ..request };
            return forwarded(api.volume_client(host, &vm).await?.restore(request).await, vm, host);
        }
        if let Some(to) = &to {
            api.check_without_volumes(to, "choose another name for the copy").await?;
        }
        api.check_stopped(to.as_ref().unwrap_or(&vm)).await?;
        copying::copy(&api, move |copies, watch| {
            let restored = match &to {
                Some(to) => copies.copy_to((&vm, &snapshot), to, watch),
                None => copies.restore(&vm, &snapshot, watch),
            };
            restored.map(|()| None)
        })
    }

    async fn delete_snapshot(
        &self,
        request: Request<DeleteSnapshotRequest>,
    ) -> Answered<DeleteSnapshotResponse> {
        let api = self.operator(&request).await?;
        let request = request.into_inner();
        let (vm, name) = (vm_name(&request.vm)?, snapshot_name(&request.snapshot)?);
        let host = api.volume_host(&vm, request.node).await?;
        if host != api.me {
            let request = DeleteSnapshotRequest { node: Some(host.0), ..request };
            let answer = api.volume_client(host, &vm).await?.delete_snapshot(request).await;
            return answer.map_err(|status| forwarded_error(status, &vm, host));
        }
        copying::run(&api, move |copies| copies.delete_snapshot(&vm, &name)).await?;
        Ok(Answer::new(DeleteSnapshotResponse {}))
    }

    async fn export(&self, request: Request<ExportRequest>) -> Answered<Self::ExportStream> {
        let api = self.operator(&request).await?;
        let request = request.into_inner();
        let vm = vm_name(&request.vm)?;
        let snapshot =
            (!request.snapshot.is_empty()).then(|| snapshot_name(&request.snapshot)).transpose()?;
        let host = api.volume_host(&vm, request.node).await?;
        if host != api.me {
            let request = ExportRequest { node: Some(host.0), ..request };
            let answer = api.volume_client(host, &vm).await?.export(request).await;
            return only_permitted(api, forwarded(answer, vm, host));
        }
        let answer = copying::export(&api, vm, snapshot, Form::complete);
        only_permitted(api, answer)
    }

    async fn export_changes(
        &self,
        request: Request<Streaming<ExportChangesInput>>,
    ) -> Answered<Self::ExportChangesStream> {
        let api = self.operator(&request).await?;
        let mut input = request.into_inner();
        let open = first(input.message()).await?.and_then(|first| first.open).ok_or_else(no_open)?;
        let export = open.export.clone().unwrap_or_default();
        let vm = vm_name(&export.vm)?;
        let snapshot = (!export.snapshot.is_empty()).then(|| snapshot_name(&export.snapshot)).transpose()?;
        let host = api.volume_host(&vm, export.node).await?;
        if host != api.me {
            let export = Some(ExportRequest { node: Some(host.0), ..export });
            let open = ExportChangesInput { open: Some(ExportChangesOpen { export, ..open }), known: None };
            let mut client = api.volume_client(host, &vm).await?;
            let answer = client.export_changes(copying::pass_on(open, input)).await;
            return only_permitted(api, forwarded(answer, vm, host));
        }
        let form = changes::form(&open, input)?;
        let answer = copying::export(&api, vm, snapshot, form);
        only_permitted(api, answer)
    }

    async fn copy_volumes(&self, request: Request<CopyVolumesRequest>) -> Answered<Self::CopyVolumesStream> {
        let api = self.operator(&request).await?;
        let request = request.into_inner();
        let (vm, from, to) = (vm_name(&request.vm)?, NodeId(request.from), NodeId(request.to));
        if to != api.me {
            let answer = api.volume_client(to, &vm).await?.copy_volumes(request).await;
            return only_permitted(api, forwarded(answer, vm, to));
        }
        if from == to {
            let reason = format!("is node {}, which gets the volumes: name the host that has them", to.0);
            return Err(bad_message(&BadMessage::new("from", reason)));
        }
        api.check_stopped(&vm).await?;
        let answer = fetching::fetch(&api, vm, from, request.speed).await;
        only_permitted(api, answer)
    }

    async fn import(&self, request: Request<Streaming<ImportInput>>) -> Answered<Self::ImportStream> {
        let api = self.operator(&request).await?;
        let mut input = request.into_inner();
        let open = first(input.message()).await?.and_then(|first| first.open).ok_or_else(no_open)?;
        let vm = vm_name(&open.vm)?;
        let host = api.import_host(&vm, open.node).await?;
        if host != api.me {
            let mut client = api.volume_client(host, &vm).await?;
            let open = ImportOpen { node: Some(host.0), ..open };
            let open = ImportInput { open: Some(open), ..ImportInput::default() };
            let answer = client.import(copying::pass_on(open, input)).await;
            return only_permitted(api, forwarded(answer, vm, host));
        }
        if !open.replace {
            api.check_without_volumes(&vm, "to replace them, add --replace").await?;
        }
        api.check_stopped(&vm).await?;
        let answer = copying::import(&api, vm, open.replace, input);
        only_permitted(api, answer)
    }

    async fn create_disk(&self, request: Request<CreateDiskRequest>) -> Answered<CreateDiskResponse> {
        let api = self.operator(&request).await?;
        let request = request.into_inner();
        let vm = vm_name(&request.vm)?;
        let host = api.import_host(&vm, request.node).await?;
        if host != api.me {
            let request = CreateDiskRequest { node: Some(host.0), ..request };
            let answer = api.volume_client(host, &vm).await?.create_disk(request).await;
            return answer.map_err(|status| forwarded_error(status, &vm, host));
        }
        api.check_stopped(&vm).await?;
        api.check_volumes_here(&vm).await?;
        let format = match request.format() {
            DiskFormat::Qcow2 => Format::Qcow2,
            DiskFormat::Raw | DiskFormat::Unspecified => Format::Raw,
        };
        let size =
            Size::of_disk(request.size).map_err(|reason| bad_message(&BadMessage::new("size", reason)))?;
        copying::run(&api, move |copies| copies.create_disk(&vm, &request.disk, size, format)).await?;
        Ok(Answer::new(CreateDiskResponse { node: api.me.0 }))
    }

    async fn resize(&self, request: Request<ResizeRequest>) -> Answered<ResizeResponse> {
        let api = self.operator(&request).await?;
        let request = request.into_inner();
        let vm = vm_name(&request.vm)?;
        let host = api.volume_host(&vm, request.node).await?;
        if host != api.me {
            let request = ResizeRequest { node: Some(host.0), ..request };
            let answer = api.volume_client(host, &vm).await?.resize(request).await;
            return answer.map_err(|status| forwarded_error(status, &vm, host));
        }
        let size = Size(request.size);
        let before = copying::run(&api, move |copies| copies.resize(&vm, &request.disk, size)).await?;
        Ok(Answer::new(ResizeResponse { before: before.0 }))
    }

    async fn attach_disk(&self, request: Request<AttachDiskRequest>) -> Answered<AttachDiskResponse> {
        let api = self.operator(&request).await?;
        let request = request.into_inner();
        let (from, to) = (vm_name(&request.from)?, vm_name(&request.to)?);
        let host = api.volume_host(&from, request.node).await?;
        if host != api.me {
            let request = AttachDiskRequest { node: Some(host.0), ..request };
            let answer = api.volume_client(host, &from).await?.attach_disk(request).await;
            return answer.map_err(|status| forwarded_error(status, &from, host));
        }
        api.check_stopped(&from).await?;
        api.check_stopped(&to).await?;
        api.check_volumes_here(&to).await?;
        let attach = move |copies: &Copies| {
            let name = Some(&*request.rename).filter(|name| !name.is_empty());
            copies.attach((&from, &request.disk), &to, name)
        };
        copying::run(&api, attach).await?;
        Ok(Answer::new(AttachDiskResponse { node: api.me.0 }))
    }

    async fn delete_volumes(
        &self,
        request: Request<DeleteVolumesRequest>,
    ) -> Answered<DeleteVolumesResponse> {
        let api = self.operator(&request).await?;
        let request = request.into_inner();
        let (vm, host) = (vm_name(&request.vm)?, NodeId(request.node));
        if host != api.me {
            let answer = api.volume_client(host, &vm).await?.delete_volumes(request).await;
            return answer.map_err(|status| forwarded_error(status, &vm, host));
        }
        api.check_unused(&vm).await?;
        copying::run(&api, move |copies| copies.delete_volumes(&vm)).await?;
        Ok(Answer::new(DeleteVolumesResponse {}))
    }
}

impl Services {
    /// The cluster as the caller may use it, if the caller is an operator.
    async fn operator<T>(&self, request: &Request<T>) -> Result<Api, Status> {
        let api = self.api(request);
        api.require(UserRole::Operator).await?;
        Ok(api)
    }
}

impl Api {
    async fn volume_client(&self, host: NodeId, vm: &VmName) -> Result<VolumeServiceClient<Channel>, Status> {
        self.connect_to_host(host, vm).await.map(VolumeServiceClient::new)
    }

    /// The status of an error of this host, or of one that is about the cluster.
    pub(super) fn refuse(&self, error: &CopyError) -> Status {
        let code = match error {
            CopyError::NoVolumes { .. } | CopyError::NoSnapshot { .. } | CopyError::NoDisk { .. } => {
                Code::NotFound
            }
            CopyError::SnapshotExists { .. } => Code::AlreadyExists,
            CopyError::NoSpace { .. } => Code::ResourceExhausted,
            CopyError::Damaged { .. } | CopyError::Shrinks { .. } => Code::InvalidArgument,
            CopyError::Failed { .. } => Code::Internal,
            _ => Code::FailedPrecondition,
        };
        let message = match error {
            CopyError::NoSpace { .. } | CopyError::Failed { .. } => format!("node {}: {error}", self.me.0),
            error => error.to_string(),
        };
        refusal(code, error.code(), message)
    }
}

/// The first message of a client.
async fn first<T>(message: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let late = |_| Status::deadline_exceeded(format!("no message within {OPEN_MAX:?}"));
    timeout(OPEN_MAX, message).await.map_err(late)?
}

fn no_open() -> Status {
    bad_message(&BadMessage::new("open", "is missing in the first message"))
}

/// The names of snapshots follow the rules for names of VMs.
fn snapshot_name(text: &str) -> Result<VmName, Status> {
    let invalid = |_| {
        let reason = format!("{text:?} is no name of a snapshot: use 1 to 63 of a-z, 0-9 and '-'");
        bad_message(&BadMessage::new("snapshot", reason))
    };
    VmName::new(text).map_err(invalid)
}

/// Ends the copy of a person who has lost the role for it.
fn only_permitted<T: Send + 'static>(api: Api, answer: Answered<Output<T>>) -> Answered<Output<T>> {
    answer.map(|answer| Answer::new(while_permitted(api, answer.into_inner())))
}

/// The answer of the host with the volumes.
fn forwarded<T: 'static>(
    answer: Result<Answer<Streaming<T>>, Status>,
    vm: VmName,
    host: NodeId,
) -> Answered<Output<T>> {
    match answer {
        Ok(answer) => {
            let stream = answer.into_inner();
            Ok(Answer::new(Box::pin(
                stream.map(move |item| item.map_err(|status| forwarded_error(status, &vm, host))),
            )))
        }
        Err(status) => Err(forwarded_error(status, &vm, host)),
    }
}
