//! Pins the image of a spec to its digest, before the spec is sent.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use blixard_node::level::Level;
use blixard_node::spec::VmSpec;
use blixard_proto::v1::{ListImagesRequest, PullImageRequest};

use super::client::Client;
use super::error::CliError;
use super::image::list;
use super::image_transfer::{LocalImage, pull};
use super::output::Output;
use crate::hypervisor::image_store::{ImageError, Kind, Manifest, Reference, Source};
use crate::hypervisor::qemu::QemuSpec;

/// The images of one command.
#[derive(Debug, Default)]
pub(super) struct Pins {
    dry_run: bool,
    /// By reference, and by folder for a file. None if a dry run would have to download the image.
    known: BTreeMap<(String, Option<PathBuf>), Option<Manifest>>,
}

impl Pins {
    /// A dry run changes nothing in the cluster. An image that it would have to download stays unpinned.
    pub(super) fn new(dry_run: bool) -> Self {
        Self { dry_run, ..Self::default() }
    }

    /// Pins the image of `spec`, if it has one. An unchanged reference keeps the pin of `current`.
    pub(super) async fn pin(
        &mut self,
        client: &mut Client,
        output: Output,
        spec: &mut VmSpec,
        current: Option<&VmSpec>,
        folder: &Path,
    ) -> Result<(), CliError> {
        let Some(reference) = Reference::of_vm(spec) else { return Ok(()) };
        let old = current.and_then(Reference::of_vm).filter(|old| old.pin.is_some());
        let qemu = QemuSpec::parse(&spec.payload).map_err(CliError::Usage)?;
        let before = current.and_then(|current| QemuSpec::parse(&current.payload).ok());
        if old.is_some() && before.as_ref().is_some_and(|before| before.ephemeral != qemu.ephemeral) {
            return Err(ImageError::InUse(
                "a change of ephemeral would replace the VM's root disk: create another VM".into(),
            )
            .into());
        }
        if let Some(old) = &old
            && (*old == reference || old.to_string().starts_with(&format!("{reference}@sha256:")))
        {
            return set_image(spec, &reference, old.to_string());
        }
        let manifest = self.manifest(client, output, &reference, folder).await?;
        if let Some((old, before)) = old.zip(before)
            && !qemu.ephemeral
            && manifest.as_ref().map(Manifest::digest) != old.pin
        {
            let new = kind(&reference, manifest.as_ref());
            let is_separate = match kind(&old, look_up(client, &old).await.ok().flatten().as_ref()) {
                Kind::Disk => false,
                Kind::Oci => new == Kind::Oci,
                Kind::Kernel => new == Kind::Kernel || before.disk.is_none(),
            };
            if !is_separate {
                return Err(ImageError::InUse(format!(
                    "the VM's root disk was created from {}, and would not change to {}: create another VM. To boot \
                     this disk nevertheless, run \"blixard vm delete --keep-volumes\" and create the VM again.",
old.name, reference.name)).into());
            }
        }
        let Some(manifest) = manifest else { return Ok(()) };
        qemu.check_image(&manifest).map_err(CliError::Usage)?;
        set_image(spec, &reference, reference.pinned(&manifest))
    }

    /// The pinned reference, and the kind of the image.
    pub(super) async fn resolve(
        &mut self,
        client: &mut Client,
        output: Output,
        reference: &str,
        folder: &Path,
    ) -> Result<(String, Kind), CliError> {
        let reference: Reference = reference.parse().map_err(ImageError::Invalid)?;
        let manifest = self.manifest(client, output, &reference, folder).await?;
        let pinned =
            manifest.as_ref().map_or_else(|| reference.to_string(), |manifest| reference.pinned(manifest));
        Ok((pinned, kind(&reference, manifest.as_ref())))
    }

    async fn manifest(
        &mut self,
        client: &mut Client,
        output: Output,
        reference: &Reference,
        folder: &Path,
    ) -> Result<Option<Manifest>, CliError> {
        let file = match &reference.source {
            Source::File(path) if reference.pin.is_none() => Some(folder.join(path)),
            _ => None,
        };
        let key = (reference.to_string(), file);
        if let Some(known) = self.known.get(&key) {
            return Ok(known.clone());
        }
        // The cluster does not read payloads, and could give the VM to a host that knows no images.
        if self.known.is_empty() && client.status(false).await?.level < Level::GUESTS {
            return Err(CliError::WrongState(format!(
                "images need feature level {}: upgrade all hosts first",
                Level::GUESTS
            )));
        }
        let manifest = match &key.1 {
            Some(path) => Some(self.of_file(client, output, path).await?),
            None if self.dry_run => look_up(client, reference).await?,
            None => Some(pulled(client, output, &reference.name, reference.to_string()).await?),
        };
        if let Some(manifest) = &manifest {
            self.known.insert((reference.pinned(manifest), None), Some(manifest.clone()));
        }
        self.known.insert(key, manifest.clone());
        Ok(manifest)
    }

    async fn of_file(&self, client: &mut Client, output: Output, path: &Path) -> Result<Manifest, CliError> {
        let files = LocalImage::at(path)?;
        let (stamp, stored) = (files.stamp()?, list(client, ListImagesRequest::default()).await?.images);
        match stored.into_iter().find(|image| image.names.contains_key(&stamp)) {
            Some(image) if self.dry_run => Ok(Manifest::parse(&image.manifest)?),
            Some(image) => pulled(client, output, &path.display().to_string(), image.digest).await,
            None if self.dry_run => files.manifest(output).await.inspect(|_| client.restart_timeout()),
            None => Ok(Manifest::parse(
                &files.import(client, output, PullImageRequest::default()).await?.manifest,
            )?),
        }
    }
}

fn kind(reference: &Reference, manifest: Option<&Manifest>) -> Kind {
    let likely = if matches!(reference.source, Source::Oci(_)) { Kind::Oci } else { Kind::Disk };
    manifest.map_or(likely, Manifest::kind)
}

async fn pulled(
    client: &mut Client,
    output: Output,
    name: &str,
    reference: String,
) -> Result<Manifest, CliError> {
    let request = PullImageRequest { reference, ..PullImageRequest::default() };
    Ok(Manifest::parse(&pull(client, output, name, &request).await?.manifest)?)
}

/// The stored image of a reference. Fails if a pull would certainly fail.
async fn look_up(client: &mut Client, reference: &Reference) -> Result<Option<Manifest>, CliError> {
    let all =
        list(client, ListImagesRequest { with_catalogue: true, ..ListImagesRequest::default() }).await?;
    let stored = all.images.iter().find(|image| match &reference.pin {
        Some(pin) => image.digest == pin.to_string(),
        None => image.names.contains_key(&reference.name),
    });
    let has_source = matches!(reference.source, Source::Url { .. } | Source::Oci(_))
        || all.catalogue.iter().any(|entry| entry.name == reference.name && entry.unavailable.is_empty());
    if stored.is_none() && !has_source {
        return Err(reference.not_found().into());
    }
    Ok(stored.map(|image| Manifest::parse(&image.manifest)).transpose()?)
}

/// Replaces the image. The rest of the text stays, because the cluster compares payloads as text.
fn set_image(spec: &mut VmSpec, old: &Reference, pinned: String) -> Result<(), CliError> {
    #[derive(serde::Deserialize)]
    struct Keys {
        image: toml::Spanned<String>,
    }
    let keys: Keys =
        toml::from_str(&spec.payload).map_err(|error| CliError::Usage(format!("image {old}: {error}")))?;
    spec.payload.replace_range(keys.image.span(), &toml::Value::String(pinned).to_string());
    Ok(())
}
