//! The model of a VM name as a sequential object.
//!
//! A deleted VM disappears by itself, at a time that no client learns. So after a delete the VM is "leaving,
//! or gone", and the next answer decides which.

use std::fmt;

use blixard_node::error::RequestError;
use blixard_node::ids::{Generation, VmId};
use blixard_node::request::{Read, Reply, Request, Response, VmView, Write};
use blixard_node::spec::{VmName, Wanted};

use super::{Mark, Model, Timed, Unanswered};
use crate::workload::history::{Operation, Outcome};

/// The model.
#[derive(Clone, Copy, Debug, Default)]
pub struct VmModel;

/// The identity of a VM. Identities rise and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Identity {
    /// Known from an answer.
    Known(VmId),
    /// Not known yet: newer than the newest identity that was seen under the name.
    After(Option<VmId>),
}

impl Identity {
    /// Whether this may be `vm`.
    fn may_be(self, vm: VmId) -> bool {
        match self {
            Self::Known(known) => known == vm,
            Self::After(last) => last.is_none_or(|last| vm > last),
        }
    }

    /// The newest identity that was seen.
    fn last(self) -> Option<VmId> {
        match self {
            Self::Known(vm) => Some(vm),
            Self::After(last) => last,
        }
    }
}

/// The state of the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum VmState {
    /// There is no VM.
    Absent {
        /// The newest identity that was seen.
        last: Option<VmId>,
    },
    /// There is a VM.
    Present {
        /// Its identity.
        vm: Identity,
        /// Its generation.
        generation: Generation,
        /// Whether it should run.
        wanted: Wanted,
    },
    /// A deleted VM that may be gone already.
    Leaving {
        /// Its identity.
        vm: Identity,
        /// Its generation.
        generation: Generation,
    },
}

/// An operation on the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct VmOp {
    /// The request.
    pub call: VmCall,
    /// The generation that the request insists on.
    pub expected: Option<Generation>,
    /// The answer, if there was one.
    pub seen: Option<Seen>,
}

impl fmt::Display for VmOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.call {
            VmCall::Create => "create",
            VmCall::Start => "start",
            VmCall::Stop => "stop",
            VmCall::Delete => "delete",
            VmCall::Update => "update",
            VmCall::Get => "get",
            VmCall::Move => "move",
        })?;
        self.expected.map_or(Ok(()), |expected| write!(f, " if at generation {}", expected.0))
    }
}

/// The requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum VmCall {
    /// Creates the VM, stopped.
    Create,
    /// Starts it.
    Start,
    /// Stops it.
    Stop,
    /// Deletes it.
    Delete,
    /// Gives it another spec.
    Update,
    /// Reads it.
    Get,
    /// Starts it on another host, if it runs.
    Move,
}

/// The answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Seen {
    /// The request took effect.
    Done {
        /// The VM's identity, if the answer has it.
        vm: Option<VmId>,
        /// Its generation afterwards.
        generation: Generation,
    },
    /// The VM.
    Vm {
        /// Its identity.
        vm: VmId,
        /// Its generation.
        generation: Generation,
        /// Whether it should run.
        wanted: Wanted,
        /// Whether it is being deleted.
        deleting: bool,
    },
    /// There is no such VM.
    Unknown,
    /// There is one already.
    Exists,
    /// It is being deleted.
    Deleting,
    /// It is at another generation.
    Conflict(Generation),
    /// No host has room for it.
    NoRoom,
    /// It runs, or is not known to have stopped.
    NotStopped,
    /// The cluster refuses such a VM in any state.
    NotTaken,
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Done { generation, .. } => write!(f, "done, generation {}", generation.0),
            Self::Vm { vm, generation, wanted, deleting } => {
                let state = if deleting { "deleted" } else { wanted_word(wanted) };
                write!(f, "{state}, generation {}, ID {}", generation.0, vm.0)
            }
            Self::Conflict(actual) => write!(f, "it is at generation {}", actual.0),
            Self::Unknown => f.write_str("not found"),
            Self::Exists => f.write_str("exists already"),
            Self::Deleting => f.write_str("is being deleted"),
            Self::NoRoom => f.write_str("no host has room"),
            Self::NotStopped => f.write_str("has not stopped"),
            Self::NotTaken => f.write_str("invalid spec"),
        }
    }
}

fn wanted_word(wanted: Wanted) -> &'static str {
    match wanted {
        Wanted::Running => "started",
        Wanted::Stopped => "stopped",
    }
}

impl Model for VmModel {
    type State = VmState;
    type Op = VmOp;

    fn initial(&self) -> VmState {
        VmState::Absent { last: None }
    }

