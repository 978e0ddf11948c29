//! The images that the cluster needs, and the deletion of others.

use std::collections::BTreeSet;

use blixard_node::ids::NodeId;
use blixard_node::request::{Consistency, Read, Response, VmPage};
use blixard_node::spec::VmName;
use blixard_proto::v1::{DeleteImageRequest, DeleteImageResponse, LabelImageRequest, StoredImage};

use super::digest;
use super::survey::{CHANGE_MAX, Survey};
use crate::api::{Api, unexpected};
use crate::hypervisor::image_store::{COPIES, Digest, ImageError, Reference, Result};

/// The size of a page of the VM list.
const PAGE_LEN: u64 = 1 << 20;

/// The fewest digits that stand for a digest.
const DIGITS_MIN: usize = 6;

struct Pin {
    image: Digest,
    vm: VmName,
    host: Option<NodeId>,
}

impl Api {
    /// The images in all specs and roll-outs.
    async fn pins(&self) -> Result<Vec<Pin>> {
        let (mut pins, mut after) = (Vec::new(), None);
        loop {
            let page = VmPage { after, bytes_max: Some(PAGE_LEN), without_payloads: false };
            let (vms, next) = match self.read(Read::ListVms(page), Consistency::Linearizable).await? {
                Response::Vms { vms, next, .. } => (vms, next),
                other => return Err(unexpected(&other).into()),
            };
            for vm in vms {
                let specs = vm.rollout.iter().filter_map(|rollout| rollout.spec.as_ref()).chain([&vm.spec]);
                let images: BTreeSet<_> = specs.filter_map(|spec| Reference::of_vm(spec)?.pin).collect();
                let host = vm.assigned.map(|(node, _)| node);
                pins.extend(images.into_iter().map(|image| Pin { image, vm: vm.name.clone(), host }));
            }
            if next.is_none() {
                return Ok(pins);
            }
            after = next;
        }
    }

    pub(super) async fn survey_with_uses(&self) -> Result<Survey> {
        let mut survey = self.survey(true).await?;
        for pin in self.pins().await? {
            if let Some(image) = survey.images.get_mut(&pin.image.to_string()) {
                image.vms.push(pin.vm.to_string());
            }
        }
        Ok(survey)
    }

    /// The images that this host must keep.
    ///
    /// Of the hosts with a pinned or named image, those with the lowest IDs keep it. So hosts that need space
    /// at the same time never rely on each other's copy.
    pub(super) async fn needed_images(&self) -> Result<BTreeSet<Digest>> {
        let (survey, pins) = (self.survey(false).await?, self.pins().await?);
        let mut needed = BTreeSet::new();
        for own in self.own_images(false).await? {
            let (image, digest) = (survey.images.get(&own.digest).unwrap_or(&own), digest(&own.digest)?);
            let pins = || pins.iter().filter(|pin| pin.image == digest);
            let is_wanted = pins().next().is_some()
                || own.names.values().chain(image.names.values()).any(|name| name.chosen);
            let is_spare = image.nodes.iter().filter(|node| **node < self.me.0).count() >= COPIES as usize;
            if (is_wanted && !is_spare) || pins().any(|pin| pin.host == Some(self.me)) {
                needed.insert(digest);
            }
        }
        Ok(needed)
    }

    pub(super) async fn delete_image(&self, text: &str) -> Result<DeleteImageResponse> {
        let survey = self.survey_with_uses().await?;
        let image = meant(&survey, text)?;
        let mut names = image.names.clone();
        let kept = names.contains_key(text) && names.iter().any(|(other, name)| name.chosen && other != text);
        if kept {
            names.retain(|name, _| name == text);
        } else {
            check_unused(image, text)?;
            let delete = |api: Api, host| {
                let digest = image.digest.clone();
                async move { api.delete_on(host, digest).await }
            };
            self.on_each(&image.nodes, CHANGE_MAX, delete).await.into_values().collect::<Result<()>>()?;
        }
        // Otherwise, the names would stand for older images again.
        let request = LabelImageRequest { digest: String::new(), names };
        self.label_all(&survey.concerned(image), &request).await.into_values().collect::<Result<()>>()?;
        Ok(DeleteImageResponse { digest: image.digest.clone(), kept, silent: survey.silent })
    }

    pub(super) async fn delete_on(&self, host: u64, image: String) -> Result<()> {
        if host == self.me.0 {
            return self.in_store(move |store| store.remove(&digest(&image)?)).await;
        }
        Ok(self
            .image_client(host)
            .await?
            .delete(DeleteImageRequest { image, local: true })
            .await
            .map(drop)?)
    }
}

fn meant<'a>(survey: &'a Survey, text: &str) -> Result<&'a StoredImage> {
    if let Some(image) = text.parse().ok().and_then(|reference| survey.find(&reference)) {
        return Ok(image);
    }
    let digits = text.trim_start_matches("sha256:");
    let start = format!("sha256:{digits}");
    let fits = |image: &&StoredImage| digits.len() >= DIGITS_MIN && image.digest.starts_with(&start);
    match survey.images.values().filter(fits).collect::<Vec<_>>()[..] {
        [image] => Ok(image),
        [] => Err(ImageError::NotFound(format!(
            "image {text:?} not found. Run \"blixard image list\" to see all images."
        ))),
        _ => Err(ImageError::Invalid(format!("several digests start with {digits}: write more digits"))),
    }
}

fn check_unused(image: &StoredImage, text: &str) -> Result<()> {
    match (image.vms.first(), &*image.backs) {
        (Some(vm), _) => {
            Err(ImageError::InUse(format!("VM \"{vm}\" uses image {text}: delete the VM first")))
        }
        (None, "") => Ok(()),
        (None, disk) => {
            Err(ImageError::InUse(format!("image {text} backs {disk}: run \"blixard volume delete\" first")))
        }
    }
}
