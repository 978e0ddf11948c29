//! Transfers of images. They run in threads of their own, and end when the caller is gone.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use blixard_proto::v1::{ImageBlock, ImageProgress, ImportImageInput, PulledImage, ReadImageRequest};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response as Answer, Status, Streaming};

use super::digest;
use crate::api::Api;
use crate::api::guest::{Output, while_permitted};
use crate::hypervisor::image_store::{Block, ImageError, Manifest, Receiver, Result, Store, Stored, Watch};

/// How often a caller gets the progress.
const REPORT_EVERY: Duration = Duration::from_millis(250);

/// The length of the queue to a caller.
const MESSAGES_MAX: usize = 4;

/// How long the other side may take for a block. It may have to unpack many zeros, or wait for its turn.
const BLOCK_MAX: Duration = Duration::from_secs(300);

type Answers<T> = mpsc::Sender<std::result::Result<T, Status>>;

/// The surroundings of a transfer. Its functions block.
pub(super) struct Job<'a> {
    pub(super) api: &'a Api,
    pub(super) store: &'a Store,
    pub(super) runtime: &'a Handle,
    pub(super) watch: Watch<'a>,
}

/// Runs `work` as soon as one of the `places` is free.
fn stream<T: Send + 'static>(
    api: &Api,
    places: &Arc<Semaphore>,
    work: impl FnOnce(&Api, &Handle, &Answers<T>) -> std::result::Result<(), Status> + Send + 'static,
) -> Answer<Output<T>> {
    let (sender, receiver) = mpsc::channel(MESSAGES_MAX);
    let (own, places) = (api.clone(), Arc::clone(places));
    tokio::spawn(async move {
        let _place = tokio::select! {
            place = places.acquire() => place,
            () = sender.closed() => return,
        };
        let answers = sender.clone();
        let ended = spawn_blocking(move || work(&own, &Handle::current(), &answers)).await;
        if let Err(status) = ended.unwrap_or_else(|panic| Err(ImageError::Failed(panic.to_string()).into())) {
            let _ = timeout(BLOCK_MAX, sender.send(Err(status))).await;
        }
    });
    Answer::new(while_permitted(api.clone(), ReceiverStream::new(receiver)))
}

/// Runs a transfer, and reports its progress and its result.
pub(super) fn follow(
    api: &Api,
    places: &Arc<Semaphore>,
    work: impl FnOnce(&Job<'_>, &Answers<ImageProgress>) -> std::result::Result<PulledImage, Status>
    + Send
    + 'static,
) -> Answer<Output<ImageProgress>> {
    stream(api, places, |api, runtime, answers| {
        let reported = Mutex::new(Instant::now());
        let watch = |step: &str, bytes, total| {
            let mut reported = reported.lock().unwrap_or_else(PoisonError::into_inner);
            if reported.elapsed() >= REPORT_EVERY {
                *reported = Instant::now();
                let _ = answers.try_send(Ok(ImageProgress {
                    step: step.into(),
                    bytes,
                    total,
                    ..ImageProgress::default()
                }));
            }
            if answers.is_closed() { Err(gone()) } else { Ok(()) }
        };
        let done = work(&Job { api, store: api.images.store()?, runtime, watch: &watch }, answers)?;
        Ok(answer(runtime, answers, ImageProgress { done: Some(done), ..ImageProgress::default() })?)
    })
}

/// Sends an image to a member.
pub(super) fn send(api: &Api, request: ReadImageRequest) -> Answer<Output<ImageBlock>> {
    stream(api, &api.images.sending, move |api, runtime, answers| {
        let missing = || ImageError::NotFound(format!("node {} no longer has {}", api.me.0, request.digest));
        let image = api.images.store()?.touch(&digest(&request.digest)?).ok_or_else(missing)?;
        Ok(image.send(&request.held, &mut |Block { part, offset, data }| {
            answer(runtime, answers, ImageBlock { part, offset, data })
        })?)
    })
}

fn answer<T>(runtime: &Handle, answers: &Answers<T>, message: T) -> Result<()> {
    runtime.block_on(answers.send_timeout(Ok(message), BLOCK_MAX)).map_err(|_| gone())
}

pub(super) fn gone() -> ImageError {
    ImageError::Transfer("the other side of the transfer is gone: try again".into())
}

impl Job<'_> {
    /// Waits for an answer or a message of the other side.
    pub(super) fn wait<T>(&self, answer: impl Future<Output = std::result::Result<T, Status>>) -> Result<T> {
        self.runtime.block_on(async { Ok(timeout(BLOCK_MAX, answer).await.map_err(|_| gone())??) })
    }

    /// Receives an image, unless the store has it.
    fn receive(
        &self,
        manifest: &Manifest,
        fill: impl FnOnce(&mut Receiver<'_>) -> Result<()>,
    ) -> Result<Stored> {
        let digest = manifest.digest();
        self.store.with_draft(&digest, self.watch, |draft| {
            if let Some(image) = self.store.touch(&digest) {
                return Ok(image);
            }
            let mut receiver = Receiver::new(draft, manifest)?;
            fill(&mut receiver)?;
            receiver.finish()
        })
    }

    pub(super) fn import(
        &self,
        mut input: Streaming<ImportImageInput>,
        answers: &Answers<ImageProgress>,
    ) -> Result<Stored> {
        let mut next = || self.wait(input.message())?.ok_or_else(gone);
        self.receive(&Manifest::parse(&next()?.manifest)?, |receiver| {
            answer(
                self.runtime,
                answers,
                ImageProgress { held: receiver.held(), ..ImageProgress::default() },
            )?;
            while let Some(ImageBlock { part, offset, data }) = next()?.block {
                receiver.write(&Block { part, offset, data })?;
            }
            Ok(())
        })
    }

    pub(super) fn receive_from(&self, host: u64, manifest: &Manifest) -> Result<Stored> {
        self.receive(manifest, |receiver| {
            let request = ReadImageRequest { digest: manifest.digest().to_string(), held: receiver.held() };
            let mut client = self.runtime.block_on(self.api.image_client(host))?;
            let mut blocks = self.wait(client.read(request))?.into_inner();
            while let Some(ImageBlock { part, offset, data }) = self.wait(blocks.message())? {
                receiver.write(&Block { part, offset, data })?;
            }
            Ok(())
        })
    }
}