    fn step(&self, state: &VmState, op: &VmOp) -> Option<VmState> {
        let Some(seen) = op.seen else { return effect(*state, op) };
        match (*state, seen) {
            (_, Seen::Unknown) => absent(*state, op.call),
            (VmState::Absent { .. } | VmState::Leaving { .. }, Seen::Done { .. })
                if op.call == VmCall::Create =>
            {
                created(last_of(*state), seen)
            }
            (VmState::Absent { .. }, Seen::NotTaken) => (op.call == VmCall::Create).then_some(*state),
            (VmState::Leaving { vm, .. }, Seen::NotTaken) => {
                (op.call == VmCall::Create).then_some(VmState::Absent { last: vm.last() })
            }
            (VmState::Absent { .. }, _) => None,
            (VmState::Present { vm, generation, wanted }, _) => present(vm, generation, wanted, op, seen),
            (VmState::Leaving { vm, generation }, _) => leaving(vm, generation, op, seen),
        }
    }

    fn only_looks(&self, op: &VmOp) -> bool {
        op.call == VmCall::Get || op.seen.is_some_and(|seen| !matches!(seen, Seen::Done { .. }))
    }

    fn is_weaker(&self, less: &VmOp, more: &VmOp) -> bool {
        less.call == more.call && less.expected.is_some() && more.expected.is_none()
    }

    fn describe(&self, state: &VmState) -> String {
        let (word, vm, generation) = match *state {
            VmState::Absent { .. } => return "absent".into(),
            VmState::Present { vm, generation, wanted } => (wanted_word(wanted), vm, generation),
            VmState::Leaving { vm, generation } => ("deleted", vm, generation),
        };
        let id = match vm {
            Identity::Known(vm) => format!(", ID {}", vm.0),
            Identity::After(_) => String::new(),
        };
        format!("{word}, generation {}{id}", generation.0)
    }

    fn mark(&self, op: &VmOp) -> Option<Mark> {
        match op.seen? {
            Seen::Vm { vm, generation, .. } => Some((vm.0, generation.0)),
            // Nothing has been seen of the created VM.
            Seen::Done { vm: Some(vm), .. } => Some((vm.0, 0)),
            _ => None,
        }
    }

    fn is_past(&self, state: &VmState, (vm, at): Mark) -> bool {
        match *state {
            VmState::Present { vm: Identity::Known(known), generation, .. }
            | VmState::Leaving { vm: Identity::Known(known), generation } => {
                (known.0, generation.0) > (vm, at)
            }
            _ => last_of(*state).is_some_and(|last| last.0 >= vm),
        }
    }

    /// Generations rise by one with each operation. A state beyond the generation that `op` has seen leads
    /// back only through the end of the VM, which was possible before, unless the end was requested at a
    /// later generation. A VM that is gone comes back only as a new one.
    fn in_reach(&self, state: &VmState, op: &VmOp, unanswered: &Unanswered<'_, VmOp>) -> bool {
        let here = matches!(state, VmState::Present { .. });
        let creates = || unanswered.kinds.iter().any(|other| other.call == VmCall::Create);
        if !here && needs_presence(op) && !creates() {
            return false;
        }
        let now = generation_of(*state);
        if let Some(Seen::Vm { vm, .. }) = op.seen
            && last_of(*state).is_some_and(|last| last > vm)
        {
            return false;
        }
        let Some(seen) = generation_seen(op) else { return true };
        // The last step may be `op` itself.
        if seen.0 > now.0 + unanswered.left + 1 {
            return false;
        }
        let ends_later = |other: &&VmOp| {
            other.call == VmCall::Delete && other.expected.is_some_and(|expected| expected >= now)
        };
        !here || now <= seen || unanswered.kinds.iter().any(ends_later)
    }
}

/// Whether the answer of `op` needs a VM that is not being deleted.
fn needs_presence(op: &VmOp) -> bool {
    match (op.call, op.seen) {
        (VmCall::Create, seen) => seen == Some(Seen::Exists),
        (VmCall::Delete, _) => false,
        (_, Some(Seen::Done { .. } | Seen::NoRoom | Seen::NotStopped | Seen::NotTaken)) => true,
        (_, Some(Seen::Vm { deleting, .. })) => !deleting,
        _ => false,
    }
}

/// The highest possible generation of the VM when `op` has this answer. None when it can be any.
fn generation_seen(op: &VmOp) -> Option<Generation> {
    match op.seen? {
        Seen::Done { generation, .. } | Seen::Vm { generation, .. } | Seen::Conflict(generation) => {
            Some(generation)
        }
        Seen::Unknown => Some(Generation(0)),
        Seen::Exists | Seen::Deleting | Seen::NoRoom | Seen::NotStopped | Seen::NotTaken => op.expected,
    }
}

