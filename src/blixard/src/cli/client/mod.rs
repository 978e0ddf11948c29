//! The client of the cluster. It asks one member, and tries others if that one does not answer.

mod connect;
mod known_members;
mod local_servers;
mod pipeline;

use std::future::Future;
use std::time::Duration;

use blixard_node::error::RequestError;
use blixard_node::ids::{ClientId, ClusterId, NodeId, RequestId, Revision};
use blixard_node::request::{ClusterView, Transition, VmView};
use blixard_proto::error::{error_detail, guest_error, request_error};
use blixard_proto::v1;
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use blixard_proto::v1::vm_service_client::VmServiceClient;

use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::error::CliError;
use super::output::Output;
use known_members::KnownMembers;

pub(super) use connect::{Greeting, greet};
pub(super) use local_servers::{default_servers, of_one_cluster};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one member may take to answer: longer than it waits for the leader.
const ATTEMPT_MAX: Duration = Duration::from_secs(7);
/// How long a connected member may take even if `--timeout` is nearly over. The last look at the
/// awaited state should not end in "does not answer".
const ATTEMPT_MIN: Duration = Duration::from_secs(1);
/// How long to try if no member accepts a connection.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// How long members may answer without a leader before other members are tried. Most elections take
/// less time.
const ELECTION_MAX: Duration = Duration::from_secs(3);
/// The first and the longest pause after all servers have failed.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a request may fail before the user is told.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// The size of a page of the VM list. The leader does nothing else while it builds a page.
const PAGE_LEN: u64 = 1 << 20;
/// The number of VMs whose events are requested at once.
const EVENTS_AT_ONCE: usize = 64;
/// The longest answer that is read. Members of older versions list all VMs in one answer.
const ANSWER_LEN_MAX: usize = 128 << 20;

/// A connection to the cluster for one command.
pub(super) struct Client {
    /// The servers from the command line, then members that were found in their place.
    servers: Vec<String>,
    /// The number of `servers` from the command line.
    given: usize,
    /// The index of the server that is asked.
    current: usize,
    channel: Option<Channel>,
    /// The cluster of the first member that answered.
    cluster: Option<ClusterId>,
    /// The member that the last connection goes to.
    member: Option<u64>,
    known: KnownMembers,
    /// Whether any member has accepted a connection yet.
    reached: bool,
    /// Whether daemons that start on this machine may replace the servers, because the user has named none.
    pub(super) takes_new_daemons: bool,
    /// The value of `--timeout`, or a year if that is longer: it must be possible to add it to a
    /// clock.
    time: Duration,
    /// Whether `time` begins again with each progress, because the user has set no limit.
    is_patient: bool,
    began: Instant,
    deadline: Instant,
    session: Option<(ClientId, Revision)>,
    sequence: u64,
    output: Output,
}

/// The result of a change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Written {
    pub(super) revision: u64,
    pub(super) generation: u64,
}

/// Why an attempt failed.
enum Failure {
    /// Another attempt would fail in the same way.
    Final(CliError),
    Transient(Transient),
}

/// A failure after which the request is repeated.
struct Transient {
    reason: String,
    /// The error of the cluster, if it answered.
    error: Option<RequestError>,
    /// Whether the request was sent.
    sent: bool,
}

impl Transient {
    /// There is no connection to the server.
    fn disconnected(server: &str, reason: &str) -> Self {
        Self { reason: format!("{server}: {reason}"), error: None, sent: false }
    }
}

impl From<CliError> for Failure {
    fn from(error: CliError) -> Self {
        Self::Final(error)
    }
}

impl From<Transient> for Failure {
    fn from(failure: Transient) -> Self {
        Self::Transient(failure)
    }
}

impl Client {
    pub(super) fn new(servers: &[String], time: Duration, output: Output) -> Self {
        let now = Instant::now();
        let servers: Vec<String> = servers.iter().map(|server| server.trim().to_owned()).collect();
        let time = time.min(Duration::from_secs(365 * 24 * 3_600));
        Self {
            given: servers.len(),
            servers,
            current: 0,
            channel: None,
            cluster: None,
            member: None,
            known: KnownMembers::load(),
            reached: false,
            takes_new_daemons: false,
            time,
            is_patient: false,
            began: now,
            deadline: now + time,
            session: None,
            sequence: 0,
            output,
        }
    }

    /// A client for a command without `--timeout`.
    pub(super) fn patient(servers: &[String], output: Output) -> Self {
        Self { is_patient: true, ..Self::new(servers, DEFAULT_TIMEOUT, output) }
    }

    /// Notes that long work advances. Only an explicit `--timeout` ends such work.
    pub(super) fn note_progress(&mut self) {
        if self.is_patient {
            self.restart_timeout();
        }
    }

