//! The `ImageService` of the gRPC interface.
//!
//! The replicated state has only the digests in specs. To find an image, a member asks all stores.

mod pulling;
mod repair;
mod survey;
mod transfer;
mod uses;

use std::sync::Arc;

use blixard_node::access::UserRole;
use blixard_node::request::Consistency;
use blixard_proto::error::refusal;
use blixard_proto::v1::image_service_server::ImageService;
use blixard_proto::v1::{
    CatalogueImage, DeleteImageRequest, DeleteImageResponse, ImageBlock, ImageProgress, ImportImageInput,
    LabelImageRequest, LabelImageResponse, ListImagesRequest, ListImagesResponse, PublishImageRequest,
    PullImageRequest, PulledImage, ReadImageRequest,
};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tonic::{Code, Request, Response as Answer, Status, Streaming};

use super::guest::{Output, while_permitted};
use super::{Api, Services, vm_name};
use crate::hypervisor::image_store::sources::catalogue::Catalogue;
use crate::hypervisor::image_store::{Digest, ImageError, Reference, Result, Store, Stored};
use pulling::Members;

/// The number of images that a member receives at a time, and the number that it sends. Others wait.
const TRANSFERS_MAX: usize = 16;

type Answered<T> = std::result::Result<Answer<T>, Status>;

/// The images of this host.
pub(super) struct Images {
    /// None if the host runs no VMs.
    store: Option<Arc<Store>>,
    /// Each kind of transfer waits only for the kinds after it, so members cannot block each other.
    for_clients: Arc<Semaphore>,
    for_members: Arc<Semaphore>,
    sending: Arc<Semaphore>,
}

impl Images {
    pub(super) fn new(store: Option<Arc<Store>>) -> Self {
        let places = || Arc::new(Semaphore::new(TRANSFERS_MAX));
        Self { store, for_clients: places(), for_members: places(), sending: places() }
    }

    fn store(&self) -> Result<&Arc<Store>> {
        self.store
            .as_ref()
            .ok_or_else(|| ImageError::Failed("this host stores no images: ask another".into()))
    }
}

#[tonic::async_trait]
impl ImageService for Services {
    type PullStream = Output<ImageProgress>;
    type ImportStream = Output<ImageProgress>;
    type PublishStream = Output<ImageProgress>;
    type ReadStream = Output<ImageBlock>;

    async fn list(&self, request: Request<ListImagesRequest>) -> Answered<ListImagesResponse> {
        let ListImagesRequest { local, with_uses, with_catalogue } = *request.get_ref();
        let api = self.image_api(&request, local).await?;
        let mut list = ListImagesResponse::default();
        if local {
            list.images = api.own_images(with_uses).await?;
            return Ok(Answer::new(list));
        }
        let survey = if with_uses { api.survey_with_uses().await? } else { api.survey(false).await? };
        (list.images, list.silent) = (survey.images.into_values().collect(), survey.silent);
        if with_catalogue {
            list.catalogue = api.in_store(catalogue).await?;
        }
        Ok(Answer::new(list))
    }

    async fn pull(&self, request: Request<PullImageRequest>) -> Answered<Self::PullStream> {
        let api = self.image_api(&request, request.get_ref().local).await?;
        let request = request.into_inner();
        let reference: Reference = request.reference.parse().map_err(ImageError::Invalid)?;
        let places = if request.local { &api.images.for_members } else { &api.images.for_clients };
        Ok(transfer::follow(&api, places, move |job, _| {
            if request.local {
                return Ok(job.api.pulled(&job.copy_here(&reference)?));
            }
            Ok(job.pull(&reference, &request)?)
        }))
    }

    async fn import(&self, request: Request<Streaming<ImportImageInput>>) -> Answered<Self::ImportStream> {
        let api = self.image_api(&request, false).await?;
        let input = request.into_inner();
        Ok(transfer::follow(&api, &api.images.for_clients, move |job, answers| {
            Ok(job.api.pulled(&job.import(input, answers)?))
        }))
    }

