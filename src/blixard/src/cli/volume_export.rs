//! `blixard volume export`

use std::io;
use std::path::Path;
use std::thread;

use blixard_node::ids::NodeId;
use blixard_proto::v1::volume_service_client::VolumeServiceClient;
use blixard_proto::v1::{ExportChangesInput, ExportChangesOpen, ExportRequest};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::backup_file::BackupFile;
use super::client::Client;
use super::error::CliError;
use super::output::{Output, Show};
use super::volume_copies::{Reports, lost, unusable};
use crate::hypervisor::copies::archive::{Checksum, ExportFile, Place};

/// The length of the queue with hashes.
const HASHES_MAX: usize = 2;

/// `volume export`. Scripts read these fields: add new ones, but never rename or remove any.
#[derive(Clone, Debug, Serialize)]
struct Exported {
    vm: String,
    file: String,
    /// The length of the file.
    bytes: u64,
}

impl Show for Exported {
    fn table(&self, _: Output) -> String {
        let Self { vm, file, bytes } = self;
        format!("{vm}: saved in {file}, {} MiB\n", bytes.div_ceil(1 << 20))
    }
}

pub(super) fn request(vm: String, snapshot: Option<String>, host: Option<NodeId>) -> ExportRequest {
    ExportRequest { vm, snapshot: snapshot.unwrap_or_default(), node: host.map(|host| host.0) }
}

pub(super) async fn run(
    client: &mut Client,
    output: Output,
    request: &ExportRequest,
    since: Option<&Path>,
    path: &Path,
) -> Result<(), CliError> {
    let since = since.map(Since::open).transpose()?;
    since.as_ref().map_or(Ok(()), |since| since.check_target(path))?;
    let mut file = BackupFile::create(path)?;
    let bytes = download(client, output, request, since, &mut file).await?;
    if let Some(path) = file.finish()? {
        output.show(&Exported { vm: request.vm.clone(), file: path.display().to_string(), bytes });
    }
    Ok(())
}

/// Writes the file, and returns its length. Fails if it did not arrive as the host has sent it.
async fn download(
    client: &mut Client,
    output: Output,
    request: &ExportRequest,
    since: Option<Since<'_>>,
    file: &mut BackupFile<'_>,
) -> Result<u64, CliError> {
    let send = |channel| {
        let since = since.as_ref().map(|since| since.send(request.clone()));
        async move {
            let mut service = VolumeServiceClient::new(channel);
            match since {
                None => service.export(request.clone()).await,
                Some(hashes) => service.export_changes(ReceiverStream::new(hashes?)).await,
            }
        }
    };
    let mut stream = client.call(send).await?;
    let (mut checksum, mut reports) = (Checksum::default(), Reports::new(output));
    loop {
        match stream.message().await {
            Ok(Some(chunk)) => {
                checksum.update(&chunk.data);
                file.write(&chunk.data)?;
                chunk.progress.iter().for_each(|progress| reports.note(progress));
            }
            Ok(None) if checksum.is_right() => return Ok(file.written()),
            Ok(None) => {
                let reason = "the file did not arrive completely: try again".into();
                return Err(CliError::Unreachable { servers: Vec::new(), reason });
            }
            Err(status) => return Err(lost(client, &status)),
        }
    }
}

/// The export before an increment.
struct Since<'a> {
    path: &'a Path,
    /// The place of the increment.
    next: Place,
}

impl<'a> Since<'a> {
    fn open(path: &'a Path) -> Result<Self, CliError> {
        let file = ExportFile::open(path).and_then(|file| file.check_version().map(|()| file));
        file.map(|file| Self { path, next: file.next }).map_err(|error| unusable(path, &error))
    }

    /// Fails if the increment would replace an export that comes before it in a series.
    fn check_target(&self, path: &Path) -> Result<(), CliError> {
        if path.is_file() && ExportFile::open(path).is_ok_and(|old| old.next.increment <= self.next.increment)
        {
            return Err(CliError::Usage(format!(
                "{} is an export that the new increment may need: choose another file",
                path.display()
            )));
        }
        Ok(())
    }

    /// Reads the hashes in the file, in a thread of its own.
    fn send(&self, export: ExportRequest) -> io::Result<mpsc::Receiver<ExportChangesInput>> {
        let file = ExportFile::open(self.path).map_err(io::Error::other)?;
        let Place { increment, after } = self.next;
        let open =
            ExportChangesOpen { export: Some(export), increment, after: after.into(), transfer: false };
        let (sender, receiver) = mpsc::channel(HASHES_MAX);
        thread::spawn(move || {
            let send =
                |input| sender.blocking_send(input).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe));
            // Blocks without a hash are saved again.
            let _ = send(ExportChangesInput { open: Some(open), known: None })
                .and_then(|()| file.read_known(|blocks| send(blocks.into())));
        });
        Ok(receiver)
    }
}
