//! Conversions between errors and gRPC statuses.
//!
//! The details of a status are a `google.rpc.Status`, as for all gRPC servers. It contains an
//! [`ErrorDetail`](crate::v1::ErrorDetail).

use blixard_node::error::RequestError;
use blixard_node::ids::{Generation, NodeId, Revision};
use blixard_node::level::Level;
use blixard_node::spec::VmName;
use prost::Message as _;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

use crate::convert::BadMessage;
use crate::v1::{ErrorDetail, HostRejection, UserRole};

/// Metadata key of the stable error code.
pub const CODE_KEY: &str = "blixard-code";

const DETAIL_TYPE: &str = "type.googleapis.com/blixard.v1.ErrorDetail";

/// `google.rpc.Status`.
#[derive(Clone, PartialEq, prost::Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

/// `google.protobuf.Any`.
#[derive(Clone, PartialEq, prost::Message)]
struct Any {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// The gRPC status of a request error.
#[must_use]
pub fn status(error: &RequestError) -> Status {
    with_detail(grpc_code(error), detail(error))
}

/// An error of a call for a VM's output or console. Other errors are [`RequestError`]s.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GuestError {
    /// The VM does not run, so it has no console.
    #[error("VM {name} does not run: it is {stands}")]
    NotRunning {
        /// The VM.
        name: VmName,
        /// Its phase, the reason, and the fix if there is one.
        stands: String,
    },
    /// The VM has not run yet, or its output is no longer kept.
    #[error("there is no output of VM {name}{}: {}", on(.node), why(.node))]
    NoOutput {
        /// The VM.
        name: VmName,
        /// Its last host, if it has had one.
        node: Option<NodeId>,
    },
    /// The VM's host does not answer.
    #[error("node {node}, the host of VM {name}, cannot be reached ({reason}); run `blixard cluster status` to see its state", node = .node.0)]
    HostUnreachable {
        /// The VM.
        name: VmName,
        /// Its host.
        node: NodeId,
        /// The error.
        reason: String,
    },
    /// The hypervisor, or the version that started the VM, does not support consoles.
    #[error("VM {name} has no console{}; run `blixard vm logs {name}` to see its output", on(.node))]
    NoConsole {
        /// The VM.
        name: VmName,
        /// Its host.
        node: Option<NodeId>,
    },
}

fn on(node: &Option<NodeId>) -> String {
    node.map(|node| format!(" on node {}", node.0)).unwrap_or_default()
}

fn why(node: &Option<NodeId>) -> &'static str {
    match node {
        Some(_) => "output is kept on a VM's last host, until it is started again",
        None => "it has not run yet",
    }
}

impl GuestError {
    /// The stable code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::NotRunning { .. } => "BLX-VM-010",
            Self::NoOutput { .. } => "BLX-VM-011",
            Self::HostUnreachable { .. } => "BLX-VM-012",
            Self::NoConsole { .. } => "BLX-VM-013",
        }
    }

    /// Its gRPC status.
    #[must_use]
    pub fn status(&self) -> Status {
        let (code, name, node, reason) = match self {
            Self::NotRunning { name, stands } => (Code::FailedPrecondition, name, None, stands.as_str()),
            Self::NoOutput { name, node } => (Code::NotFound, name, *node, ""),
            // Not UNAVAILABLE, because the asked member is available.
            Self::HostUnreachable { name, node, reason } => {
                (Code::FailedPrecondition, name, Some(*node), reason.as_str())
            }
            Self::NoConsole { name, node } => (Code::FailedPrecondition, name, *node, ""),
        };
        let detail = ErrorDetail {
            code: self.code().into(),
            message: self.to_string(),
            no_effect: true,
            vm: name.to_string(),
            node: node.map_or(0, |node| node.0),
            reason: reason.into(),
            ..ErrorDetail::default()
        };
        with_detail(code, detail)
    }
}

/// The guest error of a failed call, if it is one.
#[must_use]
pub fn guest_error(status: &Status) -> Option<GuestError> {
    let detail = error_detail(status)?;
    let name = VmName::new(detail.vm).ok()?;
    let node = Some(NodeId(detail.node)).filter(|node| node.0 != 0);
    Some(match detail.code.as_str() {
        "BLX-VM-010" => GuestError::NotRunning { name, stands: detail.reason },
        "BLX-VM-011" => GuestError::NoOutput { name, node },
        "BLX-VM-012" => GuestError::HostUnreachable { name, node: node?, reason: detail.reason },
        "BLX-VM-013" => GuestError::NoConsole { name, node },
        _ => return None,
    })
}

