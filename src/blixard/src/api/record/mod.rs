//! The `RecordService` of the gRPC interface.
//!
//! A host that cannot answer is no error of a call. The answer names the problem, so that the command can say
//! what is missing.

mod chunks;
mod model;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use blixard_node::access::UserRole;
use blixard_node::ids::NodeId;
use blixard_node::notes::{Noted, write_notes};
use blixard_node::request::Consistency;
use blixard_node::time::WallMs;
use blixard_proto::v1::record_service_client::RecordServiceClient;
use blixard_proto::v1::record_service_server::RecordService;
use blixard_proto::v1::{
    ExportRecordRequest, ModelRequest, NotesRequest, NotesResponse, ReachRequest, ReachResponse,
};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::{Api, Services, access};
use crate::recorder::{Recorder, wall};
use chunks::Chunks;

/// How long another host may take to answer. A history has to be there within a second.
const ANSWER_MAX: Duration = Duration::from_millis(800);
/// How long the own disk may take.
const READ_MAX: Duration = Duration::from_secs(5);
/// The most bytes of notes in an answer. Older ones are left out.
const NOTES_LEN_MAX: usize = 1 << 20;

const OFF: &str = "it keeps no record; its daemon runs with --no-record";

/// The record of this host, and the limits of the work for it.
pub(super) struct Records {
    recorder: Option<Recorder>,
    /// Each read takes a thread. Viewers cannot keep an admin's export waiting.
    reads: Arc<Semaphore>,
    exports: Arc<Semaphore>,
    /// A model has two copies of the state in memory.
    models: Semaphore,
    /// Each forwarded call has a connection.
    forwards: Semaphore,
    /// Each stream may have a snapshot in memory.
    streams: Arc<Semaphore>,
}

impl Records {
    pub(super) fn new(recorder: Option<Recorder>) -> Self {
        let [reads, exports, streams] = [2, 1, chunks::STREAMS_MAX].map(|max| Arc::new(Semaphore::new(max)));
        Self { recorder, reads, exports, models: Semaphore::new(1), forwards: Semaphore::new(64), streams }
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Recorder) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        self.read_on(&self.reads, read).await
    }

    async fn read_on<T: Send + 'static>(
        &self,
        threads: &Arc<Semaphore>,
        read: impl FnOnce(&Recorder) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let recorder = self.recorder.clone().ok_or(OFF)?;
        let read = async {
            let permit = Arc::clone(threads).acquire_owned().await;
            tokio::task::spawn_blocking(move || (read(&recorder), permit).0).await?
        };
        let read = timeout(READ_MAX, read).await.map_err(|_| "its disk is too slow or too busy")?;
        read.map_err(|error| format!("it cannot read its record: {error}"))
    }
}

#[tonic::async_trait]
impl RecordService for Services {
    async fn reach(&self, request: Request<ReachRequest>) -> Result<Response<ReachResponse>, Status> {
        let api = self.api(&request);
        api.require_as_of(UserRole::Viewer, Consistency::Stale).await?;
        let node = request.into_inner().node.unwrap_or(api.me.0);
        let answer = match api.other(Some(node)) {
            Some(other) => {
                api.forward(other, async |mut host| host.reach(ReachRequest::default()).await).await
            }
            None => api.records.read(reach).await,
        };
        let now_ms = wall(SystemTime::now()).0;
        let answer = answer.unwrap_or_else(|problem| ReachResponse { problem, now_ms, ..Default::default() });
        Ok(Response::new(ReachResponse { node, ..answer }))
    }

    async fn notes(&self, request: Request<NotesRequest>) -> Result<Response<NotesResponse>, Status> {
        let api = self.api(&request);
        api.require_as_of(UserRole::Viewer, Consistency::Stale).await?;
        let mut request = request.into_inner();
        let answer = match api.other(request.node.take()) {
            Some(other) => api.forward(other, async |mut host| host.notes(request).await).await,
            None => api.records.read(move |recorder| notes(recorder, &request)).await,
        };
        Ok(Response::new(answer.unwrap_or_else(|problem| NotesResponse { problem, ..Default::default() })))
    }

    type ExportRecordStream = Chunks;

