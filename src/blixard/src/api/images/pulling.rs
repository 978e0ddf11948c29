//! Brings an image to hosts: from a member if one has it, or else from its source.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::thread;
use std::time::{Duration, Instant};

use blixard_node::access::Caller;
use blixard_proto::v1::{LabelImageRequest, PullImageRequest, PulledImage, StoredImage};
use tokio::runtime::Handle;
use tracing::{info, warn};

use super::shutting_down;
use super::survey::Survey;
use super::transfer::{Job, gone};
use crate::api::{Api, Shared};
use crate::hypervisor::image_store::sources::{self, OCI_KERNEL};
use crate::hypervisor::image_store::{
    COPIES, Cluster, Digest, FILE_PREFIX, ImageError, Manifest, Reference, Result, Source, Stored,
};

/// The number of hosts that get an image at once. The next ones can fetch it from those.
const COPIES_AT_ONCE: usize = 8;

/// The number of attempts with each member. A second one continues after a broken connection.
const ATTEMPTS: usize = 3;
/// The most names in a request.
const NAMES_MAX: usize = 32;
/// How long a start may download its image before other VMs get their turn. The next attempt continues.
const TURN_MAX: Duration = Duration::from_secs(600);

/// The cluster, for the store of this host.
#[derive(Debug)]
pub(super) struct Members {
    pub(super) shared: Weak<Shared>,
    pub(super) runtime: Handle,
}

impl Members {
    fn api(&self) -> Result<Api> {
        let shared = self.shared.upgrade().ok_or_else(shutting_down)?;
        Ok(Api { caller: Caller::root(shared.me), shared })
    }
}

impl Cluster for Members {
    fn fetch(&self, reference: &Reference) -> Result<()> {
        let (api, began) = (&self.api()?, Instant::now());
        let watch = |step: &str, _, _| {
            if step == "downloading" && began.elapsed() > TURN_MAX {
                return Err(ImageError::Transfer("the download of the image is not complete yet".into()));
            }
            Ok(())
        };
        let job = Job { api, store: api.images.store()?, runtime: &self.runtime, watch: &watch };
        job.obtain(reference).map(drop)
    }

    fn needed(&self) -> Result<BTreeSet<Digest>> {
        self.runtime.block_on(self.api()?.needed_images())
    }
}