    pub(super) fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Starts `--timeout` again, after a part of the command that does not count.
    pub(super) fn restart_timeout(&mut self) {
        self.began = Instant::now();
        self.deadline = self.began + self.time;
    }

    /// Allows at most `time` from now on.
    pub(super) fn limit_time(&mut self, time: Duration) {
        self.deadline = self.deadline.min(Instant::now() + time);
    }

    /// Warns that a stale answer has just been shown.
    pub(super) fn warn_of_stale_vms(&self) {
        let from = self.member.map_or("a member".into(), |node| format!("node {node}"));
        self.output.progress(&format!("old copy of the state, from {from}: phases may be wrong"));
    }

    /// A VM.
    pub(super) async fn get(&mut self, name: &str, stale: bool) -> Result<VmView, CliError> {
        Ok(self.get_at(name, stale).await?.1)
    }

    /// A VM, if it exists.
    pub(super) async fn find(&mut self, name: &str) -> Result<Option<VmView>, CliError> {
        match self.get(name, false).await {
            Err(CliError::Request(error)) if matches!(*error, RequestError::VmNotFound { .. }) => Ok(None),
            found => found.map(Some),
        }
    }

    /// A VM, and the revision of the state that it is from.
    pub(super) async fn get_at(&mut self, name: &str, stale: bool) -> Result<(u64, VmView), CliError> {
        let request = v1::GetVmRequest { name: name.to_owned(), stale };
        let answer = self
            .call(|channel| {
                let request = request.clone();
                async move { VmServiceClient::new(channel).get(request).await }
            })
            .await?;
        let vm = answer.vm.ok_or_else(|| bad_answer("the VM is missing"))?;
        Ok((answer.revision, VmView::try_from(vm).map_err(bad_answer)?))
    }

    /// All VMs in the order of their names, converted by `view`. The revision is that of the first
    /// page; the other pages are at least as new.
    pub(super) async fn list<T>(
        &mut self,
        mut page: v1::ListVmsRequest,
        view: impl Fn(VmView) -> T,
    ) -> Result<(u64, Vec<T>), CliError> {
        page.bytes_max = PAGE_LEN;
        let (mut revision, mut listed) = (None, Vec::new());
        loop {
            let answer = self
                .call(|channel| {
                    let page = page.clone();
                    let mut service = VmServiceClient::new(channel).max_decoding_message_size(ANSWER_LEN_MAX);
                    async move { service.list(page).await }
                })
                .await?;
            let revision = *revision.get_or_insert(answer.revision);
            for vm in answer.vms {
                // A member of a version without pages begins with the first VM again.
                if vm.name > page.after {
                    listed.push(view(VmView::try_from(vm).map_err(bad_answer)?));
                }
            }
            if answer.next.is_empty() {
                return Ok((revision, listed));
            }
            if answer.next <= page.after {
                return Err(bad_answer("the next page of VMs is not after the last one"));
            }
            page.after = answer.next;
        }
    }

    /// The newest events of each VM, oldest first, with the revision of the state that they are
    /// from. None for a VM that does not exist.
    pub(super) async fn events(
        &mut self,
        names: &[String],
        stale: bool,
    ) -> Result<Vec<Option<(u64, Vec<Transition>)>>, CliError> {
        let mut found = Vec::with_capacity(names.len());
        for names in names.chunks(EVENTS_AT_ONCE) {
            for answer in self.call(|channel| request_events(channel, names.to_vec(), stale)).await? {
                let Some(v1::EventsResponse { revision, events }) = answer else {
                    found.push(None);
                    continue;
                };
                let events: Result<Vec<Transition>, _> = events.into_iter().map(TryInto::try_into).collect();
                found.push(Some((revision, events.map_err(bad_answer)?)));
            }
        }
        Ok(found)
    }

    /// The leader and the members.
    pub(super) async fn status(&mut self, stale: bool) -> Result<ClusterView, CliError> {
        let request = v1::StatusRequest { stale };
        let answer =
            self.call(|channel| async move { cluster_service(channel).status(request).await }).await?;
        ClusterView::try_from(answer).map_err(bad_answer)
    }

    /// Transfers leadership. Returns the new leader.
    pub(super) async fn transfer_leader(&mut self, to: Option<NodeId>) -> Result<NodeId, CliError> {
        let request = v1::TransferLeaderRequest { to: to.map(|node| node.0) };
        let answer = self
            .call(|channel| async move { ClusterServiceClient::new(channel).transfer_leader(request).await })
            .await?;
        Ok(NodeId(answer.to))
    }

