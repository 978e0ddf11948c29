//! `blixard volume snapshot`, `restore` and `import`, and the commands that delete copies.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use blixard_node::ids::{Generation, NodeId};
use blixard_proto::v1::volume_service_client::VolumeServiceClient;
use blixard_proto::v1::{
    AttachDiskRequest, CopyDone, CopyProgress, CreateDiskRequest, DeleteSnapshotRequest,
    DeleteVolumesRequest, DiskFormat, ImportInput, ImportOpen, ResizeRequest, RestoreRequest,
    SnapshotRequest, SnapshotState, SnapshotsRequest, VolumeSnapshot,
};
use bytes::Bytes;
use comfy_table::Cell;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::args::VolumeCommand;
use super::client::{Client, bad_answer};
use super::error::CliError;
use super::output::{Output, Show, memory, trimmed};
use super::recovery::confirm;
use super::view::rfc3339;
use super::vm::check_name;
use super::volume::{VolumeList, choose, list};
use super::volume_export;
use crate::hypervisor::copies::CopyError;
use crate::hypervisor::copies::archive::{ExportFile, Place};
use crate::hypervisor::volumes::{Format, Size};

/// The time between two reports of progress: the shorter one after each tenth of the copy.
const REPORT_MIN: Duration = Duration::from_secs(1);
const REPORT_MAX: Duration = Duration::from_secs(10);

/// How often to look whether the cluster knows the new volumes. Hosts report them every few seconds.
const LIST_EVERY: Duration = Duration::from_millis(200);

/// The bytes of a file in a message.
const CHUNK_LEN: usize = 256 << 10;

/// The length of the queue between a file and the connection.
const CHUNKS_MAX: usize = 2;