impl Job<'_> {
    fn survey(&self) -> Result<Survey> {
        self.runtime.block_on(self.api.survey(false))
    }

    /// Brings an image into this host's store.
    fn obtain(&self, reference: &Reference) -> Result<Stored> {
        match self.copy_here(reference) {
            Err(ImageError::NotFound(_)) => self.download(reference),
            Err(error @ (ImageError::Transfer(_) | ImageError::Unverified(_))) if reference.pin.is_some() => {
                let both = |second| ImageError::Transfer(format!("{error}; its source failed too: {second}"));
                self.download(reference).map_err(both)
            }
            copied => copied,
        }
    }

    /// Copies an image and its names from other members.
    pub(super) fn copy_here(&self, reference: &Reference) -> Result<Stored> {
        let survey = self.survey()?;
        let mut failure = ImageError::NotFound(format!("no reachable host has image {reference}"));
        let Some(image) = survey.find(reference) else { return Err(failure) };
        let (manifest, me) = (Manifest::parse(&image.manifest)?, self.api.me.0);
        for host in shuffled(&image.nodes, &me.to_string()).repeat(ATTEMPTS) {
            match self.receive_from(host, &manifest) {
                Ok(stored) => {
                    return self.runtime.block_on(self.api.label_on(me, names_of(image))).map(|()| stored);
                }
                Err(error @ (ImageError::Transfer(_) | ImageError::Unverified(_))) => {
                    (self.watch)("copying", 0, 0)?;
                    warn!(digest = image.digest, from = host, %error, "could not copy an image");
                    failure = error;
                }
                Err(error) => return Err(error),
            }
        }
        Err(failure)
    }

    fn download(&self, reference: &Reference) -> Result<Stored> {
        let image = sources::pull(self.store, reference, &|| self.oci_kernel(), self.watch)?;
        info!(digest = %image.digest, "pulled an image from its source");
        if reference.pin.as_ref().is_some_and(|pin| *pin != image.digest) {
            return Err(ImageError::NotFound(format!(
                "no reachable host has image {reference}, and its source now has {}: start a host that has the \
                 image, or pin the new one",
                image.digest
            )));
        }
        Ok(image)
    }

    fn oci_kernel(&self) -> Result<Stored> {
        let reference = Reference { name: OCI_KERNEL.into(), source: Source::Name, pin: None };
        self.pull(&reference, &PullImageRequest::default())?;
        self.copy_here(&reference)
    }

    /// Ensures that enough hosts have an image, and that they know its names.
    pub(super) fn pull(&self, reference: &Reference, request: &PullImageRequest) -> Result<PulledImage> {
        if request.names.len() > NAMES_MAX {
            return Err(ImageError::Invalid(format!("{} names: at most {NAMES_MAX}", request.names.len())));
        }
        for name in request.names.iter().filter(|name| !name.starts_with(FILE_PREFIX)) {
            Reference::check_name(name).map_err(ImageError::Invalid)?;
        }
        let (mut survey, digest) = self.resolve(reference, request.refresh)?;
        for name in &request.names {
            survey.give_name(name, !name.starts_with(FILE_PREFIX), &digest);
        }
        let image = &survey.images[&digest];
        let labelled = self.runtime.block_on(self.api.label_all(&survey.concerned(image), &names_of(image)));
        // The names count as soon as one host with the image has them.
        let of_holders = labelled.into_iter().filter(|(host, _)| image.nodes.contains(host));
        of_holders.map(|(_, result)| result).reduce(Result::or).transpose()?;
        let mut pulled = PulledImage {
            reference: reference.pinned(&Manifest::parse(&image.manifest)?),
            manifest: image.manifest.clone(),
            nodes: image.nodes.clone(),
            warnings: Vec::new(),
        };
        let copies = if request.copies == 0 { COPIES } else { request.copies };
        self.spread(&survey, &digest, copies as usize, &mut pulled)?;
        Ok(pulled)
    }

    /// The digest of a reference, and a survey that contains it.
    fn resolve(&self, reference: &Reference, refresh: bool) -> Result<(Survey, String)> {
        let survey = self.survey()?;
        let is_final = |image: &&StoredImage| {
            !refresh
                || reference.pin.is_some()
                || image.names.get(&reference.name).is_some_and(|name| name.chosen)
        };
        if let Some(digest) = survey.find(reference).filter(is_final).map(|image| image.digest.clone()) {
            return Ok((survey, digest));
        }
        let image = self.download(reference)?;
        let (mut survey, digest, manifest) =
            (self.survey()?, image.digest.to_string(), image.manifest.json());
        survey.add(self.api.me.0, StoredImage { digest: digest.clone(), manifest, ..StoredImage::default() });
        if reference.pin.is_none() {
            survey.give_name(&reference.name, false, &digest);
        }
        Ok((survey, digest))
    }

    /// Lets further hosts copy an image.
    pub(super) fn spread(
        &self,
        survey: &Survey,
        digest: &str,
        copies: usize,
        pulled: &mut PulledImage,
    ) -> Result<()> {
        let mut others = shuffled(&survey.reached, digest);
        others.retain(|host| !pulled.nodes.contains(host));
        let mut reasons: Vec<_> =
            survey.silent.iter().map(|host| (*host, "it does not answer".into())).collect();
        while pulled.nodes.len() < copies && !others.is_empty() {
            (self.watch)("copying", 0, 0)?;
            let count = (copies - pulled.nodes.len()).min(others.len()).min(COPIES_AT_ONCE);
            thread::scope(|scope| {
                let copy = |host| (host, scope.spawn(move || self.copy_to(host, digest)));
                let copying: Vec<_> = others.drain(..count).map(copy).collect();
                for (host, copy) in copying {
                    match copy.join().unwrap_or_else(|_| Err(gone())) {
                        Ok(()) => pulled.nodes.push(host),
                        Err(error) => reasons.push((host, error.to_string())),
                    }
                }
            });
        }
        pulled.nodes.sort_unstable();
        if pulled.nodes.len() < copies {
            pulled.warnings =
                reasons.iter().map(|(host, reason)| format!("no copy on node {host}: {reason}")).collect();
        }
        Ok(())
    }

    fn copy_to(&self, host: u64, digest: &str) -> Result<()> {
        if host == self.api.me.0 {
            return self.copy_here(&digest.parse().map_err(ImageError::Invalid)?).map(drop);
        }
        let step = format!("copying to node {host}");
        let attempt = || {
            (self.watch)(&step, 0, 0)?;
            let request =
                PullImageRequest { reference: digest.into(), local: true, ..PullImageRequest::default() };
            let mut client = self.runtime.block_on(self.api.image_client(host))?;
            let mut reports = self.wait(client.pull(request))?.into_inner();
            loop {
                let report = self.wait(reports.message())?.ok_or_else(gone)?;
                if report.done.is_some() {
                    return Ok(());
                }
                (self.watch)(&step, report.bytes, report.total)?;
            }
        };
        attempt()
            .or_else(|error| if matches!(error, ImageError::Transfer(_)) { attempt() } else { Err(error) })
    }
}

fn names_of(image: &StoredImage) -> LabelImageRequest {
    LabelImageRequest { digest: image.digest.clone(), names: image.names.clone() }
}

/// The hosts in an order that depends on `seed`, to spread the load.
fn shuffled(hosts: &[u64], seed: &str) -> Vec<u64> {
    let mut hosts = hosts.to_vec();
    hosts.sort_by_cached_key(|host| Digest::of(format!("{seed} {host}")));
    hosts
}
