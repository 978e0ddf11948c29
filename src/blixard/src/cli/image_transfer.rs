//! Sends the client's files as an image, and shows the progress of transfers.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use blixard_proto::v1::image_service_client::ImageServiceClient;
use blixard_proto::v1::{ImageBlock, ImageProgress, ImportImageInput, PullImageRequest, PulledImage};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::client::{Client, bad_answer};
use super::error::CliError;
use super::output::Output;
use super::volume_copies::lost;
use crate::hypervisor::image_store::blocks::{Hasher, is_zero};
use crate::hypervisor::image_store::{Digest, FILE_PREFIX, Held, ImageError, Manifest, Part, compression};

/// The time between two lines of progress.
const REPORT_EVERY: Duration = Duration::from_secs(2);

/// The length of the queue with blocks.
const BLOCKS_MAX: usize = 4;

/// The longest file with a command line, in bytes.
const CMDLINE_MAX: u64 = 64 << 10;

/// The files of an image on the client's machine.
#[derive(Clone, Debug, Default)]
pub(super) struct LocalImage {
    pub(super) parts: BTreeMap<Part, PathBuf>,
    pub(super) cmdline: String,
    file_name: String,
}

impl LocalImage {
    /// A disk, a kernel, or a folder with both.
    pub(super) fn at(path: &Path) -> Result<Self, CliError> {
        Self::find(path).map_err(|error| unreadable(path, &error))
    }

    fn find(path: &Path) -> io::Result<Self> {
        let file_name =
            std::path::absolute(path)?.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let mut image = Self { file_name, ..Self::default() };
        if !path.is_dir() {
            image.parts.insert(if is_kernel(path)? { Part::Kernel } else { Part::Disk }, path.into());
            return Ok(image);
        }
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let part = match entry.file_name().to_string_lossy().split('.').next() {
                Some("vmlinuz" | "kernel") => Part::Kernel,
                Some("initrd") => Part::Initrd,
                Some("disk") => Part::Disk,
                Some("cmdline") => {
                    image.cmdline =
                        io::read_to_string(File::open(entry.path())?.take(CMDLINE_MAX))?.trim().into();
                    continue;
                }
                _ => continue,
            };
            if image.parts.insert(part, entry.path()).is_some() {
                return Err(io::Error::other(format!(
                    "it has two files for the {}: remove one",
                    part.as_str()
                )));
            }
        }
        if image.parts.is_empty() {
            return Err(io::Error::other("the folder has neither vmlinuz nor disk.*: name a file"));
        }
        Ok(image)
    }

    /// A name that changes with the files. The cluster recognizes them by it, so they are read only once.
    pub(super) fn stamp(&self) -> Result<String, CliError> {
        let mut text =
            fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default() + &self.cmdline;
        for (part, path) in &self.parts {
            let file = regular(path).map_err(|error| unreadable(path, &error))?;
            text +=
                &format!("{:?}", (part, file.dev(), file.ino(), file.len(), file.ctime(), file.ctime_nsec()));
        }
        Ok(format!("{FILE_PREFIX}{}#{}", self.file_name.escape_debug(), Digest::of(text).hex()))
    }

    /// Reads all files.
    pub(super) async fn manifest(&self, output: Output) -> Result<Manifest, CliError> {
        let Self { parts, cmdline, file_name } = self.clone();
        let read = spawn_blocking(move || {
            let (mut manifest, mut meter) =
                (Manifest { cmdline, ..Manifest::default() }, Meter::new(output, &file_name));
            for (part, path) in parts {
                let mut hasher = Hasher::default();
                let len = compression::read(part, &path, &mut |offset, block| {
                    hasher.add(offset, &block);
                    meter.note("reading", offset, 0);
                    Ok(())
                })?;
                manifest.parts.insert(part, hasher.finish(len));
            }
            Manifest::parse(&manifest.json())
        });
        Ok(read.await.map_err(|panic| ImageError::Failed(panic.to_string()))??)
    }

    /// Sends the image, and lets the cluster copy and name it as in `request`.
    pub(super) async fn import(
        &self,
        client: &mut Client,
        output: Output,
        mut request: PullImageRequest,
    ) -> Result<PulledImage, CliError> {
        request.names.push(self.stamp()?);
        let manifest = self.manifest(output).await?;
        client.restart_timeout();
        let (reports, begin) = client
            .call(|connection| {
                let (begin, held) = channel();
                let input = self.clone().send(manifest.json(), held);
                async move {
                    Ok(ImageServiceClient::new(connection)
                        .import(input)
                        .await?
                        .map(|reports| (reports, begin)))
                }
            })
            .await?;
        let meter = Meter::new(output, &self.file_name);
        request.reference = follow(client, meter, reports, |held| drop(begin.send(held))).await?.reference;
        pull(client, output, &self.file_name, &request).await
    }

    /// Sends the manifest, and then the blocks that the member asks for.
    fn send(self, manifest: String, held: Receiver<Held>) -> ReceiverStream<ImportImageInput> {
        let (sender, receiver) = mpsc::channel(BLOCKS_MAX);
        // If a file cannot be read to its end, the member refuses the image.
        thread::spawn(move || {
            let send = |manifest, block| {
                let sent = sender.blocking_send(ImportImageInput { manifest, block });
                sent.map_err(|error| ImageError::Transfer(error.to_string()))
            };
            send(manifest, None)?;
            let Ok(held) = held.recv() else { return Ok(()) };
            for (part, path) in &self.parts {
                let from = held.get(part.as_str()).copied().unwrap_or(0);
                compression::read(*part, path, &mut |offset, data| {
                    if offset < from || is_zero(&data) {
                        return Ok(());
                    }
                    send(
                        String::new(),
                        Some(ImageBlock { part: part.as_str().into(), offset, data: data.into() }),
                    )
                })?;
            }
            send(String::new(), None)
        });
        ReceiverStream::new(receiver)
    }
}

