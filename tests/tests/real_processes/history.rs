//! The requests and answers of all clients, and the check that the answers are possible.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use blixard_node::ids::{Generation, Revision, VmId};
use blixard_node::request::{Request, Response, VmView, Write};
use blixard_node::spec::{VmName, Wanted};
use blixard_node::time::Time;
use blixard_sim::checkers::linearizability::vm::{VmModel, VmOp, from_operation};
use blixard_sim::checkers::linearizability::{Limits, Timed, check_all};
use blixard_sim::workload::history::{Moment, Operation, Outcome, revision_of};

use super::processes::boot_time;

/// A record shared by all clients.
#[derive(Debug, Default)]
pub(crate) struct History {
    moments: AtomicU64,
    /// The highest revision in any answer.
    highest: AtomicU64,
    operations: Mutex<Vec<Operation>>,
}

impl History {
    /// The next moment. All clients share one counter, so moments are in the order of real time.
    fn moment(&self) -> Moment {
        let at = Time(u64::try_from(boot_time().as_nanos()).unwrap());
        Moment { at, order: self.moments.fetch_add(1, Ordering::SeqCst) + 1 }
    }

    /// The moment of a new request, and the lowest revision that its answer may have.
    pub(crate) fn invoke(&self) -> (Moment, Revision) {
        let floor = Revision(self.highest.load(Ordering::SeqCst));
        (self.moment(), floor)
    }

    /// Records a request whose client has an answer or has given up.
    pub(crate) fn end(
        &self,
        client: usize,
        request: Request,
        invoked: Moment,
        floor: Revision,
        attempts: u32,
        outcome: Outcome,
    ) {
        let ended = self.moment();
        if let Outcome::Answered(reply) = &outcome
            && let Some(revision) = revision_of(reply)
        {
            self.highest.fetch_max(revision.0, Ordering::SeqCst);
        }
        let operation = Operation { client, request, invoked, ended, floor, attempts, outcome };
        self.operations.lock().unwrap_or_else(PoisonError::into_inner).push(operation);
    }

    pub(crate) fn operations(&self) -> Vec<Operation> {
        self.operations.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Numbers of what was checked in a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checked {
    /// Number of operations by outcome.
    pub(crate) outcomes: BTreeMap<&'static str, usize>,
    /// Operations that were checked for linearizability.
    pub(crate) linearized: usize,
    /// VMs in answers that were compared with the state at the answer's revision.
    pub(crate) compared: usize,
    /// Number of repeated attempts.
    pub(crate) repeats: u32,
}

/// Checks a history.
///
/// # Errors
/// The first answer that is impossible.
pub(crate) fn check(operations: &[Operation]) -> Result<Checked, String> {
    let mut checked = Checked::default();
    for operation in operations {
        *checked.outcomes.entry(operation.outcome.name()).or_default() += 1;
        checked.repeats += operation.attempts - 1;
        real_time(operation)?;
    }
    checked.linearized = linearizable(operations)?;
    checked.compared = answers_match_revisions(operations)?;
    Ok(checked)
}

/// A request that begins after an answer must see the answer's revision or a later one.
fn real_time(operation: &Operation) -> Result<(), String> {
    let Outcome::Answered(reply) = &operation.outcome else { return Ok(()) };
    match revision_of(reply) {
        Some(revision) if revision < operation.floor => {
            let floor = operation.floor;
            Err(format!("answer of {revision}, but an earlier answer was of {floor}: {operation:?}"))
        }
        _ => Ok(()),
    }
}

fn linearizable(operations: &[Operation]) -> Result<usize, String> {
    let mut histories: BTreeMap<VmName, Vec<Timed<VmOp>>> = BTreeMap::new();
    for operation in operations {
        if let Some((name, timed)) = from_operation(operation)? {
            histories.entry(name).or_default().push(timed);
        }
    }
    let slices = histories.iter().map(|(name, history)| (name, history.as_slice()));
    check_all(&VmModel, slices, Limits::default())
        .map_err(|(name, verdict)| format!("{name}: {verdict:?} in {:#?}", histories[name]))?;
    Ok(histories.values().map(Vec::len).sum())
}

/// The state of a VM after a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Facts {
    id: VmId,
    generation: Generation,
    wanted: Wanted,
    deleting: bool,
}

/// The state of each VM at each revision that has changed it.
type Timeline = BTreeMap<VmName, BTreeMap<Revision, Facts>>;

/// Every answer must show VMs as they were at its revision. Their states follow from the
/// acknowledged writes. VMs with writes of unknown outcome are skipped.
fn answers_match_revisions(operations: &[Operation]) -> Result<usize, String> {
    let (timeline, unsure) = timeline(operations)?;
    let mut compared = 0;
    for operation in operations {
        let Outcome::Answered(Ok(response)) = &operation.outcome else { continue };
        let (revision, shown, all) = match response {
            Response::Vm { revision, vm } => (*revision, std::slice::from_ref(&**vm), false),
            Response::Vms { revision, vms, .. } => (*revision, vms.as_slice(), true),
            _ => continue,
        };
        let shown: BTreeMap<&VmName, Facts> = shown.iter().map(|vm| (&vm.name, facts(vm))).collect();
        for (name, facts) in shown.iter().filter(|(name, _)| !unsure.contains(**name)) {
            compared += 1;
            let is = at(&timeline, name, revision);
            if is != Some(*facts) {
                return Err(format!("{name} was {is:?} at {revision}, not {facts:?}: {operation:?}"));
            }
        }
        for name in timeline.keys().filter(|name| all && !unsure.contains(*name) && !shown.contains_key(name))
        {
            // A VM that is being deleted disappears at a revision that no client knows.
            if at(&timeline, name, revision).is_some_and(|facts| !facts.deleting) {
                return Err(format!("{name} is missing in the list of {revision}: {operation:?}"));
            }
        }
    }
    Ok(compared)
}

fn at(timeline: &Timeline, name: &VmName, revision: Revision) -> Option<Facts> {
    timeline.get(name)?.range(..=revision).next_back().map(|(_, facts)| *facts)
}

fn facts(vm: &VmView) -> Facts {
    Facts { id: vm.id, generation: vm.generation, wanted: vm.wanted, deleting: vm.deleting }
}

/// The states that follow from all acknowledged writes, and the VMs with writes of unknown outcome.
fn timeline(operations: &[Operation]) -> Result<(Timeline, BTreeSet<VmName>), String> {
    let mut writes = BTreeMap::new();
    let mut unsure = BTreeSet::new();
    for operation in operations {
        let Request::Write { write, .. } = &operation.request else { continue };
        let Some(name) = name_of(write) else { continue };
        match &operation.outcome {
            Outcome::Answered(Ok(Response::Written { revision, generation })) => {
                let other = writes.insert(*revision, (name.clone(), write, *generation));
                if let Some(other) = other {
                    return Err(format!("two writes at {revision}: {other:?} and {write:?}"));
                }
            }
            Outcome::Unknown => {
                unsure.insert(name.clone());
            }
            _ => {}
        }
    }
    let mut timeline = Timeline::new();
    for (revision, (name, write, generation)) in writes {
        let states = timeline.entry(name).or_default();
        let before = states.last_key_value().map(|(_, facts)| *facts);
        let id = before.map_or(VmId(revision.0), |facts| facts.id);
        let after = match write {
            Write::CreateVm { .. } => {
                let id = VmId(revision.0);
                Facts { id, generation, wanted: Wanted::Stopped, deleting: false }
            }
            Write::StartVm { .. } => Facts { id, generation, wanted: Wanted::Running, deleting: false },
            Write::StopVm { .. } => Facts { id, generation, wanted: Wanted::Stopped, deleting: false },
            _ => Facts { id, generation, wanted: Wanted::Stopped, deleting: true },
        };
        states.insert(revision, after);
    }
    Ok((timeline, unsure))
}

fn name_of(write: &Write) -> Option<&VmName> {
    match write {
        Write::CreateVm { name, .. }
        | Write::StartVm { name, .. }
        | Write::StopVm { name, .. }
        | Write::DeleteVm { name, .. } => Some(name),
        _ => None,
    }
}

mod tests {
    use std::sync::Arc;

