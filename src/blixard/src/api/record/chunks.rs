//! Streams blocks of records to a client.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use blixard_node::access::UserRole;
use blixard_node::error::RequestError;
use blixard_proto::error::status;
use blixard_proto::v1::RecordChunk;
use blixard_runtime::record::Block;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use crate::api::Api;

/// The number of streams that a member sends at a time.
pub(super) const STREAMS_MAX: usize = 4;
/// The largest part of a block in a message.
const CHUNK_LEN: usize = 256 << 10;
/// How long a client may take to receive a part, and another host to send one.
const CHUNK_MAX: Duration = Duration::from_secs(30);

const SLOW: &str = "the client does not read";

pub(super) type Chunks = Pin<Box<dyn tokio_stream::Stream<Item = Result<RecordChunk, Status>> + Send>>;

/// The sending end of a stream. Its errors are problems for the client to show.
#[derive(Clone)]
pub(super) struct Sender(mpsc::Sender<Result<RecordChunk, Status>>);

/// Opens a stream that `fill` writes, while the caller has the role that it `needs`. If the client stops reading,
/// its connection is ended with `hang_up`.
pub(super) async fn open<F: Future<Output = Result<(), String>> + Send + 'static>(
    api: Api,
    needs: UserRole,
    hang_up: impl FnOnce() + Send + 'static,
    fill: impl FnOnce(Api, Sender) -> F,
) -> Result<Response<Chunks>, Status> {
    api.require(needs).await?;
    let place = Arc::clone(&api.records.streams).try_acquire_owned().map_err(|_| {
        let what = "this member's list of records that are being sent".into();
        status(&RequestError::Overloaded { what, max: STREAMS_MAX as u64 })
    })?;
    let (sender, stream) = mpsc::channel(1);
    let sender = Sender(sender);
    let filled = fill(api.clone(), sender.clone());
    tokio::spawn(async move {
        let ended = tokio::select! {
            ended = filled => ended,
            refusal = api.role_lost(needs) => Err(refusal.message().into()),
        };
        match ended {
            Ok(()) => {}
            Err(problem) if problem == SLOW => hang_up(),
            Err(problem) => drop(sender.send(RecordChunk { problem, ..Default::default() }).await),
        }
        drop(place);
    });
    Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
}

impl Sender {
    pub(super) async fn send(&self, chunk: RecordChunk) -> Result<(), String> {
        match timeout(CHUNK_MAX, self.0.send(Ok(chunk))).await {
            Ok(sent) => sent.map_err(|_| "the client is gone".into()),
            Err(_) => Err(SLOW.into()),
        }
    }

    /// Sends blocks. The iterator may block.
    pub(super) async fn blocks(
        &self,
        mut blocks: impl Iterator<Item = Block> + Send + 'static,
    ) -> Result<(), String> {
        loop {
            let next = tokio::task::spawn_blocking(move || (blocks.next(), blocks)).await;
            let (Some(Block { mut encoded, .. }), rest) = next.map_err(|error| error.to_string())? else {
                return Ok(());
            };
            blocks = rest;
            while !encoded.is_empty() {
                self.send(RecordChunk {
                    data: encoded.split_to(encoded.len().min(CHUNK_LEN)),
                    ..Default::default()
                })
                .await?;
            }
        }
    }

    /// Passes on the stream of another host.
    pub(super) async fn relay(&self, mut stream: Streaming<RecordChunk>) -> Result<(), String> {
        loop {
            match timeout(CHUNK_MAX, stream.message()).await {
                Ok(Ok(Some(chunk))) => self.send(chunk).await?,
                Ok(Ok(None)) => return Ok(()),
                Ok(Err(_)) | Err(_) => return Err("the connection to it has ended".into()),
            }
        }
    }
}