/// The gRPC status of an error that only has a stable code and a message.
#[must_use]
pub fn refusal(grpc_code: Code, code: &str, message: String) -> Status {
    with_detail(
        grpc_code,
        ErrorDetail { code: code.into(), message, no_effect: true, ..ErrorDetail::default() },
    )
}

/// The same for a call that may have had an effect.
#[must_use]
pub fn failure(grpc_code: Code, code: &str, message: String) -> Status {
    with_detail(grpc_code, ErrorDetail { code: code.into(), message, ..ErrorDetail::default() })
}

/// The gRPC status for an invalid message.
#[must_use]
pub fn bad_message(error: &BadMessage) -> Status {
    let detail = ErrorDetail {
        code: BadMessage::CODE.into(),
        message: error.to_string(),
        no_effect: true,
        reason: error.reason.clone(),
        ..ErrorDetail::default()
    };
    with_detail(Code::InvalidArgument, detail)
}

fn with_detail(code: Code, detail: ErrorDetail) -> Status {
    let message = detail.message.clone();
    let mut metadata = MetadataMap::new();
    if let Ok(value) = MetadataValue::try_from(detail.code.as_str()) {
        metadata.insert(CODE_KEY, value);
    }
    let any = Any { type_url: DETAIL_TYPE.into(), value: detail.encode_to_vec() };
    let details = RpcStatus { code: code as i32, message: message.clone(), details: vec![any] };
    Status::with_details_and_metadata(code, message, details.encode_to_vec().into(), metadata)
}

/// The details of a failed call, if the error comes from Blixard.
#[must_use]
pub fn error_detail(status: &Status) -> Option<ErrorDetail> {
    let details = RpcStatus::decode(status.details()).ok()?;
    let any = details.details.iter().find(|any| any.type_url == DETAIL_TYPE)?;
    ErrorDetail::decode(any.value.as_slice()).ok()
}

/// The request error of a failed call. `None` for other errors, such as those of the connection or
/// of newer versions.
#[must_use]
pub fn request_error(status: &Status) -> Option<RequestError> {
    from_detail(error_detail(status)?)
}

fn grpc_code(error: &RequestError) -> Code {
    match error {
        RequestError::VmExists { .. } | RequestError::IdTaken { .. } => Code::AlreadyExists,
        RequestError::VmNotFound { .. }
        | RequestError::HostNotFound { .. }
        | RequestError::PersonNotFound { .. } => Code::NotFound,
        RequestError::GenerationConflict { .. } => Code::Aborted,
        RequestError::InvalidSpec { .. } | RequestError::IdReused { .. } => Code::InvalidArgument,
        RequestError::VmDeleting { .. }
        | RequestError::VmNotStopped { .. }
        | RequestError::CannotUpdate { .. }
        | RequestError::HostBusy { .. }
        | RequestError::LastHost { .. }
        | RequestError::HostNotLost { .. }
        | RequestError::NotAVoter { .. }
        | RequestError::BelowLevel { .. }
        | RequestError::SessionExpired { .. } => Code::FailedPrecondition,
        RequestError::NoHostFits { .. }
        | RequestError::TooManyVms { .. }
        | RequestError::StateFull { .. }
        | RequestError::TooManyPeople { .. }
        | RequestError::Overloaded { .. } => Code::ResourceExhausted,
        RequestError::UnknownCaller | RequestError::LoginInvalid => Code::Unauthenticated,
        RequestError::RoleTooLow { .. } => Code::PermissionDenied,
        RequestError::NoLeader => Code::Unavailable,
        // Not UNAVAILABLE, because a generic client would then repeat the request without its ID.
        RequestError::Unknown { .. } => Code::Unknown,
    }
}

