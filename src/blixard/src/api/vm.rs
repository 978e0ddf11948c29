//! The `VmService` of the gRPC interface.

use blixard_node::request::{Consistency, Read, Response, VmPage};
use blixard_node::secrets::Secrets;
use blixard_proto::convert::{Change, consistency};
use blixard_proto::error::bad_message;
use blixard_proto::v1::vm_service_server::VmService;
use blixard_proto::v1::{
    ChangeVmRequest, ChangedSecretsRequest, ChangedSecretsResponse, ChooseVolumesRequest, CreateVmRequest,
    DeleteVmRequest, EventsRequest, EventsResponse, GetVmRequest, GetVmResponse, ListVmsRequest,
    ListVmsResponse, MoveVmRequest, UpdateVmRequest, VolumesRequest, VolumesResponse, WriteResponse,
};
use tonic::{Request, Response as Answer, Status};

use super::{Services, unexpected, vm_name};

type Answered<T> = Result<Answer<T>, Status>;

#[tonic::async_trait]
impl VmService for Services {
    async fn create(&self, request: Request<CreateVmRequest>) -> Answered<WriteResponse> {
        let api = self.api(&request);
        api.write(Change::create(request.into_inner())).await.map(Answer::new)
    }

    async fn start(&self, request: Request<ChangeVmRequest>) -> Answered<WriteResponse> {
        let api = self.api(&request);
        api.write(Change::start(request.into_inner())).await.map(Answer::new)
    }

    async fn stop(&self, request: Request<ChangeVmRequest>) -> Answered<WriteResponse> {
        let api = self.api(&request);
        api.write(Change::stop(request.into_inner())).await.map(Answer::new)
    }

    async fn move_vm(&self, request: Request<MoveVmRequest>) -> Answered<WriteResponse> {
        let api = self.api(&request);
        api.write(Change::move_vm(request.into_inner())).await.map(Answer::new)
    }

    async fn delete(&self, request: Request<DeleteVmRequest>) -> Answered<WriteResponse> {
        let api = self.api(&request);
        api.write(Change::delete(request.into_inner())).await.map(Answer::new)
    }

    async fn get(&self, request: Request<GetVmRequest>) -> Answered<GetVmResponse> {
        let api = self.api(&request);
        let GetVmRequest { name, stale } = request.into_inner();
        match api.read(Read::GetVm { name: vm_name(&name)? }, consistency(stale)).await? {
            Response::Vm { revision, vm } => {
                Ok(Answer::new(GetVmResponse { revision: revision.0, vm: Some((&*vm).into()) }))
            }
            other => Err(unexpected(&other)),
        }
    }

    async fn update(&self, request: Request<UpdateVmRequest>) -> Answered<WriteResponse> {
        let api = self.api(&request);
        api.write(Change::update(request.into_inner())).await.map(Answer::new)
    }

    async fn apply(&self, request: Request<UpdateVmRequest>) -> Answered<WriteResponse> {
        let api = self.api(&request);
        api.write(Change::apply(request.into_inner())).await.map(Answer::new)
    }

    async fn pause(&self, request: Request<ChangeVmRequest>) -> Answered<WriteResponse> {
        let api = self.api(&request);
        api.write(Change::pause(request.into_inner())).await.map(Answer::new)
    }

    async fn resume(&self, request: Request<ChangeVmRequest>) -> Answered<WriteResponse> {
        let api = self.api(&request);
        api.write(Change::resume(request.into_inner())).await.map(Answer::new)
    }

    async fn changed_secrets(
        &self,
        request: Request<ChangedSecretsRequest>,
    ) -> Answered<ChangedSecretsResponse> {
        let api = self.api(&request);
        let ChangedSecretsRequest { name, secrets } = request.into_inner();
        let secrets = Secrets::Open(secrets.into_iter().map(|(name, value)| (name, value.into())).collect());
        match api
            .read(Read::ChangedSecrets { name: vm_name(&name)?, secrets }, Consistency::Linearizable)
            .await?
        {
            Response::ChangedSecrets { revision, names } => {
                Ok(Answer::new(ChangedSecretsResponse { revision: revision.0, names }))
            }
            other => Err(unexpected(&other)),
        }
    }

    async fn events(&self, request: Request<EventsRequest>) -> Answered<EventsResponse> {
        let api = self.api(&request);
        let EventsRequest { name, stale } = request.into_inner();
        match api.read(Read::VmEvents { name: vm_name(&name)? }, consistency(stale)).await? {
            Response::Events { revision, events } => Ok(Answer::new(EventsResponse {
                revision: revision.0,
                events: events.iter().map(Into::into).collect(),
            })),
            other => Err(unexpected(&other)),
        }
    }

    async fn volumes(&self, request: Request<VolumesRequest>) -> Answered<VolumesResponse> {
        let api = self.api(&request);
        let VolumesRequest { vm, stale } = request.into_inner();
        let vm = (!vm.is_empty()).then(|| vm_name(&vm)).transpose()?;
        match api.read(Read::Volumes { vm }, consistency(stale)).await? {
            Response::Volumes { revision, volumes } => Ok(Answer::new(VolumesResponse {
                revision: revision.0,
                volumes: volumes.iter().map(Into::into).collect(),
            })),
            other => Err(unexpected(&other)),
        }
    }

    async fn choose_volumes(&self, request: Request<ChooseVolumesRequest>) -> Answered<WriteResponse> {
        let api = self.api(&request);
        api.write(Change::choose_volumes(request.into_inner())).await.map(Answer::new)
    }

    async fn list(&self, request: Request<ListVmsRequest>) -> Answered<ListVmsResponse> {
        let api = self.api(&request);
        let request = request.into_inner();
        let consistency = consistency(request.stale);
        let page = VmPage::try_from(request).map_err(|error| bad_message(&error))?;
        match api.read(Read::ListVms(page.clone()), consistency).await? {
            Response::Vms { revision, mut vms, next } => {
                // A leader of a version without pages sends all VMs.
                vms.retain(|vm| page.after.as_ref().is_none_or(|after| vm.name > *after));
                Ok(Answer::new(ListVmsResponse {
                    revision: revision.0,
                    // Each VM is converted and dropped, so the list is in memory once.
                    vms: vms.into_iter().map(|vm| (&vm).into()).collect(),
                    next: next.map(|name| name.to_string()).unwrap_or_default(),
                }))
            }
            other => Err(unexpected(&other)),
        }
    }
}
