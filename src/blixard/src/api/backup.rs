//! Streams backups to clients.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use blixard_node::access::UserRole;
use blixard_node::error::RequestError;
use blixard_node::ids::Revision;
use blixard_node::recovery::backup_head;
use blixard_node::request::{Consistency, Request, Response};
use blixard_node::stored::Snapshot;
use blixard_proto::error::status;
use blixard_proto::v1::BackupChunk;
use tokio::sync::mpsc;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{Api, unexpected};

/// The largest part of the file in a message.
const CHUNK_LEN: usize = 256 << 10;
/// How long a client may take to receive a part.
const CHUNK_MAX: Duration = Duration::from_secs(30);
/// The number of backups that are sent at a time. Each keeps its snapshot in memory.
pub(super) const BACKUPS_MAX: usize = 2;
/// How often a member that lags behind is asked again, and the pause between two attempts.
const TRIES_MAX: u32 = 50;
const PAUSE: Duration = Duration::from_millis(100);

pub(super) type Chunks = Pin<Box<dyn tokio_stream::Stream<Item = Result<BackupChunk, Status>> + Send>>;

/// Begins a backup. The stream is there at once, because a large snapshot takes a while. If the client
/// stops reading, its connection is ended with `hang_up`.
pub(super) fn open(api: Api, hang_up: impl FnOnce() + Send + 'static) -> Result<Chunks, Status> {
    let place = Arc::clone(&api.backups).try_acquire_owned().map_err(|_| {
        let what = "this member's list of backups that are being sent".into();
        status(&RequestError::Overloaded { what, max: BACKUPS_MAX as u64 })
    })?;
    let (chunks, stream) = mpsc::channel(1);
    tokio::spawn(async move {
        let download = async { Ok(send(&*snapshot(&api).await?, &chunks).await) };
        let ended = tokio::select! {
            biased;
            refusal = api.role_lost(UserRole::Admin) => Err(refusal),
            ended = download => ended,
        };
        let sent = match ended {
            Ok(sent) => sent,
            Err(error) => timeout(CHUNK_MAX, chunks.send(Err(error))).await.map(drop),
        };
        if sent.is_err() {
            hang_up();
        }
        drop(place);
    });
    Ok(Box::pin(ReceiverStream::new(stream)))
}

/// A snapshot of this member with everything that was acknowledged before.
async fn snapshot(api: &Api) -> Result<Box<Snapshot>, Status> {
    let Revision(from) = api.cluster(Consistency::Linearizable).await?.revision;
    let mut tries = 0;
    loop {
        tries += 1;
        match api.send(Request::Backup { from: Revision(from) }).await {
            Ok(Response::Backup(snapshot)) => return Ok(snapshot),
            Ok(other) => return Err(unexpected(&other)),
            Err(RequestError::NoLeader) if tries < TRIES_MAX => tokio::time::sleep(PAUSE).await,
            Err(error) => return Err(status(&error)),
        }
    }
}

/// Sends the file of a backup until the client is gone.
async fn send(
    snapshot: &Snapshot,
    chunks: &mpsc::Sender<Result<BackupChunk, Status>>,
) -> Result<(), Elapsed> {
    let head = backup_head(snapshot);
    let len = (head.len() + snapshot.data.len()) as u64;
    for data in [&head[..]].into_iter().chain(snapshot.data.chunks(CHUNK_LEN)) {
        let chunk = BackupChunk { data: data.to_vec(), len, revision: snapshot.index };
        if timeout(CHUNK_MAX, chunks.send(Ok(chunk))).await?.is_err() {
            break;
        }
    }
    Ok(())
}