fn detail(error: &RequestError) -> ErrorDetail {
    let mut detail = ErrorDetail {
        code: error.code().into(),
        message: error.to_string(),
        transient: error.is_transient(),
        no_effect: error.had_no_effect(),
        ..ErrorDetail::default()
    };
    match error {
        RequestError::VmExists { name }
        | RequestError::VmNotFound { name }
        | RequestError::VmDeleting { name }
        | RequestError::VmNotStopped { name } => detail.vm = name.to_string(),
        RequestError::CannotUpdate { name, reason } => {
            (detail.vm, detail.reason) = (name.to_string(), reason.clone());
        }
        RequestError::GenerationConflict { name, expected, actual } => {
            detail.vm = name.to_string();
            detail.expected_generation = expected.0;
            detail.actual_generation = actual.0;
        }
        RequestError::NoHostFits { name, hosts } => {
            detail.vm = name.to_string();
            detail.hosts = hosts
                .iter()
                .map(|(node, reason)| HostRejection { node: node.0, reason: reason.clone() })
                .collect();
        }
        RequestError::InvalidSpec { reason } | RequestError::Unknown { reason } => {
            detail.reason.clone_from(reason);
        }
        RequestError::TooManyVms { max } | RequestError::TooManyPeople { max } => detail.count = *max,
        RequestError::StateFull { name, max } => {
            detail.vm = name.to_string();
            detail.count = *max;
        }
        RequestError::HostNotFound { node }
        | RequestError::LastHost { node }
        | RequestError::HostNotLost { node }
        | RequestError::IdTaken { node }
        | RequestError::NotAVoter { node } => detail.node = node.0,
        RequestError::HostBusy { node, vms } => {
            detail.node = node.0;
            detail.count = *vms;
        }
        RequestError::SessionExpired { floor } => detail.floor_revision = floor.0,
        RequestError::IdReused { sequence } => detail.sequence = *sequence,
        RequestError::NoLeader | RequestError::UnknownCaller | RequestError::LoginInvalid => {}
        RequestError::PersonNotFound { name } => detail.person = name.to_string(),
        RequestError::RoleTooLow { name, role, needs } => {
            detail.person.clone_from(name);
            (detail.role, detail.needs_role) = (UserRole::from(*role).into(), UserRole::from(*needs).into());
        }
        RequestError::Overloaded { what, max } => {
            detail.reason.clone_from(what);
            detail.count = *max;
        }
        RequestError::BelowLevel { what, needs, level, held_back_by } => {
            detail.reason.clone_from(what);
            (detail.needs_level, detail.level) = (needs.0, level.0);
            detail.hosts = held_back_by
                .iter()
                .map(|node| HostRejection { node: node.0, reason: format!("speaks less than level {needs}") })
                .collect();
        }
    }
    detail
}

