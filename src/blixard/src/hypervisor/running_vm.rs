//! A run whose processes may be alive: the connection to its supervisor, and the operations that
//! wait for it.

use std::collections::VecDeque;
use std::os::fd::OwnedFd;

use blixard_node::config::Settings;
use blixard_node::hypervisor::{Run, RunState, RunView};
use blixard_node::ids::OpId;
use blixard_node::time::Duration;
use rustix::net::SocketType;
use rustix::net::sockopt::socket_peercred;
use rustix::process::Pid;

use super::live_moves::arrival::Arrival;
use super::run_dir::{Record, RunDir};
use super::supervisor_protocol::{
    Event, Phase, Received, Request, Status, SupervisorId, receive_message, send_message,
};
use crate::supervise::{process_tree, unix_socket};

pub(super) const MS: u64 = 1_000_000;

/// Time limit for each cleanup command.
const CLEANUP_COMMAND: u64 = 5_000 * MS;

/// Time in which an adopted supervisor must answer before the deadline in its record counts.
const ADOPTED_ANSWER: u64 = 5_000 * MS;

/// Time in which a supervisor must answer a pause or a resume.
const PAUSE_ANSWER: u64 = 3_000 * MS;

/// Time that a supervisor has to create its socket.
const SOCKET_READY: u64 = 2_000 * MS;

/// A run that may be alive. All times are nanoseconds of the boot-time clock.
#[derive(Debug)]
pub(super) struct RunningVm {
    pub(super) run: Run,
    pub(super) name: String,
    pub(super) dir: RunDir,
    pub(super) token: String,
    pub(super) phase: Phase,
    /// The supervisor, if it is a child of this process.
    pub(super) child: Option<Pid>,
    /// The start operation, until the VM runs.
    pub(super) start: Option<OpId>,
    /// Set if the VM comes from another host while it runs.
    pub(super) arrival: Option<Arrival>,
    /// Stop and kill operations, until the VM is dead.
    pub(super) stops: Vec<OpId>,
    /// Whether the supervisor is known to belong to this run.
    pub(super) identified: bool,
    /// Whether the supervisor died without reporting the end of the run.
    pub(super) supervisor_lost: bool,
    /// Number of cleanup commands that the daemon must have run if the supervisor is lost.
    cleanup_commands: u64,
    pauses: Vec<PendingPause>,
    paused: bool,
    frozen: bool,
    connection: Option<OwnedFd>,
    /// The process at the other end of the connection. It may be dead and its ID reused, so no
    /// signal is ever sent to it.
    peer: Option<Pid>,
    outbox: VecDeque<Request>,
    /// Latest deadline that the supervisor has reported, or that was sent to it.
    deadline: u64,
    /// When this daemon kills the processes itself, because the supervisor missed the deadline.
    kill_at: u64,
    /// The same for the grace period of a stop. An extension of the deadline does not change it.
    stop_kill_at: u64,
    adopted_at: u64,
    /// Time that a VM may take to die after its deadline. The leader waits that long before it
    /// starts the VM on another host.
    kill_grace: u64,
}

/// A pause or resume operation that the supervisor has not answered.
#[derive(Debug)]
struct PendingPause {
    op: OpId,
    request: Request,
    expires_at: u64,
}

impl RunningVm {
    /// A run whose supervisor was just started.
    pub(super) fn started(
        dir: RunDir,
        record: Record,
        connection: OwnedFd,
        pid: Option<Pid>,
        op: OpId,
    ) -> Self {
        Self {
            connection: Some(connection),
            child: pid,
            peer: pid,
            start: Some(op),
            identified: true,
            ..Self::new(dir, record, 0)
        }
    }

    /// A run of an earlier daemon, whose lock is held.
    pub(super) fn adopted(dir: RunDir, record: Record, now: u64) -> Self {
        let mut vm = Self::new(dir, record, now);
        vm.kill_at = vm.kill_at.max(now + ADOPTED_ANSWER);
        vm.deadline = vm.deadline.max(now + ADOPTED_ANSWER);
        vm
    }