    async fn export_record(&self, request: Request<ExportRecordRequest>) -> Result<Response<Chunks>, Status> {
        let (api, hang_up) = (self.api(&request), access::hang_up(&request));
        let mut request = request.into_inner();
        let (me, times) = (api.me.0, [request.since_ms, request.until_ms].map(WallMs));
        chunks::open(api, UserRole::Admin, hang_up, async move |api, sender| {
            match api.other(request.node.take()) {
                Some(other) => {
                    sender
                        .relay(api.forward(other, async |mut host| host.export_record(request).await).await?)
                        .await
                }
                None => {
                    sender
                        .blocks(
                            api.records
                                .read_on(&api.records.exports, move |recorder| recorder.export(me, times))
                                .await?,
                        )
                        .await
                }
            }
        })
        .await
    }

    type ModelStream = Chunks;

    async fn model(&self, request: Request<ModelRequest>) -> Result<Response<Chunks>, Status> {
        let (api, hang_up) = (self.api(&request), access::hang_up(&request));
        let node = request.into_inner().node;
        chunks::open(api, UserRole::Operator, hang_up, async move |api, sender| match api.other(node) {
            Some(other) => {
                sender
                    .relay(
                        api.forward(other, async |mut host| host.model(ModelRequest::default()).await)
                            .await?,
                    )
                    .await
            }
            None => model::send(&api, sender).await,
        })
        .await
    }
}

impl Api {
    /// The host that a request names, unless it is this one.
    fn other(&self, node: Option<u64>) -> Option<NodeId> {
        node.map(NodeId).filter(|node| *node != self.me)
    }

    /// Calls another host, or says why that fails.
    async fn forward<T>(
        &self,
        node: NodeId,
        call: impl AsyncFnOnce(RecordServiceClient<Channel>) -> Result<Response<T>, Status>,
    ) -> Result<T, String> {
        let explain = |status: Status| match status.code() {
            Code::Unimplemented => "it has an older version".to_owned(),
            _ => status.message().to_owned(),
        };
        let forwarded = async {
            let _permit = self.records.forwards.acquire().await;
            let channel =
                self.connect_to(node).await.map_err(explain)?.map_err(|_| "it cannot be reached")?;
            call(RecordServiceClient::new(channel)).await.map(Response::into_inner).map_err(explain)
        };
        timeout(ANSWER_MAX, forwarded).await.unwrap_or_else(|_| Err("it does not answer".into()))
    }
}

fn reach(recorder: &Recorder) -> std::io::Result<ReachResponse> {
    let reach = recorder.reach()?;
    Ok(ReachResponse {
        turns_since_ms: reach.turns.map(|since| since.0),
        decisions_since_ms: reach.decisions.map(|since| since.0),
        bytes: reach.bytes,
        now_ms: wall(SystemTime::now()).0,
        problem: recorder.gap().map(|why| format!("it records no inputs now: {why}")).unwrap_or_default(),
        ..ReachResponse::default()
    })
}

/// The newest notes that fit into an answer.
fn notes(recorder: &Recorder, request: &NotesRequest) -> std::io::Result<NotesResponse> {
    let (mut kept, mut len) = (VecDeque::<(WallMs, Vec<u8>)>::new(), 0);
    let mut since_ms = None;
    let is_wanted =
        |noted: &Noted| request.vm.is_empty() || noted.note.vm().is_none_or(|vm| vm == request.vm);
    let is_damaged = recorder.read_notes(WallMs(request.since_ms), |noted| {
        if is_wanted(&noted) {
            let mut encoded = Vec::new();
            write_notes(&mut encoded, [&noted]);
            len += encoded.len();
            kept.push_back((noted.at, encoded));
        }
        while let Some((at, dropped)) = kept.pop_front_if(|_| len > NOTES_LEN_MAX) {
            (len, since_ms) = (len - dropped.len(), since_ms.max(Some(at.0)));
        }
    })?;
    let began = recorder.reach()?.decisions.map(|began| began.0).filter(|began| *began > request.since_ms);
    Ok(NotesResponse {
        problem: if is_damaged { "a part of its record cannot be read".into() } else { String::new() },
        notes: kept.into_iter().flat_map(|(_, encoded)| encoded).collect(),
        since_ms: since_ms.or(began),
    })
}