/// `volume snapshots`. Scripts read these fields: add new ones, but never rename or remove any.
#[derive(Clone, Debug, Serialize)]
struct SnapshotList {
    snapshots: Vec<Snapshot>,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Snapshot {
    vm: String,
    node: u64,
    name: String,
    /// RFC 3339.
    taken: String,
    #[serde(skip)]
    pub(super) taken_ms: u64,
    bytes: u64,
    /// The state of the guest: `stopped`, `running`, or `frozen` if its file systems were frozen.
    guest: &'static str,
}

impl Snapshot {
    /// The line for `vm status`.
    pub(super) fn summary(&self, output: Output) -> String {
        let (size, taken) = (memory(self.bytes.div_ceil(1 << 20)), output.ago(self.taken_ms));
        format!("{}: node {}, {size}, taken {taken}", self.name, self.node)
    }
}

impl From<VolumeSnapshot> for Snapshot {
    fn from(snapshot: VolumeSnapshot) -> Self {
        let guest = match snapshot.state() {
            SnapshotState::Stopped => "stopped",
            SnapshotState::Running => "running",
            SnapshotState::Frozen => "frozen",
            SnapshotState::Unspecified => "unknown",
        };
        Self {
            vm: snapshot.vm,
            node: snapshot.node,
            name: snapshot.name,
            taken: rfc3339(snapshot.taken_ms),
            taken_ms: snapshot.taken_ms,
            bytes: snapshot.bytes,
            guest,
        }
    }
}

impl Show for SnapshotList {
    fn table(&self, output: Output) -> String {
        if self.snapshots.is_empty() {
            return "There are no snapshots.\n".into();
        }
        let mut table = output.new_table(&["VM", "NODE", "SNAPSHOT", "SIZE", "TAKEN", "GUEST"]);
        for snapshot in &self.snapshots {
            table.add_row(vec![
                Cell::new(&snapshot.vm),
                Cell::new(snapshot.node),
                Cell::new(&snapshot.name),
                Cell::new(memory(snapshot.bytes.div_ceil(1 << 20))),
                Cell::new(output.ago(snapshot.taken_ms)),
                Cell::new(snapshot.guest),
            ]);
        }
        trimmed(&table)
    }
}

pub(super) async fn run(
    command: &VolumeCommand,
    client: &mut Client,
    output: Output,
) -> Result<(), CliError> {
    match command {
        VolumeCommand::Snapshot { vm, name, place } => {
            let name = name.clone().unwrap_or_else(name_of_now);
            let request = SnapshotRequest { vm: checked(vm)?, name: checked(&name)?, node: id(place.host) };
            output.show(&snapshot(client, output, request).await?);
        }
        VolumeCommand::Snapshots { vm, place } => {
            let vm = vm.as_deref().map(checked).transpose()?.unwrap_or_default();
            output.show(&snapshots(client, output, SnapshotsRequest { vm, node: id(place.host) }).await?);
        }
        VolumeCommand::Restore { vm, snapshot, to, place } => {
            let to = to.as_deref().map(checked).transpose()?;
            let (vm, snapshot) = (checked(vm)?, checked(snapshot)?);
            let target = to.clone().unwrap_or_else(|| vm.clone());
            let request = RestoreRequest { vm, snapshot, node: id(place.host), to: to.unwrap_or_default() };
            let stream = client
                .call(|channel| {
                    let request = request.clone();
                    async move { VolumeServiceClient::new(channel).restore(request).await }
                })
                .await?;
            let done = follow(client, output, stream).await?;
            output.show(&use_volumes(client, &target, NodeId(done.node), None).await?);
        }
        VolumeCommand::DeleteSnapshot { vm, snapshot, place } => {
            let (vm, snapshot, node) = (checked(vm)?, checked(snapshot)?, id(place.host));
            let request = DeleteSnapshotRequest { vm: vm.clone(), snapshot, node };
            client
                .call(|channel| {
                    let request = request.clone();
                    async move { VolumeServiceClient::new(channel).delete_snapshot(request).await }
                })
                .await?;
            output.show(&snapshots(client, output, SnapshotsRequest { vm, node }).await?);
        }
        VolumeCommand::Import { vm, files, replace, place } => {
            let vm = checked(vm)?;
            let open = ImportOpen { vm: vm.clone(), node: id(place.host), replace: *replace };
            let done = import(client, output, open, files).await?;
            output.show(&use_volumes(client, &vm, NodeId(done.node), None).await?);
        }
        VolumeCommand::Export { vm, file, snapshot, since, place } => {
            let snapshot = snapshot.as_deref().map(checked).transpose()?;
            let request = volume_export::request(checked(vm)?, snapshot, place.host);
            volume_export::run(client, output, &request, since.as_deref(), file).await?;
        }
        VolumeCommand::Delete { vm, host, yes } => delete(client, output, &checked(vm)?, *host, *yes).await?,
        VolumeCommand::Create { vm, disk, size, disk_format, place } => {
            let format = match disk_format {
                Format::Raw => DiskFormat::Raw,
                Format::Qcow2 => DiskFormat::Qcow2,
            };
            let request = CreateDiskRequest {
                vm: checked(vm)?,
                disk: disk.clone(),
                size: size.0,
                format: format.into(),
                node: id(place.host),
            };
            output.show(&create(client, request).await?);
        }
        VolumeCommand::Resize { vm, disk, size, place } => {
            let (vm, disk) = (checked(vm)?, disk.clone());
            let request = ResizeRequest { vm, disk, size: size.0, node: id(place.host) };
            output.show(&resize(client, request).await?);
        }
        VolumeCommand::Attach { vm, disk, from, rename, place } => {
            let (from, to, rename) = (checked(from)?, checked(vm)?, rename.clone().unwrap_or_default());
            let request = AttachDiskRequest { from, disk: disk.clone(), to, rename, node: id(place.host) };
            output.show(&attach(client, output, request).await?);
        }
        VolumeCommand::Detach { vm, disk, to, place } => {
            let to = to.clone().unwrap_or_else(|| format!("{vm}-{disk}"));
            let (from, disk, rename) = (checked(vm)?, disk.clone(), String::new());
            if client.find(&checked(&to)?).await?.is_some() {
                let fix = format!(
                    "there is a VM \"{to}\": name the disk with --to, or use \"blixard volume attach\""
                );
                return Err(CliError::Usage(fix));
            }
            let request = AttachDiskRequest { from, disk, to: checked(&to)?, rename, node: id(place.host) };
            output.show(&attach(client, output, request).await?);
        }
        // `volume.rs` has these.
        VolumeCommand::List { .. } | VolumeCommand::Choose { .. } => {}
    }
    Ok(())
}

fn id(host: Option<NodeId>) -> Option<u64> {
    host.map(|host| host.0)
}

/// A valid name of a VM or a snapshot. Both follow the same rules.
fn checked(name: &str) -> Result<String, CliError> {
    check_name(name).map(|name| name.to_string())
}

/// A name such as `2026-12-24-180000`.
fn name_of_now() -> String {
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    now.replace('T', "-").replace([':', 'Z'], "")
}

async fn snapshot(
    client: &mut Client,
    output: Output,
    request: SnapshotRequest,
) -> Result<SnapshotList, CliError> {
    let stream = client
        .call(|channel| {
            let request = request.clone();
            async move { VolumeServiceClient::new(channel).snapshot(request).await }
        })
        .await?;
    let done = follow(client, output, stream).await?;
    Ok(SnapshotList { snapshots: done.snapshot.into_iter().map(Snapshot::from).collect() })
}

async fn snapshots(
    client: &mut Client,
    output: Output,
    request: SnapshotsRequest,
) -> Result<SnapshotList, CliError> {
    let answer = client
        .call(|channel| {
            let request = request.clone();
            async move { VolumeServiceClient::new(channel).snapshots(request).await }
        })
        .await?;
    for node in answer.silent {
        output.progress(&format!("node {node} does not answer: its snapshots are missing here"));
    }
    Ok(SnapshotList { snapshots: answer.snapshots.into_iter().map(Snapshot::from).collect() })
}

/// Waits for the end of a copy, and reports its progress.
pub(super) async fn follow(
    client: &mut Client,
    output: Output,
    mut stream: Streaming<CopyProgress>,
) -> Result<CopyDone, CliError> {
    let mut reports = Reports::new(output);
    loop {
        match stream.message().await {
            Ok(Some(CopyProgress { done: Some(done), .. })) => {
                client.restart_timeout();
                return Ok(done);
            }
            Ok(Some(progress)) => reports.note(&progress),
            Ok(None) => return Err(bad_answer("the copy has no result")),
            Err(status) => return Err(lost(client, &status)),
        }
    }
}

/// Prints how far a copy is, from time to time.
pub(super) struct Reports {
    output: Output,
    /// The time and the bytes of the last report.
    last: (Instant, u64),
}

impl Reports {
    pub(super) fn new(output: Output) -> Self {
        Self { output, last: (Instant::now(), 0) }
    }