/// The effect of an operation without an answer.
fn effect(state: VmState, op: &VmOp) -> Option<VmState> {
    match (state, op.call) {
        (VmState::Absent { .. } | VmState::Leaving { .. }, VmCall::Create) => {
            let vm = Identity::After(last_of(state));
            Some(VmState::Present { vm, generation: Generation(1), wanted: Wanted::Stopped })
        }
        (VmState::Present { generation, .. }, _)
            if op.expected.is_some_and(|expected| expected != generation) =>
        {
            None
        }
        (VmState::Present { vm, generation, wanted }, call) => changed(vm, generation, wanted, call),
        _ => None,
    }
}

/// The state after a change. None when the call changes nothing.
fn changed(vm: Identity, generation: Generation, wanted: Wanted, call: VmCall) -> Option<VmState> {
    let next = Generation(generation.0 + 1);
    match (call, wanted) {
        // A VM that should run may have ended, which no answer shows. Then a start changes the generation,
        // too.
        (VmCall::Start, _) => Some(VmState::Present { vm, generation: next, wanted: Wanted::Running }),
        (VmCall::Move, Wanted::Running) => Some(VmState::Present { vm, generation: next, wanted }),
        (VmCall::Stop, Wanted::Running) => {
            Some(VmState::Present { vm, generation: next, wanted: Wanted::Stopped })
        }
        (VmCall::Delete, _) => Some(VmState::Leaving { vm, generation: next }),
        (VmCall::Update, Wanted::Stopped) => Some(VmState::Present { vm, generation: next, wanted }),
        _ => None,
    }
}

fn absent(state: VmState, call: VmCall) -> Option<VmState> {
    let gone = !matches!(state, VmState::Present { .. }) && call != VmCall::Create;
    gone.then_some(VmState::Absent { last: last_of(state) })
}

fn created(last: Option<VmId>, seen: Seen) -> Option<VmState> {
    let Seen::Done { vm, generation } = seen else { return None };
    let fresh = generation == Generation(1) && vm.is_none_or(|vm| Identity::After(last).may_be(vm));
    let vm = vm.map_or(Identity::After(last), Identity::Known);
    fresh.then_some(VmState::Present { vm, generation, wanted: Wanted::Stopped })
}

fn present(vm: Identity, generation: Generation, wanted: Wanted, op: &VmOp, seen: Seen) -> Option<VmState> {
    let same = VmState::Present { vm, generation, wanted };
    if op.expected.is_some_and(|expected| expected != generation) {
        return (seen == Seen::Conflict(generation)).then_some(same);
    }
    match (op.call, seen) {
        (VmCall::Create, Seen::Exists) => Some(same),
        (VmCall::Get, Seen::Vm { vm: id, generation: at, wanted: want, deleting: false }) => {
            let fits = vm.may_be(id) && at == generation && want == wanted;
            fits.then_some(VmState::Present { vm: Identity::Known(id), generation, wanted })
        }
        // A stopped VM may still be assigned, which no answer shows.
        (VmCall::Update, Seen::NotStopped) => Some(same),
        // A VM keeps its local volume, which no answer shows.
        (VmCall::Update, Seen::NotTaken) => (wanted == Wanted::Stopped).then_some(same),
        (VmCall::Update, Seen::Done { generation: told, .. }) if wanted == Wanted::Stopped => {
            // A spec that the VM has already changes nothing.
            let after = VmState::Present { vm, generation: told, wanted };
            let next = Generation(generation.0 + 1);
            (told == generation || told == next).then_some(after)
        }
        // A started VM may have ended and lost its host, which no answer shows. The model of the state knows.
        (VmCall::Start, Seen::NoRoom) => Some(same),
        (VmCall::Move, Seen::NoRoom) => (wanted == Wanted::Running).then_some(same),
        // The host that it names is no member.
        (VmCall::Move, Seen::NotTaken) => Some(same),
        // It may have ended, or be there already, which no answer shows.
        (VmCall::Move, Seen::Done { generation: told, .. }) if told == generation => Some(same),
        (VmCall::Start, Seen::Done { generation: told, .. })
            if wanted == Wanted::Running && told == generation =>
        {
            Some(same)
        }
        (
            VmCall::Start | VmCall::Stop | VmCall::Delete | VmCall::Move,
            Seen::Done { generation: told, .. },
        ) => {
            let after = changed(vm, generation, wanted, op.call).unwrap_or(same);
            (generation_of(after) == told).then_some(after)
        }
        _ => None,
    }
}