    fn new(dir: RunDir, record: Record, adopted_at: u64) -> Self {
        let kill_grace = Settings::KILL_GRACE.as_nanos();
        Self {
            run: record.run.into(),
            name: record.name,
            dir,
            token: record.token,
            phase: Phase::Starting,
            child: None,
            start: None,
            arrival: record.plan.receives().then(Arrival::default),
            stops: Vec::new(),
            identified: false,
            supervisor_lost: false,
            cleanup_commands: record.plan.after.len() as u64,
            pauses: Vec::new(),
            paused: false,
            frozen: false,
            connection: None,
            peer: None,
            outbox: VecDeque::new(),
            deadline: record.deadline,
            kill_at: record.deadline.saturating_add(kill_grace / 2),
            stop_kill_at: u64::MAX,
            adopted_at,
            kill_grace,
        }
    }

    /// The run as [`blixard_node::hypervisor::Done::Listed`] contains it.
    pub(super) fn view(&self) -> RunView {
        let state = match self.phase {
            Phase::Starting => RunState::Starting,
            Phase::Running if self.arrival.as_ref().is_some_and(|arrival| !arrival.is_complete) => {
                RunState::Starting
            }
            Phase::Running if self.frozen => RunState::Frozen,
            Phase::Running if self.paused => RunState::Paused,
            Phase::Running => RunState::Running,
            Phase::Stopping => RunState::Stopping,
        };
        RunView { run: self.run, state }
    }

    pub(super) fn connection(&self) -> Option<&OwnedFd> {
        self.connection.as_ref()
    }

    /// Whether the host thread must look at this run again soon.
    pub(super) fn needs_retry(&self) -> bool {
        self.supervisor_lost
            || self.connection.is_none()
            || !self.outbox.is_empty()
            || !self.pauses.is_empty()
            || self.arrival.as_ref().is_some_and(Arrival::is_pending)
    }

    pub(super) fn set_kill_grace(&mut self, kill_grace: Duration) {
        self.kill_grace = kill_grace.as_nanos();
    }

    /// Adds the time that the supervisor has to kill the VM. After that, the daemon does it.
    fn after_supervisor_kill(&self, time: u64) -> u64 {
        time.saturating_add(self.kill_grace / 2)
    }

    /// When this daemon kills the processes.
    pub(super) fn kill_at(&self) -> u64 {
        self.kill_at.min(self.stop_kill_at)
    }

    /// Plans the next kill, in case some processes survived this one.
    pub(super) fn retry_kill_at(&mut self, at: u64) {
        self.kill_at = self.kill_at.max(at);
        self.stop_kill_at = self.stop_kill_at.max(at);
    }

    /// Whether the VM executes after its deadline, although supervisor and daemon had time to end that.
    pub(super) fn is_overdue(&self, now: u64) -> bool {
        !self.frozen && now >= self.deadline.saturating_add(self.kill_grace)
    }

    /// Notes that the VM is dead, and that cleanup commands run until then.
    pub(super) fn set_cleaning_up(&mut self, until: u64) {
        self.phase = Phase::Stopping;
        self.kill_at = self.after_supervisor_kill(until);
        self.deadline = self.deadline.max(until);
    }

    /// Whether cleanup commands have to run, because the supervisor is lost.
    pub(super) fn needs_cleanup(&self) -> bool {
        self.cleanup_commands > 0
    }

    /// Notes that another supervisor runs the cleanup commands, or that none could be started.
    pub(super) fn set_cleanup_supervisor(&mut self, supervisor: Option<(OwnedFd, Option<Pid>)>, now: u64) {
        let limit = std::mem::take(&mut self.cleanup_commands) * CLEANUP_COMMAND;
        if let Some((connection, child)) = supervisor {
            self.connection = Some(connection);
            self.child = child;
            self.peer = child;
            self.supervisor_lost = false;
            self.set_cleaning_up(now.saturating_add(limit));
        }
    }