/// Refuses pipes and devices, because the files are read twice.
fn regular(path: &Path) -> io::Result<fs::Metadata> {
    Some(path.metadata()?).filter(fs::Metadata::is_file).ok_or_else(|| io::Error::other("not a regular file"))
}

/// Whether a file is an ELF program, or Linux for x86 or ARM.
fn is_kernel(path: &Path) -> io::Result<bool> {
    let mut start = Vec::new();
    regular(path).and_then(|_| File::open(path))?.take(1_024).read_to_end(&mut start)?;
    let signatures = [(0, b"\x7fELF"), (0x202, b"HdrS"), (0x38, b"ARMd")];
    Ok(signatures.iter().any(|(at, magic)| start.get(*at..at + 4) == Some(&magic[..])))
}

fn unreadable(path: &Path, error: &io::Error) -> CliError {
    CliError::Usage(format!("cannot read the image {}: {error}", path.display()))
}

pub(super) async fn pull(
    client: &mut Client,
    output: Output,
    name: &str,
    request: &PullImageRequest,
) -> Result<PulledImage, CliError> {
    let reports = client
        .call(|channel| async move { ImageServiceClient::new(channel).pull(request.clone()).await })
        .await?;
    follow(client, Meter::new(output, name), reports, drop).await
}

/// Waits for the end of a transfer. Its time does not count for `--timeout`.
pub(super) async fn follow(
    client: &mut Client,
    mut meter: Meter<'_>,
    mut reports: Streaming<ImageProgress>,
    on_held: impl Fn(Held),
) -> Result<PulledImage, CliError> {
    while let Some(report) = reports.message().await.map_err(|status| lost(client, &status))? {
        if let Some(done) = report.done {
            done.warnings.iter().for_each(|warning| meter.output.progress(&format!("warning: {warning}")));
            client.restart_timeout();
            return Ok(done);
        }
        if report.held.is_empty() {
            meter.note(&report.step, report.bytes, report.total);
        } else {
            on_held(report.held);
        }
    }
    Err(bad_answer("the transfer has ended without a result"))
}

/// Prints how far a transfer is, from time to time.
pub(super) struct Meter<'a> {
    output: Output,
    name: &'a str,
    next: Instant,
}

impl<'a> Meter<'a> {
    pub(super) fn new(output: Output, name: &'a str) -> Self {
        Self { output, name, next: Instant::now() + REPORT_EVERY / 4 }
    }

    fn note(&mut self, step: &str, bytes: u64, total: u64) {
        if Instant::now() < self.next {
            return;
        }
        self.next = Instant::now() + REPORT_EVERY;
        let amount = match (bytes >> 20, total >> 20) {
            (0, 0) => String::new(),
            (mib, 0) => format!(", {mib} MiB"),
            (mib, total) => format!(", {mib} of {total} MiB"),
        };
        self.output.progress(&format!("{}: {step}{amount}", self.name));
    }
}

impl From<ImageError> for CliError {
    fn from(error: ImageError) -> Self {
        Self::Refused { code: error.code().into(), message: error.to_string() }
    }
}
