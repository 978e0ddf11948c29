//! Lists: a node makes only so many in one turn. No workload reaches that limit, so a copy of a node gets the requests.

use blixard_node::Node;
use blixard_node::access::Caller;
use blixard_node::error::RequestError;
use blixard_node::ids::Ticket;
use blixard_node::input::Input;
use blixard_node::record::Checkpoint;
use blixard_node::request::{Consistency, Read, Request, VmPage};
use blixard_node::time::Now;

use super::Finding;
use super::checkpoints::Replayer;

/// The size of lists after which a turn makes no further ones.
const LISTED_BYTES_MAX: u64 = 8 << 20;
/// No client has these.
const TICKETS: u64 = u64::MAX - (1 << 20);

/// Asks a copy of a node for more lists than a turn makes, and for one more in the next turn.
pub(crate) fn check(checkpoint: &Checkpoint) -> Result<(), Finding> {
    let Ok(mut copy) = Node::resume(checkpoint).map(Replayer::new) else { return Ok(()) };
    let wrong = |what| Err(Finding::new("requests", format!("a copy of a voter {what}")));
    let vms = copy.node.state().map_or(1, |state| state.vms.len().max(1) as u64);
    let flood = lists(&mut copy, checkpoint.origin.at, LISTED_BYTES_MAX / VmPage::VM_OVERHEAD / vms + 3);
    let next = lists(&mut copy, checkpoint.origin.at, 1);
    match (flood.first(), flood.last(), next.first()) {
        (Some(false), _, _) | (_, _, Some(false)) => wrong("refuses the first list of a turn"),
        (_, Some(true), _) => wrong("makes any number of lists in one turn"),
        _ => Ok(()),
    }
}

/// For each list: whether it was made, or refused as too much. Other answers are left out: a voter whose
/// replica is left behind passes the requests on, until that queue is full.
fn lists(copy: &mut Replayer, now: Now, count: u64) -> Vec<bool> {
    let page = VmPage { after: None, bytes_max: Some(VmPage::BYTES_MAX), without_payloads: true };
    let request = Request::Read { read: Read::ListVms(page), consistency: Consistency::Stale };
    let caller = Caller::root(copy.node.id());
    let ask =
        |number| Input::Request { ticket: Ticket(TICKETS + number), caller, request: request.clone().into() };
    copy.run(now, (0..count).map(ask).collect(), Vec::new());
    let own = copy.effects.replies.iter().filter(|(ticket, _)| ticket.0 >= TICKETS);
    own.filter(|(_, reply)| {
        matches!(reply, Ok(_) | Err(RequestError::Overloaded { max: LISTED_BYTES_MAX, .. }))
    })
    .map(|(_, reply)| reply.is_ok())
    .collect()
}