    /// Sends a change under a new ID. Retries have the same ID, so the change takes effect once.
    pub(super) async fn write<F, T>(&mut self, send: F) -> Result<Written, CliError>
    where
        F: Fn(Channel, v1::RequestId) -> T,
        T: Future<Output = Result<Response<v1::WriteResponse>, Status>>,
    {
        let id = v1::RequestId::from(self.next_id().await?);
        let attempts = Attempts { is_write: true, ..Attempts::default() };
        let answer = self.retry(attempts, |channel| send(channel, id)).await?;
        Ok(Written { revision: answer.revision, generation: answer.generation })
    }

    async fn next_id(&mut self) -> Result<RequestId, CliError> {
        let (client, born) = match self.session {
            Some(session) => session,
            None => {
                let hello = self
                    .call(|channel| async move {
                        ClusterServiceClient::new(channel).hello(v1::HelloRequest::default()).await
                    })
                    .await?;
                let client = super::random_u64()
                    .map_err(|error| CliError::Usage(format!("cannot get a random number: {error}")))?;
                *self.session.insert((ClientId(client), Revision(hello.revision)))
            }
        };
        self.sequence += 1;
        Ok(RequestId { client, sequence: self.sequence, born })
    }

    /// Handles the error of a broken stream. Returns the reason if the caller can continue with a
    /// new call, which then goes to the next server.
    pub(super) fn stream_broke(&mut self, status: &Status) -> Result<String, CliError> {
        let server = self.servers.get(self.current).cloned().unwrap_or_default();
        match classify(&server, status) {
            Failure::Final(error) => Err(error),
            Failure::Transient(Transient { error: Some(error), .. }) => Err(error.into()),
            Failure::Transient(Transient { reason, error: None, .. }) => {
                self.use_next_server();
                Ok(reason)
            }
        }
    }

    /// Sends the next requests to the member at `address`.
    pub(super) fn use_server(&mut self, address: String) {
        self.servers.insert(0, address);
        (self.current, self.channel) = (0, None);
        self.given += 1;
    }

    fn use_next_server(&mut self) {
        self.channel = None;
        self.current = (self.current + 1) % self.servers.len().max(1);
    }

    /// Sends a read until it is answered, fails for good, or the time is over.
    pub(super) async fn call<F, T, R>(&mut self, send: F) -> Result<R, CliError>
    where
        F: Fn(Channel) -> T,
        T: Future<Output = Result<Response<R>, Status>>,
    {
        self.retry(Attempts::default(), send).await
    }

    async fn retry<F, T, R>(&mut self, mut attempts: Attempts, send: F) -> Result<R, CliError>
    where
        F: Fn(Channel) -> T,
        T: Future<Output = Result<Response<R>, Status>>,
    {
        let (mut pause, mut reported, mut tried) = (PAUSE_MIN, false, 0);
        let began = Instant::now();
        loop {
            let failure = match self.attempt(&send).await {
                Ok(answer) => return Ok(answer),
                Err(Failure::Final(error)) => return Err(error),
                Err(Failure::Transient(failure)) => failure,
            };
            attempts.record(self.current, &failure, self.time_left().is_zero());
            self.use_next_server();
            tried += 1;
            let all_tried = tried % self.servers.len().max(1) == 0;
            // Members that answer without a leader may be in the middle of an election.
            let no_leader = attempts.last_error.is_some();
            if all_tried
                && !self.time_left().is_zero()
                && (!no_leader || began.elapsed() >= ELECTION_MAX)
                && self.find_another(no_leader).await
            {
                continue;
            }
            let is_unreachable =
                !self.reached && self.began.elapsed() >= CONNECT_MAX && tried >= self.servers.len();
            if self.time_left().is_zero() || is_unreachable {
                return Err(attempts.into_error(self.known_addresses(), failure));
            }
            if !reported && self.began.elapsed() >= SILENCE_MAX {
                reported = true;
                self.output.progress(&format!("{}; still trying", failure.reason));
            }
            if all_tried {
                sleep(pause.min(self.time_left())).await;
                pause = (pause * 2).min(PAUSE_MAX);
                if self.use_new_daemons().await? {
                    tried = 0;
                }
            }
        }
    }

    /// Sends a request to the current server once.
    async fn attempt<F, T, R>(&mut self, send: &F) -> Result<R, Failure>
    where
        F: Fn(Channel) -> T,
        T: Future<Output = Result<Response<R>, Status>>,
    {
        let channel = match self.channel.clone() {
            Some(channel) => channel,
            None => self.connect().await?,
        };
        self.channel = Some(channel.clone());
        let server = self.servers.get(self.current).cloned().unwrap_or_default();
        match timeout(ATTEMPT_MAX.min(self.time_left().max(ATTEMPT_MIN)), send(channel)).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => Err(classify(&server, &status)),
            Err(_) => {
                Err(Transient { sent: true, ..Transient::disconnected(&server, "does not answer") }.into())
            }
        }
    }
}

