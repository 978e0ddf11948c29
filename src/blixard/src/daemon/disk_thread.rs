//! The thread that does the blocking work of the turn loop, so that a slow disk delays no other task.

use std::sync::mpsc;
use std::task::Poll;
use std::time::{Duration, Instant};

use blixard_node::stored::{Stored, WriteBatch};
use blixard_runtime::{Disk, DiskError};
use tokio::sync::oneshot;

use crate::metrics::Metrics;

/// The pause between two looks at a disk that completes its writes later. Disks do not notify.
const DISK_POLL: Duration = Duration::from_micros(200);

type Job = Box<dyn FnOnce() + Send>;

/// A thread that ends with its last handle. The default has none, and runs its jobs in the caller's task.
#[derive(Clone, Default)]
pub(super) struct DiskThread(Option<mpsc::Sender<Job>>);

impl DiskThread {
    pub(super) fn start() -> std::io::Result<Self> {
        let (sender, jobs) = mpsc::channel::<Job>();
        std::thread::Builder::new().name("disk".into()).spawn(|| jobs.into_iter().for_each(|job| job()))?;
        Ok(Self(Some(sender)))
    }

    /// # Panics
    /// If the job panics.
    pub(super) async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let Some(jobs) = &self.0 else { return job() };
        let (done, result) = oneshot::channel();
        let _ = jobs.send(Box::new(|| drop(done.send(job()))));
        result.await.expect("the disk's thread has panicked")
    }
}

/// A disk whose batches wait for [`DeferredDisk::write`].
pub(super) struct DeferredDisk<D> {
    /// None while the thread has it.
    disk: Option<Box<D>>,
    batch: Option<WriteBatch>,
    written: Poll<Result<(), DiskError>>,
    thread: DiskThread,
    metrics: Metrics,
}

impl<D: Disk + Send + 'static> DeferredDisk<D> {
    pub(super) fn new(disk: D, thread: DiskThread, metrics: Metrics) -> Self {
        Self { disk: Some(Box::new(disk)), batch: None, written: Poll::Ready(Ok(())), thread, metrics }
    }

    /// Writes the batch that has begun, and waits until it is durable or has failed.
    pub(super) async fn write(&mut self) {
        let (mut disk, batch) = self.disk.take().zip(self.batch.take()).expect("a batch has begun");
        let began = Instant::now();
        let write = move || {
            disk.begin(batch);
            disk
        };
        let disk = self.disk.insert(self.thread.run(write).await);
        self.written = disk.poll();
        while self.written.is_pending() {
            tokio::time::sleep(DISK_POLL).await;
            self.written = disk.poll();
        }
        self.metrics.store_write_took(began.elapsed());
    }
}

impl<D: Disk> Disk for DeferredDisk<D> {
    fn load(&mut self) -> Result<Stored, DiskError> {
        self.disk.as_mut().expect("no write is under way").load()
    }

    fn begin(&mut self, batch: WriteBatch) {
        (self.batch, self.written) = (Some(batch), Poll::Pending);
    }

    fn poll(&mut self) -> Poll<Result<(), DiskError>> {
        self.written.clone()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    /// The runtime of this test has a single thread.
    #[tokio::test]
    async fn other_tasks_run_while_the_disk_hangs() {
        let (thread, (unblock, blocked)) = (DiskThread::start().unwrap(), mpsc::channel());
        tokio::spawn(async move { unblock.send(7) });
        assert_eq!(thread.run(move || blocked.recv_timeout(Duration::from_secs(20))).await, Ok(7));
    }
}