    /// Sends a request, now or as soon as the supervisor is connected.
    pub(super) fn send(&mut self, request: Request, now: u64) {
        if let Request::Stop { .. } | Request::Kill = request {
            let grace = if let Request::Stop { grace } = request { grace } else { 0 };
            let kill_at = self.after_supervisor_kill(now.saturating_add(grace));
            self.phase = Phase::Stopping;
            self.stop_kill_at = self.stop_kill_at.min(kill_at);
        }
        if let Request::Extend { .. } = request {
            self.outbox.retain(|waiting| !matches!(waiting, Request::Extend { .. }));
        }
        if !self.outbox.contains(&request) {
            self.outbox.push_back(request);
        }
        self.flush();
    }

    pub(super) fn flush(&mut self) {
        while let (Some(connection), Some(request)) = (&self.connection, self.outbox.front()) {
            if send_message(connection, request).is_err() {
                return;
            }
            // An extension counts only once it is sent.
            if let Request::Extend { deadline } = *request {
                self.deadline = self.deadline.max(deadline);
                self.kill_at = self.kill_at.max(self.after_supervisor_kill(deadline));
            }
            self.outbox.pop_front();
        }
    }

    /// Sends a pause or resume, and remembers the operation that waits for the answer.
    pub(super) fn send_pause(&mut self, op: OpId, request: Request, now: u64) {
        self.pauses.push(PendingPause { op, request, expires_at: now + PAUSE_ANSWER });
        self.send(request, now);
    }

    /// The operations that an answer to `request` completes.
    pub(super) fn take_answered(&mut self, request: Request, fulfilled: bool) -> Vec<OpId> {
        if fulfilled {
            self.paused = request == Request::Pause;
        }
        self.pauses.extract_if(.., |pause| pause.request == request).map(|pause| pause.op).collect()
    }

    /// The pause and resume operations whose answer is overdue.
    pub(super) fn take_expired(&mut self, now: u64) -> Vec<(OpId, Request)> {
        let expired = self.pauses.extract_if(.., |pause| now >= pause.expires_at);
        expired.map(|pause| (pause.op, pause.request)).collect()
    }

    /// Tries to connect to an adopted supervisor, which is lost if it has no socket in time.
    pub(super) fn connect(&mut self, now: u64) {
        match unix_socket::connect(&self.dir.socket(), SocketType::SEQPACKET) {
            Ok(connection) => {
                self.peer = socket_peercred(&connection).ok().map(|peer| peer.pid);
                self.connection = Some(connection);
                self.outbox.push_front(Request::Status);
                self.flush();
            }
            Err(_) => self.supervisor_lost = now >= self.adopted_at + SOCKET_READY,
        }
    }

    /// Receives the next event of the supervisor.
    pub(super) fn receive(&mut self) -> Received<Event> {
        let received = self.connection.as_ref().map_or(Received::Nothing, receive_message);
        if matches!(received, Received::Closed) {
            self.disconnect();
        }
        received
    }

    fn disconnect(&mut self) {
        self.connection = None;
        self.supervisor_lost = true;
    }

    /// Takes over the state that the supervisor reports. Returns `false` and disconnects if the
    /// sender is not the supervisor of this run.
    pub(super) fn update(&mut self, status: &Status) -> bool {
        if status.token != self.token || status.sender.is_some_and(|sender| !self.is_peer(sender)) {
            self.disconnect();
            return false;
        }
        self.identified = true;
        self.paused = status.paused;
        self.deadline = self.deadline.max(status.deadline);
        if self.phase != Phase::Stopping {
            self.phase = status.phase;
            let kill_at = self.after_supervisor_kill(status.deadline);
            self.kill_at = match (self.frozen, status.frozen) {
                // A frozen VM may stay so for as long as the host has no lease.
                (_, true) => u64::MAX,
                (true, false) => kill_at,
                (false, false) => self.kill_at.max(kill_at),
            };
        }
        self.frozen = status.frozen;
        true
    }

    /// Whether `sender` is the process at the other end of the connection. A process in another PID
    /// namespace cannot be checked, and its token has to suffice.
    fn is_peer(&self, sender: SupervisorId) -> bool {
        let peer = self.peer.filter(|peer| peer.as_raw_nonzero().get() == sender.pid);
        let started_at = peer.and_then(process_tree::start_time);
        Run::from(sender.run) == self.run && started_at.is_none_or(|time| time == sender.started_at)
    }
}