    use blixard_node::error::RequestError;
    use blixard_node::ids::{ClientId, Epoch, NodeId, RequestId};
    use blixard_node::request::Reply;
    use blixard_node::spec::{Phase, VmSpec};
    use blixard_node::time::WallMs;

    use super::super::client::{get, list, spec};
    use super::*;

    fn name() -> VmName {
        VmName::new("web").unwrap()
    }

    fn shown(generation: u64) -> VmView {
        let spec: Arc<VmSpec> = Arc::new(spec("x"));
        VmView {
            health: None,
            address: None,
            rollout: None,
            paused: false,
            id: VmId(10),
            name: name(),
            spec,
            generation: Generation(generation),
            wanted: Wanted::Stopped,
            deleting: false,
            assigned: Some((NodeId(1), Epoch(1))),
            phase: Phase::Stopped,
            reason: String::new(),
            since: WallMs(0),
            restarts: 0,
            observed_generation: Generation(generation),
            artifact: None,
            last_host: None,
            volumes_on: None,
            lacks: Vec::new(),
        }
    }

    /// A history in which a VM is created at revision 10, followed by these requests and replies.
    fn history(requests: &[(Request, Reply)]) -> Vec<Operation> {
        let id = RequestId { client: ClientId(1), sequence: 1, born: Revision(0) };
        let create = Write::CreateVm { name: name(), spec: Arc::new(spec("x")) };
        let written = Response::Written { revision: Revision(10), generation: Generation(1) };
        let history = History::default();
        let create = (Request::Write { id, write: create }, Ok(written));
        for (request, reply) in [create].into_iter().chain(requests.iter().cloned()) {
            let (invoked, floor) = history.invoke();
            history.end(0, request, invoked, floor, 1, Outcome::Answered(reply));
        }
        history.operations()
    }

    #[test]
    fn impossible_answers_are_found() {
        let seen = |at, generation| Response::Vm { revision: Revision(at), vm: Box::new(shown(generation)) };
        let listed = |at, vms| Ok(Response::Vms { revision: Revision(at), vms, next: None });
        let good = history(&[(get(name()), Ok(seen(10, 1))), (list(), listed(12, vec![shown(1)]))]);
        let checked = check(&good).unwrap();
        assert_eq!((checked.linearized, checked.compared), (2, 2));

        let gone = Err(RequestError::VmNotFound { name: name() });
        let wrong = [
            ("a lost VM", (get(name()), gone)),
            ("a newer generation", (get(name()), Ok(seen(10, 2)))),
            ("an older revision", (list(), listed(9, vec![]))),
            ("a missing VM", (list(), listed(12, vec![]))),
            ("a newer generation in a list", (list(), listed(12, vec![shown(2)]))),
        ];
        for (what, answer) in wrong {
            assert!(check(&history(&[answer])).is_err(), "{what} is not found");
        }
    }
}
