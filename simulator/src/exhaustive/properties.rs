//! The properties. They see only a state, never the order that led to it. So they have the same
//! result for equivalent orders.

use super::NODES;
use super::client::{CALLS, VMS, Vms};
use super::facts::{Facts, Question};

/// A broken property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub property: &'static str,
    pub message: String,
}

/// For each request that the client has sent, the VMs that its reply must list.
///
/// This is the only order between steps of different nodes that a property needs. It is part of the
/// state, so a read before an acknowledgement is not equivalent to a read after it.
pub(super) type Expected = [Option<Vms>; CALLS.len()];

pub(super) fn check(nodes: &[&Facts], expected: &Expected) -> Result<(), Violation> {
    agreement(nodes)?;
    for (node, facts) in NODES.into_iter().zip(nodes) {
        if let Some((property, how)) = &facts.failure {
            return violated(property, format!("node {node} {how}"));
        }
        acknowledged_writes(facts, nodes)?;
        applied_entries(facts, nodes)?;
        fresh_reads(node, facts, expected)?;
    }
    Ok(())
}

fn violated(property: &'static str, message: String) -> Result<(), Violation> {
    Err(Violation { property, message })
}

fn agreement(nodes: &[&Facts]) -> Result<(), Violation> {
    let mut answers: Vec<_> = nodes.iter().flat_map(|facts| &facts.answers).collect();
    answers.sort();
    answers.dedup();
    let Some(pair) = answers.windows(2).find(|pair| pair[0].0 == pair[1].0) else { return Ok(()) };
    let both = format!("{} and {}", pair[0].1, pair[1].1);
    let (property, message) = match pair[0].0 {
        Question::Leader { term } => ("election-safety", format!("nodes {both} both led term {term}")),
        Question::Vote { term, voter } => {
            ("election-safety", format!("node {voter} voted for nodes {both} in term {term}"))
        }
        Question::Entry { index, term } => {
            ("log-matching", format!("two logs with entry {index} of term {term} differ up to that entry"))
        }
        Question::Applied { index } => {
            ("state-machine-safety", format!("entries of terms {both} were applied at index {index}"))
        }
        Question::State { index } => ("state-hash", format!("two states of revision {index} differ")),
        Question::Acknowledged { vm } => {
            ("exactly-once", format!("VM {} was created at revisions {both}", VMS[vm]))
        }
    };
    violated(property, message)
}

fn is_majority(nodes: &[&Facts], counts: impl Fn(&Facts) -> bool) -> bool {
    2 * nodes.iter().filter(|facts| counts(facts)).count() > nodes.len()
}

fn acknowledged_writes(facts: &Facts, nodes: &[&Facts]) -> Result<(), Violation> {
    for &(question, index) in &facts.answers {
        let Question::Acknowledged { vm } = question else { continue };
        let was_logged = nodes.iter().any(|facts| facts.writes.contains(&(index, vm)));
        let has =
            |disk: &Facts| index <= disk.snapshot || disk.log.get(&index).is_some_and(|it| it.1 == Some(vm));
        if !was_logged || !is_majority(nodes, has) {
            let message = format!("VM {} was acknowledged as entry {index}, but most disks miss it", VMS[vm]);
            return violated("durability", message);
        }
    }
    Ok(())
}

fn applied_entries(facts: &Facts, nodes: &[&Facts]) -> Result<(), Violation> {
    for (&(index, term), &applied_in) in &facts.applied {
        let has =
            |disk: &Facts| index <= disk.snapshot || disk.log.get(&index).is_some_and(|it| it.0 == term);
        if !is_majority(nodes, has) {
            return violated("durability", format!("entry {index} was applied, but most disks miss it"));
        }
        if nodes.iter().any(|other| other.leads > Some(applied_in) && !has(other)) {
            let message =
                format!("entry {index} was applied in term {applied_in}, but a later leader misses it");
            return violated("leader-completeness", message);
        }
    }
    Ok(())
}

fn fresh_reads(node: u8, facts: &Facts, expected: &Expected) -> Result<(), Violation> {
    for (ticket, listed) in &facts.replies {
        let expected = expected[*ticket].unwrap_or_default();
        if let Some(vm) = (0..VMS.len()).find(|vm| expected[*vm] && !listed[*vm]) {
            let message =
                format!("node {node} did not list VM {}, which the client knew before it asked", VMS[vm]);
            return violated("real-time-order", message);
        }
    }
    Ok(())
}
