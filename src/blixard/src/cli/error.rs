//! Errors of client commands: a message, a stable code and an exit code.

use std::fmt;
use std::process::ExitCode;

use blixard_node::error::RequestError;
use blixard_proto::error::GuestError;
use serde::Serialize;

use super::output::times;

/// The exit codes, as documented in `docs/operate/reference/cli.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum Exit {
    Ok = 0,
    /// Failed for a reason without an exit code of its own.
    Failed = 1,
    /// The command or a file is wrong. Nothing was sent.
    Usage = 2,
    /// The VM, its output, or the host does not exist.
    NotFound = 3,
    /// The VM or host exists already, has changed, or is in the wrong state.
    Conflict = 4,
    /// No host has enough free resources.
    NoRoom = 5,
    /// No answer or no result in time. The change may still take effect.
    Unavailable = 6,
    /// `cluster status`: members answer, but the cluster has no leader.
    NoLeader = 7,
    /// The cluster does not know the caller, or the caller's role does not permit this.
    Denied = 8,
}

impl Exit {
    /// `apply --dry-run`: the plan has changes. Its errors never have this code.
    pub(super) const CHANGES: Self = Self::Usage;
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// Why a client command failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CliError {
    /// The cluster refused the request.
    Request(Box<RequestError>),
    /// There is no leader, but the command could read a member's own copy of the state.
    NoLeaderToRead,
    /// The VM has no output or no console.
    Guest(Box<GuestError>),
    /// An argument or a file is wrong.
    Usage(String),
    /// No server answered in time. `servers` is empty if a connection broke that cannot be made
    /// again.
    Unreachable { servers: Vec<String>, reason: String },
    /// The cluster accepted the change, but the result was not there in time.
    Pending { what: String, state: String },
    /// The VM ended instead of running.
    VmExited { name: String, reason: String },
    /// No host can take the VM yet. The reason names what each of them lacks.
    NoRoomYet { reason: String },
    /// The VM could not start, or crashed. Its host tries again.
    VmFailed { name: String, reason: String },
    /// The VM did not move while it ran. It runs where it was.
    NotMoved { name: String, reason: String },
    /// A disk of a pool is not open for the run that wants it.
    DiskNotOpened { reason: String },
    /// The VM ended right after its start, and its restart policy has started it again.
    VmRestarted { name: String, restarts: u32 },
    /// No VM matches a pattern or labels.
    NoMatch { selection: String },
    /// The VM is not healthy with its new spec. The `cancelled` VMs keep their old ones.
    RolloutFailed { name: String, cause: String, cancelled: Vec<String> },
    /// The roll-out has stopped before the VM's turn.
    RolloutCancelled { name: String },
    /// The VM runs, but fails its health check.
    Unhealthy { name: String, reason: String },
    /// The command makes no sense in the current state. The text has the way out.
    WrongState(String),
    /// The node of `run --local` has not started.
    NoLocalNode(String),
    /// No host has a record to export.
    NoRecord { reasons: Vec<String> },
    /// A simulated run of `what-if` has failed.
    NoPrediction { reason: String },
    /// A result could not be written, for example to a full disk.
    NotWritten { to: String, reason: String },
    /// The cluster does not show the caller the hypervisor's table of the VM.
    PayloadHidden { name: String },
    /// An error of `apply --dry-run`.
    NoPlan(Box<Self>),
    /// Another command changed the VM while this one waited.
    ChangedMeanwhile { name: String, how: &'static str },
    /// The server refused with a code that this version does not know.
    Refused { code: String, message: String },
    /// This version cannot interpret the server's answer.
    BadAnswer { reason: String },
}

impl CliError {
    /// Adds the advice to use `--stale` to the error of a command that has this option.
    pub(super) fn of_read(self, stale: bool) -> Self {
        match self {
            Self::Request(error) if !stale && *error == RequestError::NoLeader => Self::NoLeaderToRead,
            error => error,
        }
    }

    /// The stable code.
    pub(super) fn code(&self) -> &str {
        match self {
            Self::Request(error) => error.code(),
            Self::NoLeaderToRead => RequestError::NoLeader.code(),
            Self::Guest(error) => error.code(),
            Self::Usage(_) => "BLX-CLI-001",
            Self::Unreachable { .. } => "BLX-CLI-002",
            Self::Pending { .. } => "BLX-CLI-003",
            Self::VmExited { .. } => "BLX-CLI-004",
            Self::ChangedMeanwhile { .. } => "BLX-CLI-005",
            Self::BadAnswer { .. } => "BLX-CLI-006",
            Self::VmRestarted { .. } => "BLX-CLI-007",
            Self::VmFailed { .. } => "BLX-CLI-008",
            Self::NoRoomYet { .. } => "BLX-CLI-009",
            Self::NotMoved { .. } => "BLX-CLI-010",
            Self::DiskNotOpened { .. } => "BLX-CLI-011",
            Self::NoMatch { .. } => "BLX-CLI-012",
            Self::RolloutFailed { .. } | Self::RolloutCancelled { .. } => "BLX-CLI-013",
            Self::Unhealthy { .. } => "BLX-CLI-014",
            Self::WrongState(_) => "BLX-CLI-015",
            Self::NoLocalNode(_) => "BLX-CLI-016",
            Self::NoRecord { .. } => "BLX-CLI-017",
            Self::NoPrediction { .. } => "BLX-CLI-018",
            Self::NotWritten { .. } => "BLX-CLI-019",
            Self::PayloadHidden { .. } => "BLX-ACCESS-002",
            Self::NoPlan(error) => error.code(),
            Self::Refused { code, .. } => code,
        }
    }