/// The failed attempts of a request.
#[derive(Default)]
struct Attempts {
    is_write: bool,
    /// Whether an attempt may have taken effect.
    maybe_applied: bool,
    /// The newest error that a member answered with, and the index of that member.
    last_error: Option<(usize, RequestError)>,
}

impl Attempts {
    /// `is_cut_short`: there was no time left for an answer.
    fn record(&mut self, server: usize, failure: &Transient, is_cut_short: bool) {
        self.maybe_applied |= failure.error.as_ref().map_or(failure.sent, |error| !error.had_no_effect());
        match &failure.error {
            Some(error) => self.last_error = Some((server, error.clone())),
            // That member has ended since it answered.
            None if is_cut_short => {}
            None if !failure.sent && self.last_error.as_ref().is_some_and(|(last, _)| *last == server) => {
                self.last_error = None;
            }
            None => {}
        }
    }

    fn into_error(self, servers: Vec<String>, failure: Transient) -> CliError {
        match self.last_error {
            _ if self.is_write && self.maybe_applied => {
                RequestError::Unknown { reason: failure.reason }.into()
            }
            // A read has no effect that could be unknown.
            Some((_, RequestError::Unknown { .. })) => RequestError::NoLeader.into(),
            Some((_, error)) => error.into(),
            None => CliError::Unreachable { servers, reason: failure.reason },
        }
    }
}

/// Requests the events of all `names` at once. None for a VM that does not exist.
async fn request_events(
    channel: Channel,
    names: Vec<String>,
    stale: bool,
) -> Result<Response<Vec<Option<v1::EventsResponse>>>, Status> {
    let send = |name| {
        let mut service = VmServiceClient::new(channel.clone());
        tokio::spawn(async move { service.events(v1::EventsRequest { name, stale }).await })
    };
    let requests: Vec<_> = names.into_iter().map(send).collect();
    let mut answers = Vec::with_capacity(requests.len());
    for request in requests {
        answers.push(match request.await.map_err(|error| Status::internal(error.to_string()))? {
            Ok(answer) => Some(answer.into_inner()),
            Err(status) if matches!(request_error(&status), Some(RequestError::VmNotFound { .. })) => None,
            Err(status) => return Err(status),
        });
    }
    Ok(Response::new(answers))
}

pub(super) fn cluster_service(channel: Channel) -> ClusterServiceClient<Channel> {
    ClusterServiceClient::new(channel).max_decoding_message_size(ANSWER_LEN_MAX)
}

/// Whether a failed call is worth a retry.
fn classify(server: &str, status: &Status) -> Failure {
    match request_error(status) {
        Some(error) if error.is_transient() => {
            let reason = match &error {
                // Only the caller knows whether an unknown outcome matters.
                RequestError::Unknown { reason } => reason.clone(),
                // The client tries again by itself, so the advice of the error is of no use.
                RequestError::NoLeader => "no leader yet".into(),
                error => error.to_string(),
            };
            return Transient { reason, error: Some(error), sent: true }.into();
        }
        Some(error) => return CliError::from(error).into(),
        None => {}
    }
    if let Some(error) = guest_error(status) {
        return CliError::from(error).into();
    }
    match error_detail(status) {
        Some(detail) => CliError::Refused { code: detail.code, message: detail.message }.into(),
        None if is_connection_error(status.code()) => {
            Transient { sent: true, ..Transient::disconnected(server, status.message()) }.into()
        }
        None => bad_answer(format!("{server} answers {:?}: {}", status.code(), status.message())).into(),
    }
}

/// Whether a status without an error of Blixard comes from the connection.
fn is_connection_error(code: Code) -> bool {
    matches!(
        code,
        Code::Unavailable
            | Code::Unknown
            | Code::Cancelled
            | Code::DeadlineExceeded
            | Code::Internal
            | Code::Aborted
    )
}

/// The error of a call that is not repeated.
pub(super) fn error_of(server: &str, status: &Status) -> CliError {
    match classify(server, status) {
        Failure::Final(error) => error,
        Failure::Transient(Transient { error: Some(error), .. }) => error.into(),
        Failure::Transient(Transient { reason, .. }) => {
            CliError::Unreachable { servers: vec![server.to_owned()], reason }
        }
    }
}

pub(super) fn bad_answer(reason: impl ToString) -> CliError {
    CliError::BadAnswer { reason: reason.to_string() }
}
