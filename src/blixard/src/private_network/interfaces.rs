//! The daemon's end of each guest's interface.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use blixard_node::hypervisor::Run;
use tokio::net::UnixDatagram;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::frames::FRAME_LEN_MAX;
use super::queue::Queue;
use crate::hypervisor::private_nic::{self, Files};
use crate::hypervisor::run_dir::RunDir;

/// The most queries of one guest that wait for the name servers of the host. Each needs a socket.
const QUERIES_MAX: usize = 32;

/// Frames are dropped if the guest does not take them within this time. It may be paused.
const SEND_MAX: Duration = Duration::from_secs(1);

const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Interface {
    files: Files,
    socket: UnixDatagram,
    pub(super) queue: Queue,
    pub(super) queries: Arc<Semaphore>,
}

impl Interface {
    pub(super) fn open(state_dir: &Path, run: Run, address: Ipv4Addr) -> io::Result<Self> {
        private_nic::create_folder(state_dir)?;
        let files = Files::of(state_dir, run);
        let _ = fs::remove_file(&files.daemon);
        let socket = UnixDatagram::bind(&files.daemon)?;
        // If the disk is full, the next daemon gets the address with its first lease.
        let _ = fs::write(&files.address, address.to_string());
        Ok(Self { files, socket, queue: Queue::default(), queries: Arc::new(Semaphore::new(QUERIES_MAX)) })
    }

    /// Connects to the socket that QEMU has now, if it has one. Only with a connected socket can either
    /// side wait until the other has room.
    pub(super) fn connect(&self) {
        let _ = self.socket.connect(&self.files.guest);
    }

    pub(super) async fn receive(&self, handle: impl Fn(&[u8])) {
        // An extra byte, so that a truncated frame is too long.
        let mut frame = vec![0; FRAME_LEN_MAX + 1];
        loop {
            match self.socket.recv(&mut frame).await {
                Ok(len) => handle(&frame[..len]),
                Err(_) => sleep(PAUSE_AFTER_ERROR).await,
            }
        }
    }

    pub(super) async fn send(&self) {
        loop {
            let frames = self.queue.take().await;
            let _ = timeout(SEND_MAX, self.send_all(frames)).await;
        }
    }

    async fn send_all(&self, frames: Vec<Vec<u8>>) -> io::Result<()> {
        for frame in frames {
            if self.socket.send(&frame).await.is_err() {
                self.connect();
                self.socket.send(&frame).await?;
            }
        }
        Ok(())
    }

    pub(super) fn remove_files(&self) {
        let _ = (fs::remove_file(&self.files.daemon), fs::remove_file(&self.files.address));
    }
}

/// The living guests that an earlier daemon has served. Removes the files of all others.
pub(super) fn adopt(state_dir: &Path) -> BTreeMap<Run, Ipv4Addr> {
    let mut guests = BTreeMap::new();
    for file in fs::read_dir(private_nic::folder(state_dir)).into_iter().flatten().flatten() {
        let Some(run) = file.file_name().to_str().and_then(RunDir::parse_name) else { continue };
        if has_ended(state_dir, run) {
            let _ = fs::remove_file(file.path());
        } else if let Ok(address) = fs::read_to_string(Files::of(state_dir, run).address) {
            guests.extend(address.parse().map(|address| (run, address)));
        }
    }
    guests
}

pub(super) fn has_ended(state_dir: &Path, run: Run) -> bool {
    let probe = UnixDatagram::unbound().and_then(|probe| probe.connect(Files::of(state_dir, run).guest));
    probe.is_err_and(|error| {
        matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
    })
}
