//! Turns the disk of a stopped VM into an image.

use std::path::PathBuf;

use blixard_node::spec::VmName;

use super::export::converted_len;
use super::source::Source;
use super::{CONVERT_MAX, Copies, CopyError};
use crate::hypervisor::image_store::{Digest, ImageError, Kind, Part, Store, Stored, Watch};
use crate::hypervisor::volume_lock::VolumeLock;
use crate::hypervisor::volumes::{is_qcow2, qemu_img};

/// A disk whose VM cannot start.
#[derive(Debug)]
pub struct StoppedDisk {
    path: PathBuf,
    _lock: VolumeLock,
}

impl Copies {
    pub fn stopped_disk(&self, vm: &VmName, disk: &str) -> Result<StoppedDisk, CopyError> {
        let _lock = self.lock_stopped(vm)?;
        Ok(StoppedDisk { path: Source::of_vm(self.state.root(), vm)?.find(vm, disk)?.1, _lock })
    }
}

impl StoppedDisk {
    /// Stores the disk with the kernel of `origin`, the image that it was created from.
    pub fn publish(
        &self,
        store: &Store,
        origin: Option<&Stored>,
        watch: Watch<'_>,
    ) -> Result<Stored, ImageError> {
        if origin.is_some_and(|image| image.manifest.kind() == Kind::Oci) {
            let reason = "the disk has only the changes to an OCI image: build a new OCI image instead";
            return Err(ImageError::Invalid(reason.into()));
        }
        let from = self.path.display().to_string();
        store.with_draft(&Digest::of(&from), watch, |draft| {
            let mut manifest = origin.map(|image| draft.copy_kernel(image)).transpose()?.unwrap_or_default();
            draft.create(Part::Disk.as_str())?;
            // Always qcow2, because a guest can make its raw disk look like any format.
            let (format, to) =
                (if is_qcow2(&self.path) { "qcow2" } else { "raw" }, draft.path(Part::Disk.as_str()));
            draft.reserve(converted_len(format, &self.path).map_err(ImageError::Failed)?)?;
            let args = ["convert", "-q", "-f", format, "-O", "qcow2", &from, &to.display().to_string()];
            qemu_img(&args, CONVERT_MAX).map_err(ImageError::Failed)?;
            manifest.parts.insert(Part::Disk, draft.content(Part::Disk)?);
            draft.finish(&manifest)
        })
    }
}