/// The answers that show a deleted VM that is not gone yet.
fn leaving(vm: Identity, generation: Generation, op: &VmOp, seen: Seen) -> Option<VmState> {
    let same = VmState::Leaving { vm, generation };
    if op.expected.is_some_and(|expected| expected != generation) {
        return (seen == Seen::Conflict(generation)).then_some(same);
    }
    match (op.call, seen) {
        (VmCall::Create | VmCall::Start | VmCall::Stop | VmCall::Update | VmCall::Move, Seen::Deleting) => {
            Some(same)
        }
        (VmCall::Delete, Seen::Done { generation: told, .. }) => (told == generation).then_some(same),
        (VmCall::Get, Seen::Vm { vm: id, generation: at, deleting: true, wanted: Wanted::Stopped }) => {
            let fits = vm.may_be(id) && at == generation;
            fits.then_some(VmState::Leaving { vm: Identity::Known(id), generation })
        }
        _ => None,
    }
}

fn generation_of(state: VmState) -> Generation {
    match state {
        VmState::Absent { .. } => Generation(0),
        VmState::Present { generation, .. } | VmState::Leaving { generation, .. } => generation,
    }
}

/// The newest identity that was seen.
fn last_of(state: VmState) -> Option<VmId> {
    match state {
        VmState::Absent { last } => last,
        VmState::Present { vm, .. } | VmState::Leaving { vm, .. } => vm.last(),
    }
}

/// A client's operation as an operation of the model, with the VM's name. None if it does not concern a single
/// VM, was refused without effect, or is a read without an answer.
///
/// # Errors
/// The request cannot have such an answer.
pub fn from_operation(operation: &Operation) -> Result<Option<(VmName, Timed<VmOp>)>, String> {
    let (name, call, expected) = match &operation.request {
        Request::Write { write, .. } => match write {
            Write::CreateVm { name, .. } => (name, VmCall::Create, None),
            Write::StartVm { name, generation } => (name, VmCall::Start, *generation),
            Write::StopVm { name, generation } => (name, VmCall::Stop, *generation),
            Write::DeleteVm { name, generation, .. } => (name, VmCall::Delete, *generation),
            Write::UpdateVm { name, generation, .. } => (name, VmCall::Update, *generation),
            Write::MoveVm { name, generation, .. } => (name, VmCall::Move, *generation),
            // These go to VMs without a history. The checkers of answers and revisions cover them.
            Write::ApplyVm { .. }
            | Write::PauseVm { .. }
            | Write::CordonHost { .. }
            | Write::RemoveHost { .. }
            | Write::MarkHostLost { .. }
            | Write::SetRecoveryKey { .. }
            | Write::ChooseVolumes { .. }
            | Write::Grant { .. }
            | Write::Revoke { .. }
            | Write::LogIn { .. } => return Ok(None),
        },
        Request::Read {
            read: Read::GetVm { name },
            consistency: blixard_node::request::Consistency::Linearizable,
        } => (name, VmCall::Get, None),
        Request::Read { .. } | Request::TransferLeader { .. } | Request::Backup { .. } => return Ok(None),
    };
    let seen = match &operation.outcome {
        Outcome::Refused => return Ok(None),
        Outcome::Unknown if call == VmCall::Get => return Ok(None),
        // An earlier attempt may arrive after the level has risen.
        Outcome::Unknown | Outcome::Answered(Err(RequestError::BelowLevel { .. })) => None,
        Outcome::Answered(reply) => Some(seen_in(call, reply)?),
    };
    let returned = seen.map(|_| operation.ended.order);
    let op = VmOp { call, expected, seen };
    Ok(Some((name.clone(), Timed { op, invoked: operation.invoked.order, returned })))
}

fn seen_in(call: VmCall, reply: &Reply) -> Result<Seen, String> {
    Ok(match reply {
        Ok(Response::Written { revision, generation }) => {
            let vm = (call == VmCall::Create).then_some(VmId(revision.0));
            Seen::Done { vm, generation: *generation }
        }
        Ok(Response::Vm { vm, .. }) if call == VmCall::Get => seen_vm(vm),
        Err(RequestError::VmNotFound { .. }) => Seen::Unknown,
        Err(RequestError::VmExists { .. }) => Seen::Exists,
        Err(RequestError::VmDeleting { .. }) => Seen::Deleting,
        Err(RequestError::GenerationConflict { actual, .. }) => Seen::Conflict(*actual),
        Err(RequestError::NoHostFits { .. }) => Seen::NoRoom,
        Err(RequestError::VmNotStopped { .. }) => Seen::NotStopped,
        Err(RequestError::HostNotFound { .. }) if call == VmCall::Move => Seen::NotTaken,
        Err(
            RequestError::InvalidSpec { .. }
            | RequestError::TooManyVms { .. }
            | RequestError::StateFull { .. },
        ) => Seen::NotTaken,
        Ok(_) => return Err(format!("answered the request {call:?} with a result of another request")),
        Err(error) => return Err(format!("answered the request {call:?} with the error \"{error}\"")),
    })
}

fn seen_vm(view: &VmView) -> Seen {
    Seen::Vm { vm: view.id, generation: view.generation, wanted: view.wanted, deleting: view.deleting }
}