    /// The exit code.
    pub(super) fn exit(&self) -> Exit {
        match self {
            Self::Request(error) => exit_of(error),
            Self::NoLeaderToRead => Exit::Unavailable,
            Self::Guest(error) => match **error {
                GuestError::NoOutput { .. } => Exit::NotFound,
                GuestError::NotRunning { .. } | GuestError::NoConsole { .. } => Exit::Conflict,
                GuestError::HostUnreachable { .. } => Exit::Unavailable,
            },
            Self::Usage(_) => Exit::Usage,
            Self::Unreachable { .. } | Self::Pending { .. } => Exit::Unavailable,
            Self::Refused { code, .. } => exit_of_code(code),
            Self::VmExited { .. }
            | Self::VmFailed { .. }
            | Self::VmRestarted { .. }
            | Self::NotMoved { .. }
            | Self::RolloutFailed { .. }
            | Self::RolloutCancelled { .. }
            | Self::Unhealthy { .. }
            | Self::NoLocalNode(_)
            | Self::NoPrediction { .. }
            | Self::NotWritten { .. }
            | Self::DiskNotOpened { .. }
            | Self::BadAnswer { .. } => Exit::Failed,
            Self::ChangedMeanwhile { .. } | Self::WrongState(_) => Exit::Conflict,
            Self::NoMatch { .. } | Self::NoRecord { .. } => Exit::NotFound,
            Self::PayloadHidden { .. } => Exit::Denied,
            Self::NoPlan(error) if error.exit() == Exit::CHANGES => Exit::Failed,
            Self::NoPlan(error) => error.exit(),
            Self::NoRoomYet { .. } => Exit::NoRoom,
        }
    }
}

/// The exit code for an error about volumes.
fn exit_of_code(code: &str) -> Exit {
    match code {
        "BLX-VOL-003" | "BLX-VOL-006" | "BLX-VOL-013" => Exit::NotFound,
        "BLX-IMAGE-001" => Exit::NotFound,
        "BLX-IMAGE-002" => Exit::Usage,
        "BLX-IMAGE-004" => Exit::Unavailable,
        "BLX-IMAGE-006" => Exit::Conflict,
        "BLX-VOL-008" | "BLX-IMAGE-005" => Exit::NoRoom,
        "BLX-VOL-010" | "BLX-VOL-014" => Exit::Usage,
        "BLX-VOL-001" | "BLX-VOL-002" | "BLX-VOL-004" | "BLX-VOL-005" | "BLX-VOL-007" | "BLX-VOL-009"
        | "BLX-VOL-011" | "BLX-VOL-015" => Exit::Conflict,
        _ => Exit::Failed,
    }
}

fn exit_of(error: &RequestError) -> Exit {
    match error {
        RequestError::VmNotFound { .. }
        | RequestError::HostNotFound { .. }
        | RequestError::PersonNotFound { .. } => Exit::NotFound,
        RequestError::VmExists { .. }
        | RequestError::GenerationConflict { .. }
        | RequestError::VmDeleting { .. }
        | RequestError::VmNotStopped { .. }
        | RequestError::CannotUpdate { .. }
        | RequestError::HostBusy { .. }
        | RequestError::LastHost { .. }
        | RequestError::HostNotLost { .. }
        | RequestError::IdTaken { .. }
        | RequestError::NotAVoter { .. }
        | RequestError::BelowLevel { .. } => Exit::Conflict,
        RequestError::NoHostFits { .. }
        | RequestError::TooManyVms { .. }
        | RequestError::TooManyPeople { .. }
        | RequestError::StateFull { .. } => Exit::NoRoom,
        RequestError::UnknownCaller | RequestError::RoleTooLow { .. } | RequestError::LoginInvalid => {
            Exit::Denied
        }
        RequestError::NoLeader | RequestError::Unknown { .. } | RequestError::Overloaded { .. } => {
            Exit::Unavailable
        }
        RequestError::InvalidSpec { .. } => Exit::Usage,
        RequestError::SessionExpired { .. } | RequestError::IdReused { .. } => Exit::Failed,
    }
}

const UNREACHABLE_FIX: &str = "Check that \"blixard node\" runs there, or name other members with --server.";

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request(error) => match &**error {
                // The error itself advises to retry with the same ID, but the client has done that.
                RequestError::Unknown { reason } => write!(
                    f,
                    "the change may have taken effect or not: {reason}. Run \"blixard cluster status\" to \
                     see whether there is a leader, and check the VM or host before you repeat the command."
                ),
                error => write!(f, "{error}"),
            },
            Self::NoLeaderToRead => write!(
                f,
                "{} To read a member's own copy of the state, which may be old, add --stale.",
                RequestError::NoLeader
            ),
            Self::Guest(error) => write!(f, "{error}"),
            Self::Usage(reason) | Self::WrongState(reason) => write!(f, "{reason}"),
            Self::NoPlan(error) => write!(f, "{error}"),
            Self::NoLocalNode(reason) => write!(f, "cannot start a node on this machine: {reason}"),
            Self::NoRecord { reasons } => write!(
                f,
                "no host has a record for that time: {}. Run \"blixard record status\" to see how far back \
                 the records reach.",
                reasons.join("; ")
            ),
            Self::NoPrediction { reason } => write!(f, "cannot predict what would happen: {reason}"),
            Self::NotWritten { to, reason } => {
                write!(f, "cannot write to {to}: {reason}. Write the result to another place.")
            }
            Self::NoMatch { selection } => {
                write!(f, "no VM matches {selection}. Run \"blixard vm list -o wide\" to see all VMs.")
            }
            Self::PayloadHidden { name } => {
                write!(f, "the whole spec of VM \"{name}\" needs the role operator. Ask an admin for it.")
            }
            Self::RolloutFailed { name, cause, cancelled } => {
                write!(f, "the roll-out has stopped, because VM \"{name}\" has failed: {cause}. ")?;
                if !cancelled.is_empty() {
                    write!(f, "These VMs keep their old specs: {}. ", cancelled.join(", "))?;
                }
                write!(f, "Run \"blixard vm logs {name}\", correct the file, and apply it again.")
            }
            Self::RolloutCancelled { name } => write!(
                f,
                "VM \"{name}\" keeps its old spec, because the roll-out has stopped before its turn. Run \
                 \"blixard status\" to find the VM that has failed."
            ),
            Self::Unhealthy { name, reason } => {
                write!(
                    f,
                    "VM \"{name}\" is unhealthy: {reason}. Run \"blixard vm logs {name}\" to find out why."
                )
            }
            Self::Unreachable { servers, reason } => match servers.as_slice() {
                [] => write!(f, "{reason}"),
                [_] => write!(f, "no member answers ({reason}). {UNREACHABLE_FIX}"),
                all => write!(f, "none of {} answers ({reason}). {UNREACHABLE_FIX}", all.join(", ")),
            },
            Self::Pending { what, state } => {
                write!(f, "{what} yet, and --timeout is over. The cluster continues. Current state: {state}.")
            }
            Self::VmExited { name, reason } => write!(
                f,
                "VM \"{name}\" has ended{}{reason}. Its restart policy does not restart it. Run \"blixard \
                 vm start {name}\" to start it again.",
                if reason.is_empty() { "" } else { ": " }
            ),
            Self::NoRoomYet { reason } => {
                write!(f, "{reason}. The VM waits, and starts as soon as a host can take it.")
            }
            Self::VmFailed { name, reason } => write!(
                f,
                "VM \"{name}\" does not run: {reason}. Its host tries again and again. To make it try at once, \
                 run \"blixard vm restart {name}\".",
            ),
            Self::NotMoved { name, reason } => write!(f, "VM \"{name}\" runs where it was: {reason}"),
            Self::VmRestarted { name, restarts } => write!(
                f,
                "VM \"{name}\" does not keep running: it has ended and was restarted {}. Run \"blixard vm logs \
                 {name}\" to find out why.",
                times(*restarts)
            ),
            Self::ChangedMeanwhile { name, how } => {
                write!(f, "another command has changed VM \"{name}\" while this one waited: it {how}.")
            }
            Self::DiskNotOpened { reason } => write!(f, "{reason}"),
            Self::Refused { message, .. } => write!(f, "{message}"),
            Self::BadAnswer { reason } => write!(
                f,
                "cannot interpret the server's answer: {reason}. Check that client and server have the \
                 same version."
            ),
        }
    }
}

impl From<RequestError> for CliError {
    fn from(error: RequestError) -> Self {
        Self::Request(Box::new(error))
    }
}

impl From<GuestError> for CliError {
    fn from(error: GuestError) -> Self {
        Self::Guest(Box::new(error))
    }
}

/// An error as JSON and YAML.
#[derive(Clone, Debug, Serialize)]
pub(super) struct ErrorView {
    error: ErrorBody,
}

#[derive(Clone, Debug, Serialize)]
struct ErrorBody {
    code: String,
    message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    exit_code: u8,
}

impl ErrorView {
    /// `name` is the VM or host that the command was about.
    pub(super) fn new(error: &CliError, name: Option<&str>) -> Self {
        let body = ErrorBody {
            code: error.code().to_owned(),
            message: error.to_string(),
            name: name.map(str::to_owned),
            exit_code: error.exit() as u8,
        };
        Self { error: body }
    }
}