fn from_detail(detail: ErrorDetail) -> Option<RequestError> {
    let name = || VmName::new(detail.vm.clone()).ok();
    let node = NodeId(detail.node);
    Some(match detail.code.as_str() {
        "BLX-VM-001" => RequestError::VmExists { name: name()? },
        "BLX-VM-002" => RequestError::VmNotFound { name: name()? },
        "BLX-VM-003" => RequestError::GenerationConflict {
            name: name()?,
            expected: Generation(detail.expected_generation),
            actual: Generation(detail.actual_generation),
        },
        "BLX-VM-004" => RequestError::VmDeleting { name: name()? },
        "BLX-VM-005" => {
            let name = name()?;
            let hosts = detail.hosts.into_iter().map(|host| (NodeId(host.node), host.reason)).collect();
            RequestError::NoHostFits { name, hosts }
        }
        "BLX-VM-006" => RequestError::InvalidSpec { reason: detail.reason },
        "BLX-VM-007" => RequestError::TooManyVms { max: detail.count },
        "BLX-VM-008" => RequestError::VmNotStopped { name: name()? },
        "BLX-VM-014" => RequestError::CannotUpdate { name: name()?, reason: detail.reason },
        "BLX-VM-009" => RequestError::StateFull { name: name()?, max: detail.count },
        "BLX-HOST-001" => RequestError::HostNotFound { node },
        "BLX-HOST-002" => RequestError::HostBusy { node, vms: detail.count },
        "BLX-HOST-003" => RequestError::LastHost { node },
        "BLX-HOST-004" => RequestError::IdTaken { node },
        "BLX-HOST-005" => RequestError::NotAVoter { node },
        "BLX-HOST-006" => RequestError::HostNotLost { node },
        "BLX-REQ-001" => RequestError::SessionExpired { floor: Revision(detail.floor_revision) },
        "BLX-REQ-002" => RequestError::IdReused { sequence: detail.sequence },
        "BLX-REQ-003" => RequestError::NoLeader,
        "BLX-REQ-004" => RequestError::Unknown { reason: detail.reason },
        "BLX-REQ-005" => RequestError::Overloaded { what: detail.reason, max: detail.count },
        "BLX-REQ-006" => RequestError::BelowLevel {
            what: detail.reason,
            needs: Level(detail.needs_level),
            level: Level(detail.level),
            held_back_by: detail.hosts.into_iter().map(|host| NodeId(host.node)).collect(),
        },
        "BLX-ACCESS-001" => RequestError::UnknownCaller,
        "BLX-ACCESS-002" => RequestError::RoleTooLow {
            role: detail.role().try_into().ok()?,
            needs: detail.needs_role().try_into().ok()?,
            name: detail.person,
        },
        "BLX-ACCESS-003" => RequestError::PersonNotFound { name: detail.person.parse().ok()? },
        "BLX-ACCESS-004" => RequestError::TooManyPeople { max: detail.count },
        "BLX-ACCESS-005" => RequestError::LoginInvalid,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn every_error() -> Vec<RequestError> {
        use blixard_node::access::UserRole::{Admin, Viewer};

        let name = || VmName::new("web").expect("a name");
        let node = NodeId(3);
        vec![
            RequestError::VmExists { name: name() },
            RequestError::VmNotFound { name: name() },
            RequestError::GenerationConflict { name: name(), expected: Generation(2), actual: Generation(5) },
            RequestError::VmDeleting { name: name() },
            RequestError::VmNotStopped { name: name() },
            RequestError::CannotUpdate { name: name(), reason: "it moves".into() },
            RequestError::NoHostFits { name: name(), hosts: vec![(node, "needs 2 vcpus, 1 free".into())] },
            RequestError::InvalidSpec { reason: "vcpus is 0".into() },
            RequestError::TooManyVms { max: 10 },
            RequestError::StateFull { name: name(), max: 10 },
            RequestError::HostNotFound { node },
            RequestError::HostBusy { node, vms: 4 },
            RequestError::LastHost { node },
            RequestError::IdTaken { node },
            RequestError::NotAVoter { node },
            RequestError::HostNotLost { node },
            RequestError::SessionExpired { floor: Revision(99) },
            RequestError::IdReused { sequence: 7 },
            RequestError::NoLeader,
            RequestError::Unknown { reason: "the leader changed".into() },
            RequestError::Overloaded { what: "the queue".into(), max: 4_096 },
            RequestError::BelowLevel {
                what: "a reason for a cordon".into(),
                needs: Level(2),
                level: Level(1),
                held_back_by: vec![node],
            },
            RequestError::UnknownCaller,
            RequestError::RoleTooLow { name: "alice".into(), role: Viewer, needs: Admin },
            RequestError::PersonNotFound { name: "alice".parse().expect("a name") },
            RequestError::TooManyPeople { max: 5 },
            RequestError::LoginInvalid,
        ]
    }

    #[test]
    fn request_errors_survive_the_conversion() {
        let mut codes = std::collections::BTreeSet::new();
        for error in every_error() {
            let status = status(&error);
            assert_eq!(request_error(&status).as_ref(), Some(&error));
            assert_eq!(status.message(), error.to_string());
            assert_eq!(
                status.metadata().get(CODE_KEY).and_then(|code| code.to_str().ok()),
                Some(error.code())
            );
            let detail = error_detail(&status).expect("a detail");
            assert_eq!((detail.transient, detail.no_effect), (error.is_transient(), error.had_no_effect()));
            assert!(codes.insert(error.code()), "{} is used twice", error.code());
        }
        assert_eq!(codes.len(), 27, "an error is missing");
    }

    #[test]
    fn guest_errors_survive_the_conversion() {
        let name = || VmName::new("web").expect("a name");
        let node = Some(NodeId(3));
        let errors = [
            GuestError::NotRunning { name: name(), stands: "stopped".into() },
            GuestError::NoOutput { name: name(), node },
            GuestError::NoOutput { name: name(), node: None },
            GuestError::HostUnreachable { name: name(), node: NodeId(3), reason: "refused".into() },
            GuestError::NoConsole { name: name(), node },
        ];
        for error in errors {
            let status = error.status();
            assert_eq!(guest_error(&status).as_ref(), Some(&error));
            assert_eq!(request_error(&status), None);
            assert_eq!(status.message(), error.to_string());
        }
        assert_eq!(guest_error(&super::status(&RequestError::VmNotFound { name: name() })), None);
    }

    #[test]
    fn status_of_another_program_is_not_a_request_error() {
        assert_eq!(request_error(&Status::unavailable("connection refused")), None);
        let garbled =
            Status::with_details(Code::Internal, "x", bytes::Bytes::from_static(&[0xff, 0xff, 0xff]));
        assert_eq!(request_error(&garbled), None);
    }
}