    pub(super) fn note(&mut self, &CopyProgress { copied, total, .. }: &CopyProgress) {
        let (age, is_much) = (self.last.0.elapsed(), copied.saturating_sub(self.last.1) >= total / 10);
        if age >= REPORT_MAX || (age >= REPORT_MIN && is_much) {
            self.last = (Instant::now(), copied);
            self.output.progress(&format!("{} of {} MiB", copied >> 20, total >> 20));
        }
    }
}

/// The error of a stream that has broken. The copy cannot continue on another connection.
pub(super) fn lost(client: &mut Client, status: &tonic::Status) -> CliError {
    match client.stream_broke(status) {
        Ok(reason) => {
            let reason = format!("the copy has ended with its connection ({reason}): run the command again");
            CliError::Unreachable { servers: Vec::new(), reason }
        }
        Err(error) => error,
    }
}

/// Sends a complete export and the increments after it. The host checks them before it changes anything.
async fn import(
    client: &mut Client,
    output: Output,
    open: ImportOpen,
    paths: &[PathBuf],
) -> Result<CopyDone, CliError> {
    let (mut files, mut place) = (Vec::new(), Place::default());
    for path in paths {
        let export = ExportFile::open(path).map_err(|error| unusable(path, &error))?;
        export.check_place(place).map_err(|error| unusable(path, &error))?;
        place = export.next;
        files.push(File::open(path).map_err(|error| unreadable(path, &error))?);
    }
    let stream = client
        .call(|channel| {
            let (open, files) = (open.clone(), files.iter().map(File::try_clone).collect::<io::Result<_>>());
            async move {
                let chunks = ReceiverStream::new(send(open, files?));
                VolumeServiceClient::new(channel).import(chunks).await
            }
        })
        .await?;
    follow(client, output, stream).await
}

fn unreadable(path: &Path, error: &impl Display) -> CliError {
    CliError::Usage(format!("cannot read {}: {error}", path.display()))
}

/// The error of a file that should be an export.
pub(super) fn unusable(path: &Path, error: &CopyError) -> CliError {
    match error {
        CopyError::Damaged { reason } => CliError::Refused {
            code: error.code().into(),
            message: format!("{} is no export that can be used here: {reason}", path.display()),
        },
        CopyError::Failed { error, .. } => unreadable(path, error),
        error => unreadable(path, error),
    }
}

/// Reads files from their start, in a thread of its own.
fn send(open: ImportOpen, files: Vec<File>) -> mpsc::Receiver<ImportInput> {
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    let send_all = move || {
        let send =
            |input| sender.blocking_send(input).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe));
        send(ImportInput { open: Some(open), ..ImportInput::default() })?;
        let mut buffer = vec![0; CHUNK_LEN];
        for mut file in files {
            file.rewind()?;
            while let len @ 1.. = file.read(&mut buffer)? {
                send(ImportInput { open: None, data: Bytes::copy_from_slice(&buffer[..len]) })?;
            }
        }
        io::Result::Ok(())
    };
    // If a file cannot be read to its end, the host refuses it.
    thread::spawn(send_all);
    receiver
}

