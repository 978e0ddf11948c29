//! Boots a VM from an image of the store.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use super::QemuSpec;
use crate::hypervisor::backend::Vm;
use crate::hypervisor::image_store::cpio::{Cpio, PROGRAM};
use crate::hypervisor::image_store::{Container, Kind, Manifest, Part, Stored};
use crate::hypervisor::images::Image;
use crate::hypervisor::payload::{check_name, check_text};
use crate::hypervisor::volumes::{self, Disk, Format, Size};

/// The volume that is created from the image.
pub const ROOT_DISK: &str = "root";

/// The size of that volume, unless the spec names one or the image is larger.
const ROOT_SIZE: Size = Size(10 << 30);

/// Files in the folder of a VM. Their names keep them out of snapshots and moves.
const ROOT_ORIGIN: &str = "root.ephemeral.origin";
const INITRD: &str = "initrd.ephemeral.cpio";

impl QemuSpec {
    /// Checks the keys that say what to boot, and adds the root disk.
    pub(super) fn with_root_disk(mut self) -> Result<Self, String> {
        self.command.iter().try_for_each(|word| check_text("command", word))?;
        for (name, value) in self.env.iter().filter(|_| self.cloud_init.is_none()) {
            check_name("env", Some(name)).and_then(|()| check_text("env", value))?;
        }
        if self.image.is_some() {
            let (size, ephemeral) = (self.disk.unwrap_or(ROOT_SIZE), self.ephemeral);
            let root = Disk {
                volume: ROOT_DISK.into(),
                size,
                format: Format::Qcow2,
                base: None,
                readonly: false,
                ephemeral,
            };
            self.disks.insert(0, root);
            return Ok(self);
        }
        if self.disk.is_some() || self.ephemeral || !self.command.is_empty() {
            return Err(
                "disk, ephemeral and command need an image: add one, as in image = \"debian/13\"".into()
            );
        }
        if self.kernel.is_none() && self.disks.is_empty() && self.shared_disks.is_empty() {
            return Err("the VM has nothing to boot: add image, kernel or disks".into());
        }
        self.check_kernel(false).map(|()| self)
    }

    fn check_kernel(&self, is_in_image: bool) -> Result<(), String> {
        if !is_in_image && self.kernel.is_none() && (self.initrd.is_some() || !self.cmdline.is_empty()) {
            return Err("initrd and cmdline need a kernel: remove them to boot from the disk".into());
        }
        Ok(())
    }

    /// Checks the keys that depend on the content of the image.
    pub fn check_image(&self, manifest: &Manifest) -> Result<(), String> {
        match &manifest.container {
            None if !self.command.is_empty() => Err("command needs an OCI image: remove it".into()),
            Some(_) if self.kernel.is_some() || self.initrd.is_some() => {
                Err("an OCI image has its own kernel: remove kernel and initrd".into())
            }
            Some(container) if self.arguments(container).next().is_none() => {
                Err("the OCI image has no entry point: add command".into())
            }
            _ => self.check_kernel(manifest.has(Part::Kernel)),
        }
    }

    /// The entry point and its arguments, as with `docker run`.
    fn arguments<'a>(&'a self, container: &'a Container) -> impl Iterator<Item = &'a String> {
        container.entrypoint.iter().chain(if self.command.is_empty() {
            &container.command
        } else {
            &self.command
        })
    }

    /// Fills in the files of the image. `folder` is that of the VM.
    pub(super) fn use_image(&mut self, image: &Stored, folder: &Path) -> Result<(), String> {
        self.check_image(&image.manifest)?;
        let console = if cfg!(target_arch = "aarch64") { "ttyAMA0" } else { "ttyS0" };
        let root = match image.manifest.kind() {
            Kind::Disk => "root=/dev/vda rw",
            Kind::Kernel => {
                self.disks.retain(|disk| self.disk.is_some() || disk.volume != ROOT_DISK);
                ""
            }
            Kind::Oci => {
                (self.initrd, self.layers) = (Some(folder.join(INITRD)), image.path(Part::Disk));
                "quiet panic=-1"
            }
        };
        if self.kernel.is_none() && image.manifest.has(Part::Kernel) {
            self.kernel = image.path(Part::Kernel);
            self.initrd = self.initrd.take().or_else(|| image.path(Part::Initrd));
            // Of two values for a parameter, Linux takes the later one.
            self.cmdline = format!("console={console} {root} {} {}", image.manifest.cmdline, self.cmdline);
        }
        Ok(())
    }
}

