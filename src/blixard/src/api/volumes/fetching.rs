//! Copies volumes from another host to this one.

use std::cell::Cell;
use std::io::{self, Read};
use std::thread;
use std::time::{Duration, Instant};

use blixard_node::ids::NodeId;
use blixard_node::spec::VmName;
use blixard_proto::error::GuestError;
use blixard_proto::v1::volume_service_client::VolumeServiceClient;
use blixard_proto::v1::{
    CopyDone, CopyProgress, ExportChangesInput, ExportChangesOpen, ExportChunk, ExportRequest,
};
use bytes::{Buf as _, Bytes};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::changes::SILENCE_MAX;
use super::{Answered, Output, copying, forwarded_error};
use crate::api::Api;
use crate::hypervisor::copies::{CONVERT_MAX, CopyError, HeldDisks};
use crate::net::{Tls, connect_for_copy};

/// The length of the queue with hashes.
const HASHES_MAX: usize = 2;

/// Replaces the volumes of a VM on this host by those on another.
pub(super) async fn fetch(api: &Api, vm: VmName, from: NodeId, speed: u64) -> Answered<Output<CopyProgress>> {
    let mut client = connect(api, &vm, from).await?;
    let (refusing, runtime) = (api.clone(), Handle::current());
    copying::follow(api, move |copies, watch| {
        let (sent, failure) = (Cell::new(0), Cell::new(None));
        let fail = |status: Status| {
            let error = io::Error::other(status.message().to_owned());
            failure.set(Some(forwarded_error(status, &vm, from)));
            error
        };
        let connect = |held: HeldDisks| {
            // The volumes here are locked now, so the VM cannot begin to use them.
            if let Err(status) = runtime.block_on(refusing.check_volumes_elsewhere(&vm)) {
                return Err(CopyError::Failed {
                    what: "cannot replace the volumes".into(),
                    error: fail(status),
                });
            }
            let input = ReceiverStream::new(send_hashes(export(&vm, from), held));
            let answer = runtime.block_on(client.export_changes(input));
            let what = || format!("cannot reach node {}", from.0);
            let stream = answer.map_err(|status| CopyError::Failed { what: what(), error: fail(status) })?;
            let pace = Pace { speed, next: Instant::now() };
            Ok(Export {
                stream: stream.into_inner(),
                data: Bytes::new(),
                runtime: &runtime,
                fail,
                pace,
                sent: &sent,
            })
        };
        let fetched = copies.fetch(&vm, connect, watch);
        fetched.map_err(|error| failure.take().unwrap_or_else(|| refusing.refuse(&error)))?;
        Ok(CopyDone { node: refusing.me.0, snapshot: None, sent: sent.get() })
    })
}

async fn connect(api: &Api, vm: &VmName, from: NodeId) -> Result<VolumeServiceClient<Channel>, Status> {
    let Some(key) = &api.key else { return api.volume_client(from, vm).await };
    let tls = Tls::new(key).map_err(|error| Status::internal(error.to_string()))?;
    let channel = api.connect_with(from, &connect_for_copy(tls)).await?;
    let unreachable = |reason| GuestError::HostUnreachable { name: vm.clone(), node: from, reason }.status();
    channel.map(VolumeServiceClient::new).map_err(unreachable)
}

fn export(vm: &VmName, from: NodeId) -> ExportChangesInput {
    let export = ExportRequest { vm: vm.to_string(), snapshot: String::new(), node: Some(from.0) };
    let open = ExportChangesOpen { export: Some(export), transfer: true, ..ExportChangesOpen::default() };
    ExportChangesInput { open: Some(open), known: None }
}

/// Reads the disks that are here already, in a thread of its own.
fn send_hashes(open: ExportChangesInput, held: HeldDisks) -> mpsc::Receiver<ExportChangesInput> {
    let (sender, receiver) = mpsc::channel(HASHES_MAX);
    thread::spawn(move || {
        let send = |input| sender.blocking_send(input).map_err(|_| io::ErrorKind::BrokenPipe.into());
        // Blocks without a hash are sent again.
        let _ = send(open).and_then(|()| held.read(|blocks| send(blocks.into())));
    });
    receiver
}

/// The file that the other host sends.
struct Export<'a, F> {
    stream: Streaming<ExportChunk>,
    data: Bytes,
    runtime: &'a Handle,
    fail: F,
    pace: Pace,
    sent: &'a Cell<u64>,
}

impl<F: Fn(Status) -> io::Error> Read for Export<'_, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.data.is_empty() {
            // Before its first byte, the other host merges the disks with their images.
            let silence = if self.sent.get() == 0 { CONVERT_MAX } else { SILENCE_MAX };
            match self.runtime.block_on(timeout(silence, self.stream.message())) {
                Ok(Ok(Some(chunk))) => self.data = chunk.data,
                Ok(Ok(None)) => return Ok(0),
                Ok(Err(status)) => return Err((self.fail)(status)),
                Err(_) => return Err(io::ErrorKind::TimedOut.into()),
            }
            self.sent.set(self.sent.get() + self.data.len() as u64);
            self.pace.wait(self.data.len());
        }
        let len = buffer.len().min(self.data.len());
        self.data.copy_to_slice(&mut buffer[..len]);
        Ok(len)
    }
}

/// Limits the bytes per second. The other host cannot send faster than this one reads.
struct Pace {
    /// 0 is no limit.
    speed: u64,
    /// The time from which on more may be read.
    next: Instant,
}

impl Pace {
    fn wait(&mut self, len: usize) {
        if self.speed > 0 {
            let now = Instant::now();
            self.next = self.next.max(now) + Duration::from_secs_f64(len as f64 / self.speed as f64);
            thread::sleep(self.next - now);
        }
    }
}