/// Makes a VM start with its new volumes. Returns all that it has.
pub(super) async fn use_volumes(
    client: &mut Client,
    vm: &str,
    host: NodeId,
    generation: Option<Generation>,
) -> Result<VolumeList, CliError> {
    let mut volumes = list(client, Some(vm), false).await?;
    while !volumes.has(host) && !client.time_left().is_zero() {
        sleep(LIST_EVERY).await;
        volumes = list(client, Some(vm), false).await?;
    }
    let has_others = client.find(vm).await?.is_some_and(|vm| vm.volumes_on != Some(host));
    if has_others {
        volumes = choose(client, vm, host, generation).await?;
    }
    Ok(volumes)
}

/// Creates a disk. Returns all volumes that the VM has.
async fn create(client: &mut Client, request: CreateDiskRequest) -> Result<VolumeList, CliError> {
    let answer = client
        .call(|channel| {
            let request = request.clone();
            async move { VolumeServiceClient::new(channel).create_disk(request).await }
        })
        .await?;
    use_volumes(client, &request.vm, NodeId(answer.node), None).await
}

/// `volume resize`. Scripts read these fields: add new ones, but never rename or remove any.
#[derive(Clone, Debug, Serialize)]
struct Resized {
    vm: String,
    disk: String,
    bytes_before: u64,
    bytes: u64,
}

impl Show for Resized {
    fn table(&self, _: Output) -> String {
        let Self { vm, disk, bytes_before, bytes } = self;
        let (before, after) = (Size(*bytes_before), Size(*bytes));
        if before == after {
            return format!("{vm}: disk {disk} has {after} already\n");
        }
        format!("{vm}: disk {disk} has {after}, and had {before}\n")
    }
}

async fn resize(client: &mut Client, request: ResizeRequest) -> Result<Resized, CliError> {
    let answer = client
        .call(|channel| {
            let request = request.clone();
            async move { VolumeServiceClient::new(channel).resize(request).await }
        })
        .await?;
    let ResizeRequest { vm, disk, size, .. } = request;
    Ok(Resized { vm, disk, bytes_before: answer.before, bytes: size })
}

/// Moves a disk to another VM. Returns all volumes that this one has.
async fn attach(
    client: &mut Client,
    output: Output,
    request: AttachDiskRequest,
) -> Result<VolumeList, CliError> {
    let answer = client
        .call(|channel| {
            let request = request.clone();
            async move { VolumeServiceClient::new(channel).attach_disk(request).await }
        })
        .await?;
    let AttachDiskRequest { from, disk, to, .. } = request;
    output.progress(&format!("{to}: got the disk {disk} of {from}. Remove it from the VM file of {from}."));
    use_volumes(client, &to, NodeId(answer.node), None).await
}

async fn delete(
    client: &mut Client,
    output: Output,
    vm: &str,
    host: NodeId,
    yes: bool,
) -> Result<(), CliError> {
    if !yes {
        output
            .progress(&format!("This deletes the volumes of {vm} on node {}, and their snapshots.", host.0));
        confirm(output)?;
    }
    let request = DeleteVolumesRequest { vm: vm.into(), node: host.0 };
    client
        .call(|channel| {
            let request = request.clone();
            async move { VolumeServiceClient::new(channel).delete_volumes(request).await }
        })
        .await?;
    client.restart_timeout();
    let mut volumes = list(client, Some(vm), false).await?;
    while volumes.has(host) && !client.time_left().is_zero() {
        sleep(LIST_EVERY).await;
        volumes = list(client, Some(vm), false).await?;
    }
    output.show(&volumes);
    Ok(())
}