/// Creates the root disk, and the initrd of an OCI image. The spec [uses](QemuSpec::use_image) the image.
pub(super) fn prepare(vm: Vm<'_>, spec: &QemuSpec, image: &Stored, folder: &Path) -> Result<(), String> {
    let Some(root) = spec.disks.iter().find(|disk| disk.volume == ROOT_DISK) else { return Ok(()) };
    let explain = |error| volumes::explain_error("the root disk", folder, &error);
    volumes::prepare_folder(folder)?;
    if root.ephemeral {
        remove_outdated(root, image, folder).map_err(explain)?;
    }
    let base = image.path(Part::Disk).filter(|_| image.manifest.kind() == Kind::Disk);
    volumes::prepare_disk(folder, root, || base.as_deref().map(Image::open).transpose().map_err(explain))?;
    match (&image.manifest.container, image.path(Part::Initrd)) {
        (Some(container), Some(base)) => {
            write_initrd(&base, &settings(vm, spec, container), folder).map_err(explain)
        }
        _ => Ok(()),
    }
}

/// Fails if a restore or a move has replaced the folder since [`prepare`].
pub(super) fn check_prepared(spec: &QemuSpec, folder: &Path) -> Result<(), String> {
    if spec.layers.is_some() && !folder.join(INITRD).exists() {
        return Err("its initrd is missing: the VM was not prepared on this host".into());
    }
    Ok(())
}

/// Removes an ephemeral root disk that belongs to another image.
fn remove_outdated(root: &Disk, image: &Stored, folder: &Path) -> io::Result<()> {
    let origin = folder.join(ROOT_ORIGIN);
    if fs::read_to_string(&origin).is_ok_and(|digest| digest == image.digest.hex()) {
        return Ok(());
    }
    match fs::remove_file(volumes::path(folder, root)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => fs::write(origin, image.digest.hex()),
    }
}

/// Appends the init and its settings to the initrd of the kernel.
fn write_initrd(base: &Path, settings: &str, folder: &Path) -> io::Result<()> {
    let mut added = Cpio::default();
    added.add("init", PROGRAM, include_bytes!("oci_init.sh"));
    added.add("settings", PROGRAM, settings.as_bytes());
    let mut file = File::create(folder.join(INITRD))?;
    let len = io::copy(&mut File::open(base)?, &mut file)?;
    file.write_all(&[0; 4][..(len.next_multiple_of(4) - len) as usize])?;
    file.write_all(&added.finish())
}

/// The part of the init that differs between VMs.
fn settings(vm: Vm<'_>, spec: &QemuSpec, container: &Container) -> String {
    let quoted = |text: &String| format!("'{}'", text.replace('\'', r"'\''"));
    let own = spec.env.iter().map(|(name, value)| format!("{name}={value}"));
    let env: Vec<_> = container.env.iter().cloned().chain(own).filter(|pair| pair.contains('=')).collect();
    let path = env.iter().rev().find_map(|pair| pair.strip_prefix("PATH=")).unwrap_or_default().to_owned();
    let [path, user, workdir, signal] =
        [&path, &container.user, &container.workdir, &container.stop_signal].map(quoted);
    let env = env.iter().map(quoted).collect::<Vec<_>>().join(" ");
    let arguments = spec.arguments(container).map(quoted).collect::<Vec<_>>().join(" ");
    format!(
        "name={} path={path} user={user} workdir={workdir} signal={signal}\nvariables={}\narguments={}\n",
        vm.name,
        quoted(&env),
        quoted(&arguments)
    )
}