    async fn publish(&self, request: Request<PublishImageRequest>) -> Answered<Self::PublishStream> {
        let api = self.image_api(&request, false).await?;
        let request = request.into_inner();
        let vm = vm_name(&request.vm)?;
        let image = Reference::of_vm(&api.vm(&vm, Consistency::Linearizable).await?.spec);
        let host = api.volume_host(&vm, request.node).await?;
        if host != api.me {
            let request = PublishImageRequest { node: Some(host.0), ..request };
            let progress = api.image_client(host.0).await?.publish(request).await?.into_inner();
            return Ok(Answer::new(while_permitted(api, progress)));
        }
        api.check_stopped(&vm).await?;
        let (copies, place) = api.volumes.open()?;
        Ok(transfer::follow(&api, &api.images.for_clients, move |job, _| {
            let _place = place;
            let image = image.filter(|_| request.disk == crate::hypervisor::qemu::ROOT_DISK);
            let image = image.map(|image| job.store.obtain(&image)).transpose()?;
            let disk = copies.stopped_disk(&vm, &request.disk).map_err(|error| job.api.refuse(&error))?;
            Ok(job.api.pulled(&disk.publish(job.store, image.as_ref(), job.watch)?))
        }))
    }

    async fn delete(&self, request: Request<DeleteImageRequest>) -> Answered<DeleteImageResponse> {
        let api = self.image_api(&request, request.get_ref().local).await?;
        let DeleteImageRequest { image, local } = request.into_inner();
        if local {
            api.delete_on(api.me.0, image).await?;
            return Ok(Answer::new(DeleteImageResponse::default()));
        }
        Ok(Answer::new(api.delete_image(&image).await?))
    }

    async fn read(&self, request: Request<ReadImageRequest>) -> Answered<Self::ReadStream> {
        let api = self.image_api(&request, true).await?;
        Ok(transfer::send(&api, request.into_inner()))
    }

    async fn label(&self, request: Request<LabelImageRequest>) -> Answered<LabelImageResponse> {
        let api = self.image_api(&request, true).await?;
        api.label_on(api.me.0, request.into_inner()).await?;
        Ok(Answer::new(LabelImageResponse {}))
    }
}

impl Services {
    /// Lets the store reach the other members, and starts to replace lost copies.
    pub(super) fn connect_image_store(&self) {
        if let Some(store) = &self.images.store {
            store.connect(Members { shared: Arc::downgrade(&self.0), runtime: Handle::current() });
            tokio::spawn(repair::run(Arc::downgrade(&self.0)));
        }
    }

    async fn image_api<T>(
        &self,
        request: &Request<T>,
        for_members: bool,
    ) -> std::result::Result<Api, Status> {
        let api = self.api(request);
        // Names of images are parts of payloads, which viewers do not see.
        api.require(if for_members { UserRole::Admin } else { UserRole::Operator }).await?;
        Ok(api)
    }
}

impl Api {
    /// Runs an operation that blocks.
    async fn in_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let store = Arc::clone(self.images.store()?);
        spawn_blocking(move || work(&store)).await.map_err(|_| shutting_down())?
    }

    fn pulled(&self, image: &Stored) -> PulledImage {
        let (reference, manifest) = (image.digest.to_string(), image.manifest.json());
        PulledImage { reference, manifest, nodes: vec![self.me.0], warnings: Vec::new() }
    }
}

fn catalogue(store: &Store) -> Result<Vec<CatalogueImage>> {
    let entries = Catalogue::load(store.catalogue.as_deref())?.images;
    let images = entries.iter().map(|(name, entry)| CatalogueImage {
        name: name.clone(),
        description: entry.description.clone(),
        signed: entry.downloads().any(|(_, download)| download.key.is_some()),
        untested: entry.untested,
        unavailable: entry.why_unavailable().unwrap_or_default(),
    });
    Ok(images.collect())
}

fn digest(text: &str) -> Result<Digest> {
    text.parse().map_err(ImageError::Invalid)
}

fn shutting_down() -> ImageError {
    ImageError::Transfer("this node is shutting down: try again".into())
}

impl From<ImageError> for Status {
    fn from(error: ImageError) -> Self {
        let code = match error {
            ImageError::NotFound(_) => Code::NotFound,
            ImageError::Invalid(_) => Code::InvalidArgument,
            ImageError::Unverified(_) => Code::DataLoss,
            ImageError::Transfer(_) => Code::Unavailable,
            ImageError::NoSpace(_) => Code::ResourceExhausted,
            ImageError::InUse(_) => Code::FailedPrecondition,
            ImageError::Failed(_) => Code::Internal,
        };
        refusal(code, error.code(), error.to_string())
    }
}

impl From<Status> for ImageError {
    fn from(status: Status) -> Self {
        let message = status.message().to_owned();
        match status.code() {
            Code::ResourceExhausted => Self::NoSpace(message),
            Code::FailedPrecondition => Self::InUse(message),
            _ => Self::Transfer(message),
        }
    }
}
